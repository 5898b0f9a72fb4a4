"""Indexes after blank servers have replaced a cluster, and reads with an index of a lost state."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest

from registry.errors import NotLeader
from registry.server.cluster.former_indexes import RISES_MAX, FormerIndexes
from registry.server.host import ReplicatedState
from registry.server.reads import read_runner
from registry.state.acl.setup import bootstrap_index
from registry.state.base import ReadOptions
from registry.state.cluster import FORMER_INDEX_MAX, PassFormerIndex, RaiseIndexes
from registry.state.kv import KvGet, KvSet
from registry.state.recent_changes import LEADERSHIP
from registry.testing.consensus import AlwaysLeader, InstantBackend
from registry.testing.in_process import agent_in_process
from support.agents.state import Replica
from support.timing.waiting import until

KEY = KvGet(key=b"a")
WRITE = KvSet(key=b"a", value=b"new")


@pytest.fixture
async def backend() -> InstantBackend:
    backend = InstantBackend()
    for key in (b"a", b"b", b"c"):
        await backend.write(KvSet(key=key))
    return backend


@pytest.fixture
def reports(backend: InstantBackend) -> FormerIndexes:
    return FormerIndexes(ReplicatedState(backend.machine, AsyncMock(), backend.write, Mock()))


async def watch(backend: InstantBackend, index: int) -> int:
    async with asyncio.timeout(30):
        return (await backend.read(KEY, ReadOptions(min_index=index, wait_ms=600_000))).index


async def test_indexes_continue_one_above_the_highest_report(
    backend: InstantBackend, reports: FormerIndexes
) -> None:
    await asyncio.gather(*map(reports.note, (0, 500, 700, 600, 700)))
    assert await watch(backend, 700) == 701
    await backend.write(WRITE)
    assert await watch(backend, 701) == 702


async def test_a_watch_wakes_although_the_new_cluster_had_passed_its_index(
    backend: InstantBackend, reports: FormerIndexes
) -> None:
    index = backend.machine.index - 1
    found, _ = await asyncio.gather(watch(backend, index), reports.note(index))
    assert found > index


async def test_false_reports_are_limited(backend: InstantBackend, reports: FormerIndexes) -> None:
    await reports.note(FORMER_INDEX_MAX + 1)
    assert backend.machine.index_floor == 1
    for _ in range(2 * RISES_MAX):
        await reports.note(backend.machine.index)
    assert backend.machine.generation == RISES_MAX


async def test_only_a_read_with_an_unknown_index_ends_early(
    backend: InstantBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_runner, "RESET_WAIT_S", 0)
    last = backend.machine.index
    of_key = await watch(backend, 0)
    async with asyncio.TaskGroup() as group:
        ordinary = group.create_task(watch(backend, last))  # the index of another key
        await until(lambda: backend._reads.blocking)
        assert await watch(backend, last + 1) == of_key
        await backend.write(WRITE)
    assert ordinary.result() == last + 1


async def test_without_a_loss_an_unknown_index_waits_as_in_consul(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(read_runner, "RESET_WAIT_S", 0)
    async with agent_in_process() as agent:
        began_s = time.monotonic()
        await agent.http.get("/v1/kv/a?index=999999&wait=300ms")
        assert time.monotonic() - began_s >= 0.25
        await agent.http.put("/v1/snapshot", content=(await agent.http.get("/v1/snapshot")).content)
        async with asyncio.timeout(30):
            await agent.http.get("/v1/kv/a?index=999999&wait=10m")


def test_all_servers_raise_their_indexes_alike_and_that_is_no_restore() -> None:
    replica = Replica()
    single = Replica()
    installed = Replica()
    replica.apply_all([RaiseIndexes(), PassFormerIndex(index=50), WRITE, RaiseIndexes()])
    for entry in replica.log:
        single.machine.apply([entry])
    installed.machine.restore([replica.dump()])
    for each in (replica, single, installed):
        assert (each.machine.index_floor, each.index_of(KEY)) == (51, 52)
        assert (each.machine.restore_index, bootstrap_index(each.machine.reader)) == (1, 0)


async def test_a_stale_read_beyond_the_state_goes_to_a_new_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without a leader the read waits here, but it must not wait out its time after an election."""
    monkeypatch.setattr(read_runner, "LAG_S", 0)
    machine = Replica().machine
    consensus = AlwaysLeader(machine)
    consensus.is_leader = False
    consensus.leader_id = ""
    server = read_runner.Reads(
        machine, consensus, hold_timeout_s=1, access=None, acl_mode_check=None, has_own_checks=None
    )

    async def elect() -> None:
        await until(lambda: len(machine.topics) > 0)
        consensus.leader_id = "s2"
        machine.topics.publish(frozenset({LEADERSHIP}))

    options = ReadOptions(mode="stale", min_index=1000, wait_ms=30_000)
    async with asyncio.TaskGroup() as group:
        group.create_task(elect())
        with pytest.raises(NotLeader):
            await server.read(KvGet(key=b"a"), options, "")
