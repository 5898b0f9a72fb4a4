"""The views of a server follow its own state."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from registry.agent.views.local import LocalViews
from registry.server.server import Server
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.values.recorder import NullRecorder
from support.agents.servers import cluster_of

KEY = KvGet(key=b"a")


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with cluster_of(1) as cluster:
        server = (await cluster.leader()).server
        await server.write(KvSet(key=b"a", value=b"1"))
        yield server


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
