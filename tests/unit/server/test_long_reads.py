"""Reads that take longer than one loop iteration return the same results on every server."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from itertools import pairwise
from typing import Any

import pytest

from registry.errors import TimedOut
from registry.rpc.caller import RemoteClient
from registry.rpc.stream import Hello
from registry.runtime.background import Throttle, in_background
from registry.server import long_reads
from registry.server.long_reads import answer_on_snapshot, read_on_snapshot
from registry.server.peers import result_cursors
from registry.server.peers.result_cursors import ResultCursors
from registry.server.reads.read_runner import Reads
from registry.state.base import Query, ReadOptions
from registry.state.catalog.commands import Register
from registry.state.catalog.health import AllHealth, ServiceHealth
from registry.state.catalog.queries import ListNodes, ListServices, ServiceNodes
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvSet
from registry.state.lists import sources
from registry.state.lists.pages import PAGE_BYTES, Pages, encode_pages, page_decoder
from registry.testing.consensus import AlwaysLeader
from registry.values.catalog import Check, Service
from support.agents.servers import LocalCluster
from support.agents.state import Replica

ROWS = 100


@contextmanager
def every_read_is_long() -> Iterator[None]:
    """Each read runs in the background, and lets the test run before it ends."""

    async def slowly(compute: Callable[[Throttle], object]) -> object:
        await asyncio.sleep(0)  # Python 3.14 does not yield for a thread that has ended already
        return await in_background(compute)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(long_reads, "in_background", slowly)
        patch.setattr(long_reads, "FIRST_SLICE_S", -1.0)
        patch.setattr(long_reads, "_LIST_ROWS_MAX", 3)
        yield


async def write_rows(cluster: LocalCluster) -> None:
    leader = (await cluster.leader()).server
    async with asyncio.TaskGroup() as group:
        for number in range(ROWS):
            value = bytes(PAGE_BYTES // 10)
            command = KvSet(key=b"t/%04d/x" % number, value=value)
            group.create_task(leader.write(command))
            register = Register(
                node=f"n{number}",
                address="10.0.0.1",
                service=Service(id="web", name="web", port=number),
                checks=(Check(check_id="up", name="up", status="passing", service_id="web"),),
            )
            group.create_task(leader.write(register))


pytestmark = pytest.mark.cluster(prepare=write_rows)


QUERIES = [
    KvList(prefix=b"t/"),
    KvKeys(prefix=b"t/"),
    KvKeys(prefix=b"t/", separator=b"/"),
    KvList(),
    ListNodes(),
    ListServices(),
    ServiceNodes(name="web"),
    ServiceHealth(name="web"),
    AllHealth(),
]


async def test_a_long_read_returns_the_same_as_a_short_one(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    for query in QUERIES:
        short = await leader.server.read(query, ReadOptions())
        assert not isinstance(short.value, Pages)
        with every_read_is_long():
            for member in cluster.members:
                assert await member.server.read(query, ReadOptions()) == short
                paged = await member.server.read(query, ReadOptions(takes_pages=True))
                value = paged.value
                assert paged.index == short.index
                if isinstance(short.value, list):
                    assert isinstance(value, Pages)
                    value = list(value.rows())
                assert value == short.value


async def test_a_long_read_returns_the_state_of_one_moment(cluster: LocalCluster) -> None:
    """Writes continue during the read. The answer contains the state of its index."""
    leader = (await cluster.leader()).server
    before = await leader.read(KvList(prefix=b"t/"), ReadOptions())
    with every_read_is_long():
        async with asyncio.TaskGroup() as group:
            read = group.create_task(leader.read(KvList(prefix=b"t/"), ReadOptions()))
            await asyncio.sleep(0)
            for number in range(ROWS):
                group.create_task(leader.write(KvSet(key=b"t/%04d/x" % number, value=b"new")))
    assert read.result() == before


async def test_a_long_read_can_block(cluster: LocalCluster) -> None:
    leader = (await cluster.leader()).server
    query: Query = KvKeys(prefix=b"t/")
    with every_read_is_long():
        index = (await leader.read(query, ReadOptions())).index
        options = ReadOptions(min_index=index, wait_ms=20_000, takes_pages=True)
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(leader.read(query, options))
            while not leader.reads.blocking:  # noqa: ASYNC110 - no event exists for this number
                await asyncio.sleep(0)
            await leader.write(KvSet(key=b"t/new"))
    rows = list(waiting.result().value.rows())
    assert b"t/new" in rows
    assert waiting.result().index > index


@pytest.mark.parametrize("query", [AllHealth(), ServiceHealth(name="web"), KvList()])
async def test_a_long_read_pauses_between_pages(
    query: Query, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Encoding all rows at once would block the event loop."""
    replica = Replica()
    for number in range(ROWS):
        service = Service(id=f"web{number}", name="web")
        replica.apply(Register(node="n1", address="10.0.0.1", service=service))
        replica.apply(KvSet(key=b"%d" % number))
    done: list[str] = []

    def read_and_record(*arguments: Any) -> Iterator[sources.Page]:
        for page in sources.read_pages(*arguments):
            done.append("page")
            yield page

    monkeypatch.setattr(sources.Source, "rows_max", 1)
    monkeypatch.setattr("registry.state.lists.kept.read_pages", read_and_record)
    monkeypatch.setattr(Throttle, "step", lambda _: done.append("step"))
    await answer_on_snapshot(query, replica.machine, takes_pages=True)
    assert done.count("page") == ROWS
    assert ("page", "page") not in pairwise(done)


async def test_a_long_read_restarts_when_the_state_is_replaced() -> None:
    """Its index would belong to the old state, and clients cannot compare it with new ones."""
    old = Replica()
    new = Replica()
    for replica, value in ((old, b"old"), (new, b"new")):
        replica.apply_all([KvSet(key=b"%d" % number, value=value) for number in range(ROWS)])
    reads = Reads(
        old.machine,
        AlwaysLeader(old.machine),
        hold_timeout_s=1.0,
        access=None,
        acl_mode_check=None,
        has_own_checks=None,
    )
    with every_read_is_long():
        async with asyncio.TaskGroup() as group:
            read = group.create_task(reads.read(KvList(), ReadOptions()))
            await asyncio.sleep(0)
            old.machine.restore(new.machine.dump(new.machine.snapshot()))
    assert {entry.value for _, entry in read.result().value} == {b"new"}


async def test_a_change_during_a_long_read_wakes_it() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"%d" % number) for number in range(ROWS)])
    reads = Reads(
        replica.machine,
        AlwaysLeader(replica.machine),
        hold_timeout_s=1.0,
        access=None,
        acl_mode_check=None,
        has_own_checks=None,
    )
    options = ReadOptions(min_index=replica.machine.index, wait_ms=600_000)
    with every_read_is_long():
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            read = group.create_task(reads.read(KvKeys(), options))
            await asyncio.sleep(0)
            replica.apply(KvSet(key=b"new"))
    assert b"new" in read.result().value


@pytest.mark.parametrize(
    ("count", "size", "kind"),
    [(1000, 100, list), (20, PAGE_BYTES, Pages), (5000, 5, Pages)],
    ids=["a usual tree", "large rows", "many rows"],
)
async def test_only_a_large_list_becomes_pages(count: int, size: int, kind: type) -> None:
    rows = [b"%0*d" % (size, number) for number in range(count)]
    collect = partial(long_reads._list_or_pages, KvKeys, iter(rows))
    found = await read_on_snapshot(Replica().machine.snapshot(), collect)
    assert type(found) is kind
    assert (list(found.rows()) if isinstance(found, Pages) else found) == rows


def pages_of(count: int) -> Pages:
    return Pages(page_decoder(bytes), encode_pages(b"%0100d" % number for number in range(count)))


class TestResultCursors:
    @pytest.fixture
    def caller(self) -> RemoteClient:
        return RemoteClient(Hello("dc1", "n1"), "127.0.0.1")

    async def test_pages_are_returned_in_parts(self, caller: RemoteClient) -> None:
        cursors = ResultCursors()
        pages = pages_of(10_000)
        expected = list(pages.pieces)
        handle = cursors.open(caller, pages)
        found = []
        while part := cursors.fetch(caller, handle):
            assert sum(map(len, part)) < result_cursors.PART_BYTES + 2 * PAGE_BYTES
            found += part
        assert found == expected
        with pytest.raises(TimedOut):
            cursors.fetch(caller, handle)

    async def test_abandoned_answers_make_room_for_new_ones(
        self, caller: RemoteClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(result_cursors, "BYTES_MAX", 1 << 20)
        cursors = ResultCursors()
        handles = [cursors.open(caller, pages_of(1)) for _ in range(200)]
        assert cursors.fetch(caller, handles[-1])
        with pytest.raises(TimedOut):
            cursors.fetch(caller, handles[0])

    @pytest.mark.parametrize("is_same", [True, False], ids=["all pages", "the first page"])
    async def test_cursors_divide_their_memory_only_if_they_share_all_pages(
        self, caller: RemoteClient, monkeypatch: pytest.MonkeyPatch, is_same: bool
    ) -> None:
        monkeypatch.setattr(result_cursors, "BYTES_MAX", 16 << 20)
        cursors = ResultCursors()
        first, second = b"first", bytes(1 << 20)
        rests = (second if is_same else bytes(1 << 20) for _ in range(20))
        handles = [cursors.open(caller, Pages(page_decoder(bytes), [first, it])) for it in rests]
        with nullcontext() if is_same else pytest.raises(TimedOut):
            assert all(cursors.fetch(caller, each) for each in handles)

    async def test_pages_are_dropped_when_the_caller_disconnects(
        self, caller: RemoteClient
    ) -> None:
        cursors = ResultCursors()
        handle = cursors.open(caller, pages_of(1))
        for call in caller.on_end:
            call()
        with pytest.raises(TimedOut):
            cursors.fetch(caller, handle)

    async def test_pages_are_dropped_after_a_time_without_requests(
        self, caller: RemoteClient, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(result_cursors, "IDLE_TIMEOUT_S", 0.0)
        cursors = ResultCursors()
        handle = cursors.open(caller, pages_of(1))
        await asyncio.sleep(0.001)  # the expiry timer
        with pytest.raises(TimedOut):
            cursors.fetch(caller, handle)
