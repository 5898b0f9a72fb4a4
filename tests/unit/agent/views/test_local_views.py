"""The views of a server follow its own state."""

import asyncio
import math
import time

import pytest

from registry.agent.views.local import LocalViews
from registry.features.queries.state import ExecuteQuery
from registry.server.catalog_completeness import CatalogCompleteness
from registry.server.server import Server
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.records import COMPLETE_TOPIC
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.values.catalog import Service
from registry.values.telemetry.recorder import NullRecorder
from support.agents.servers import LocalCluster
from support.timing.waiting import until

pytestmark = pytest.mark.cluster(servers=1)

KEY = KvGet(key=b"a")


@pytest.fixture
async def server(cluster: LocalCluster) -> Server:
    server = (await cluster.leader()).server
    await server.write(KvSet(key=b"a", value=b"1"))
    return server


def views_of(server: Server, bytes_max: int = 1 << 20) -> LocalViews:
    return LocalViews(server, server.cache_validator, bytes_max, NullRecorder())


async def test_a_write_outdates_a_view_before_it_returns(server: Server) -> None:
    views = views_of(server)
    view, same = await asyncio.gather(views.open(KEY, ""), views.open(KEY, ""))
    first = view.result
    await server.write(KvSet(key=b"b", value=b"other"))
    assert views.find(KEY, "") is view is same
    assert (view.use(first), view.age_s) == (True, 0)
    await server.write(KvSet(key=b"a", value=b"2"))
    assert (views.find(KEY, ""), view.use(first)) == (None, False)
    assert (await views.open(KEY, "")).result.value.value == b"2"
    assert not view.use(first)


async def test_changed_waits_for_a_newer_result(server: Server) -> None:
    view = await views_of(server).open(KvList(prefix=b"a"), "")
    await asyncio.gather(
        view.changed(view.result.index), server.write(KvSet(key=b"ab", value=b"2"))
    )
    assert [key for key, _ in view.result.value] == [b"a", b"ab"]


async def test_a_result_that_is_too_large_is_served_but_not_cached(server: Server) -> None:
    views = views_of(server)
    await server.write(KvSet(key=b"a", value=bytes(200_000)))
    view = await views.open(KEY, "")
    assert len(view.result.value.value) == 200_000
    assert (view.use(view.result), len(views.table)) == (False, 0)


async def make_cold(server: Server) -> CatalogCompleteness:
    """As after a restore, with an agent that has not synced."""
    completeness = server.reads._completeness
    assert completeness is not None
    await until(lambda: not completeness.is_incomplete)
    completeness.is_incomplete = True
    completeness.restored_at_s = time.monotonic()
    return completeness


async def test_a_view_keeps_its_instances_while_the_catalog_warms_up(server: Server) -> None:
    views = views_of(server)
    query = ServiceHealth(name="web")
    await server.write(
        Register(node="n", address="10.0.0.1", service=Service(id="web", name="web"))
    )
    (instance,) = (await views.open(query, "")).result.value
    completeness = await make_cold(server)
    await server.write(Deregister(node="n"))
    held = await views.open(query, "")
    assert (held.result.value, held.age_s > 0) == ([instance], True)
    completeness.restored_at_s = math.inf  # so the view was outdated long before the loss
    asyncio.get_running_loop().call_later(
        0.01, server.machine.topics.publish, frozenset({COMPLETE_TOPIC})
    )
    assert (await views.open(query, "")).result.value == []


async def test_a_view_that_the_leader_has_overtaken_is_not_kept(server: Server) -> None:
    """Its callers have seen the leader's newer rows, and would lose an instance again."""
    views = views_of(server)
    query = ServiceHealth(name="web")
    view = await views.open(query, "")
    await server.write(
        Register(node="n", address="10.0.0.1", service=Service(id="web", name="web"))
    )
    (instance,) = (await view.with_own_changes()).result.value
    await make_cold(server)
    asyncio.get_running_loop().call_later(
        0.01, server.machine.topics.publish, frozenset({COMPLETE_TOPIC})
    )
    assert (await views.open(query, "")).result.value == [instance]


async def test_an_unknown_prepared_query_waits_for_the_warm_up(server: Server) -> None:
    await make_cold(server)
    assert server.cache_validator.reads.may_lack_records(ExecuteQuery(name="web"))
