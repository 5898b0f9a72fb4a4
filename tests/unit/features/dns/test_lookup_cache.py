"""With `use_cache`, the instances of a prepared query are kept for `cache_max_age`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import dns.message
import pytest

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.agent.result_cache import ResultCache
from registry.config.values import AgentConfig, DnsConfig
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
        pytest.param(CACHED, 0, Permissions([], "allow"), 2, id="new permissions"),
        pytest.param({"use_cache": True}, 0, ALL_PERMISSIONS, 2, id="no age"),
        pytest.param({"cache_max_age_ns": HOUR}, 0, ALL_PERMISSIONS, 2, id="no cache"),
    ],
)
async def test_when_a_query_runs_again(
    given: dict[str, Any],
    passed_s: int,
    permissions: Permissions,
    count: int,
) -> None:
    now = SimpleNamespace(time_s=0, permissions=ALL_PERMISSIONS)

    async def current(token: str, *, for_cache_hit: bool) -> Permissions:
        return now.permissions

    agent = make_facade(
        config=AgentConfig(dns_config=DnsConfig(**given)),
        results=ResultCache(lambda: now.time_s),
        resolver=SimpleNamespace(permissions=current),
    )
    answerer, packet = Answerer(agent), dns.message.make_query("q.query.consul", "A").to_wire()

    async def add_and_count(number: int) -> int:
        service = Service(id="web", name="web")
        await agent.write(Register(node=f"n{number}", address=f"10.0.0.{number}", service=service))
        request = answerer.answer(packet, ("127.0.0.1", 5353), over_tcp=False)
        assert isinstance(request, DnsRequest)
        return len(dns.message.from_wire(await answerer.look_up(request)).answer[0])

    query = PreparedQuery(name="q", service=ServiceQuery(service="web"))
    await agent.write(CreateQuery(query=query))
    assert await add_and_count(1) == 1
    now.time_s, now.permissions = passed_s, permissions
    assert await add_and_count(2) == count
