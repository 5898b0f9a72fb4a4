"""When a server may answer from its own state."""

import asyncio
import weakref
from unittest.mock import AsyncMock, patch

import pytest

from registry.errors import NotLeader
from registry.raft.shell.reports import NEVER_MS
from registry.server.reads.read_runner import Reads
from registry.server.skipped_entries import log_failure
from registry.state.base import ReadOptions
from registry.state.kv import KvGet
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore
from registry.testing.consensus import AlwaysLeader
from support.timing.waiting import until


def reads_of_a_leader() -> tuple[Reads, AlwaysLeader]:
    machine = StateMachine(MemoryStore(), report=log_failure)
    consensus = AlwaysLeader(machine)
    reads = Reads(
        machine,
        consensus,
        hold_timeout_s=1.0,
        access=None,
        acl_mode_check=None,
        has_own_checks=None,
    )
    return reads, consensus


@pytest.mark.parametrize(
    ("options", "has_lease", "contact_ms", "may_answer", "barrier"),
    [
        pytest.param(ReadOptions(), True, 0, True, None, id="lease"),
        pytest.param(ReadOptions(), False, 0, False, False, id="no lease"),
        pytest.param(ReadOptions(mode="consistent"), True, 0, True, True, id="consistent"),
        pytest.param(ReadOptions(mode="consistent"), False, 0, False, True, id="no quorum"),
        pytest.param(ReadOptions(mode="stale", max_stale_ms=9), False, 9, True, None, id="fresh"),
        pytest.param(ReadOptions(mode="stale", max_stale_ms=9), False, 10, False, False, id="old"),
        pytest.param(ReadOptions(mode="stale"), False, NEVER_MS, False, False, id="no contact"),
    ],
)
async def test_reads_and_the_cache_follow_the_same_rules(
    options: ReadOptions, has_lease: bool, contact_ms: int, may_answer: bool, barrier: bool | None
) -> None:
    """`barrier` is the argument of the barrier that the read must pass, or None."""
    reads, consensus = reads_of_a_leader()
    read_barrier = AsyncMock(side_effect=NotLeader(None))
    with patch.multiple(
        consensus,
        try_lease_read=lambda: has_lease,
        last_contact_ms=lambda: contact_ms,
        read_barrier=read_barrier,
    ):
        assert reads.may_answer(options) == may_answer
        if barrier is None:
            assert (await reads.read(KvGet(key=b"a"), options)).mode == options.mode
        else:
            with pytest.raises(NotLeader):
                await reads.read(KvGet(key=b"a"), options)
            read_barrier.assert_awaited_once_with(barrier)


def test_a_follower_that_waits_for_its_first_state_answers_no_stale_read() -> None:
    reads, _ = reads_of_a_leader()
    with patch.object(AlwaysLeader, "is_leader", property(lambda _: False), create=True):
        assert not reads.may_answer(ReadOptions(mode="stale"))


async def test_a_sleeping_read_keeps_no_result() -> None:
    reads, _ = reads_of_a_leader()
    results = weakref.WeakSet[frozenset[int]]()

    def run(query: KvGet, reader: object) -> tuple[int, frozenset[int]]:
        results.add(value := frozenset(range(3)))
        return 1, value

    with patch.object(KvGet, "run", run):
        async with asyncio.TaskGroup() as tasks:
            options = ReadOptions(min_index=9, wait_ms=600_000)
            reading = tasks.create_task(reads.read(KvGet(key=b"a"), options))
            await until(lambda: reads.blocking)
            assert not results
            reading.cancel()
