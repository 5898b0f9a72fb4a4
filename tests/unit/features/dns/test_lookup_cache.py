"""With `use_cache`, the instances of a prepared query are kept for `cache_max_age`."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any

import dns.message
import pytest

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.config.values import AgentConfig, DnsConfig
from registry.features.dns import lookup_cache
from registry.features.dns.answering import Answerer
from registry.features.dns.messages import DnsRequest
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import CreateQuery
from registry.state.catalog.commands import Register
from registry.testing.serving import make_facade
from registry.values.catalog import Service
from registry.values.durations import HOUR

CACHED = {"use_cache": True, "cache_max_age_ns": HOUR}


@pytest.mark.parametrize(
    ("given", "passed_s", "permissions", "count"),
    [
        pytest.param(CACHED, 0, ALL_PERMISSIONS, 1, id="kept"),
        pytest.param(CACHED, 3600, ALL_PERMISSIONS, 2, id="too old"),
        pytest.param(CACHED, 0, NO_PERMISSIONS, 2, id="other permissions"),
        pytest.param({"use_cache": True}, 0, ALL_PERMISSIONS, 2, id="no age"),
        pytest.param({"cache_max_age_ns": HOUR}, 0, ALL_PERMISSIONS, 2, id="no cache"),
    ],
)
async def test_when_a_query_runs_again(
    monkeypatch: pytest.MonkeyPatch,
    given: dict[str, Any],
    passed_s: int,
    permissions: Permissions,
    count: int,
) -> None:
    agent = make_facade(config=AgentConfig(dns_config=DnsConfig(**given)))
    answerer, packet = Answerer(agent), dns.message.make_query("q.query.consul", "A").to_wire()

    async def add_and_count(number: int) -> int:
        service = Service(id="web", name="web")
        await agent.write(Register(node=f"n{number}", address=f"10.0.0.{number}", service=service))
        request = answerer.answer(packet, ("127.0.0.1", 5353), over_tcp=False)
        assert isinstance(request, DnsRequest)
        return len(dns.message.from_wire(await answerer.look_up(request)).answer[0])

    async def current(_: object) -> Permissions:
        return permissions

    query = PreparedQuery(name="q", service=ServiceQuery(service="web"))
    await agent.write(CreateQuery(query=query))
    assert await add_and_count(1) == 1
    later = SimpleNamespace(monotonic=lambda: time.monotonic() + passed_s)
    monkeypatch.setattr(lookup_cache, "time", later)
    monkeypatch.setattr(type(agent), "permissions", current)
    assert await add_and_count(2) == count
