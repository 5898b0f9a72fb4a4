"""KV searches: every server returns current results."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from registry.features.console import search_cache
from registry.features.console.search_cache import SearchCache
from registry.features.console.state.search import UNREAD, KvSearch
from registry.state.base import ReadOptions
from registry.state.kv import KvDelete, KvSet
from support.agents.servers import LocalCluster, cluster_of
from support.agents.state import Replica
from support.timing.waiting import until


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with cluster_of(3) as cluster:
        yield cluster


async def test_every_server_finds_new_values(cluster: LocalCluster) -> None:
    leader = (await cluster.leader()).server
    for number in range(5):
        await leader.write(KvSet(key=b"app/%d" % number, value=b"Port 80%d" % number))
        for member in cluster.members:
            query = KvSearch(text=f"port 80{number}")
            found = (await member.server.read(query, ReadOptions())).value
            assert [hit.key for hit in found.hits] == [b"app/%d" % number]
    await leader.write(KvDelete(key=b"app/4"))
    assert not (await leader.read(KvSearch(text="port 804"), ReadOptions())).value.hits


async def test_a_cancelled_search_does_not_disturb_the_next_one() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"k%05d" % number) for number in range(3000)])
    finder = SearchCache(replica.machine)
    async with asyncio.TaskGroup() as group:
        for _ in range(20):
            search = group.create_task(finder.find(KvSearch(text="k02999")))
            await asyncio.sleep(0)
            search.cancel()
            await asyncio.wait((search,))
            assert search.cancelled()
    _, found = await finder.find(KvSearch(text="k02999"))
    assert [hit.key for hit in found.hits] == [b"k02999"]


async def test_the_text_is_dropped_after_a_time_without_searches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search_cache, "TTL_S", 0.0)
    replica = Replica()
    replica.apply(KvSet(key=b"a"))
    finder = SearchCache(replica.machine)
    await finder.find(KvSearch(text="a"))
    await until(lambda: finder._known == (0, UNREAD))
    replica.apply(KvSet(key=b"a2"))
    _, found = await finder.find(KvSearch(text="a"))
    assert [hit.key for hit in found.hits] == [b"a", b"a2"]


async def test_a_restored_state_is_searched_from_the_beginning() -> None:
    replica, other = Replica(), Replica()
    replica.apply(KvSet(key=b"old"))
    other.apply(KvSet(key=b"new"))
    finder = SearchCache(replica.machine)
    await finder.find(KvSearch(text="o"))
    replica.restore(other.dump())
    for text, keys in ("old", []), ("new", [b"new"]):
        _, found = await finder.find(KvSearch(text=text))
        assert [hit.key for hit in found.hits] == keys


async def test_many_changes_drop_the_whole_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_cache, "CHANGES_MAX", 3)
    replica = Replica()
    replica.apply(KvSet(key=b"a"))
    finder = SearchCache(replica.machine)
    await finder.find(KvSearch(text="k"))
    replica.apply_all([KvSet(key=b"k%d" % number) for number in range(9)])
    assert not finder._changes
    _, found = await finder.find(KvSearch(text="k"))
    assert len(found.hits) == 9


async def test_the_next_search_continues_a_cancelled_one() -> None:
    """Even if nothing has changed since."""
    replica = Replica()
    replica.apply_all([KvSet(key=b"k%05d" % number) for number in range(3000)])
    finder = SearchCache(replica.machine)
    finder._known = (finder._batches, UNREAD)  # a possible state after the very first step
    await finder.find(KvSearch(text="k"))
    assert all(part.text is not None for part in finder._known[1])
