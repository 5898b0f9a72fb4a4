"""The settings of an agent's gossip pools."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from registry.agent.gossip.pool_settings import lan_settings, wan_settings
from registry.config.values import AgentConfig
from registry.membership.serf.filters import NodeFilter, TagFilter, all_match, encode_filter
from registry.membership.settings import PoolSettings
from registry.values.reporting.recorder import NullRecorder


@pytest.mark.parametrize("settings_of", [lan_settings, wan_settings])
def test_an_agent_runs_no_expression_of_a_query(settings_of: Callable[..., PoolSettings]) -> None:
    pool = settings_of(AgentConfig(node_name="alpha"), "id", None, NullRecorder())
    by_name = [encode_filter(NodeFilter((pool.name,)))]
    by_tag = [encode_filter(TagFilter("role", ".*"))]
    assert all_match(by_name, pool.name, pool.tags, pool.compile_pattern)
    assert not all_match(by_tag, pool.name, pool.tags, pool.compile_pattern)
