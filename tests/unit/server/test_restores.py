"""An operator's restore with real consensus: it wakes readers, and refuses invalid data."""

import asyncio
import io
import threading
import time
from typing import Any

import pytest

from registry.server import restores
from registry.state.backup.restore import StageChunk, SwitchState, restore_progress
from registry.state.base import Query, ReadOptions, ReadResult, Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.health import NodeChecks
from registry.state.kv import ENTRIES, KvCas, KvGet, KvSet
from registry.state.machine import encode_command
from registry.storage.store import Batch
from registry.values.catalog import Check
from support.agents.servers import LocalServer, cluster_of, steady_cluster_of
from support.agents.state import Replica, checksum
from support.timing.waiting import until

KEY = KvGet(key=b"a")


def backup(value: bytes = b"saved") -> Replica:
    """The state of the cluster that is backed up. Its clock is one minute behind."""
    replica = Replica()
    replica.now_ms = time.time_ns() // 1_000_000 - 60_000
    replica.apply(KvSet(key=b"a", value=value))
    return replica


async def restore(server: LocalServer, dump: bytes) -> Refused | None:
    return await restores.replace_state(server.server.write, io.BytesIO(dump))


async def ask(
    server: LocalServer, query: Query, min_index: int = 0, mode: str = "default"
) -> ReadResult:
    options = ReadOptions(min_index=min_index, wait_ms=20_000 if min_index else 0, mode=mode)
    return await server.server.read(query, options)


async def test_a_client_with_an_old_index_receives_all_later_changes() -> None:
    lost = backup()
    lost.apply_all([KvSet(key=b"b", value=b"%d" % at) for at in range(100)])
    dump = lost.dump()
    saved_index = lost.index
    lost.apply_all([KvSet(key=b"a", value=b"%d" % at) for at in range(500)])
    remembered = lost.index_of(KEY)
    async with steady_cluster_of(3) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        follower = await cluster.follower()
        await leader.server.write(KvSet(key=b"a", value=b"of the new cluster"))
        index = (await leader.server.read(KEY, ReadOptions())).index
        await until(lambda: follower.driver.applied_index >= index)
        watching = [
            asyncio.create_task(ask(server, KEY, index, mode))  # noqa: TID251
            for server, mode in ((leader, "default"), (follower, "default"), (follower, "stale"))
        ]
        await until(lambda: leader.server.reads.blocking == 2, "both reads sleep at the leader")
        await until(lambda: follower.server.reads.blocking == 1, "the stale read sleeps")
        assert await restore(leader, dump) is None
        for answer in await asyncio.gather(*watching):
            assert answer.value.value == b"saved"
            assert answer.index == saved_index + 1
        # A client of the lost cluster knows a later index than that of the snapshot.
        answer = await ask(leader, KEY, remembered)
        assert answer.value.value == b"saved"
        for value in (b"1", b"2", b"3"):
            late = asyncio.create_task(ask(follower, KEY, answer.index))  # noqa: TID251
            assert await leader.server.write(KvCas(key=b"a", value=b"x", index=remembered)) is False
            await follower.server.write(KvSet(key=b"a", value=value))
            changed = await late
            assert (changed.value.value, changed.index > answer.index) == (value, True)
            answer = changed


async def test_a_follower_that_still_restores_does_not_answer_from_the_replaced_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a switch from Consul that state is empty, so DNS would deny every service."""
    has_begun = threading.Event()
    may_end = threading.Event()
    async with steady_cluster_of(3) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        follower = await cluster.follower()
        prepare = follower.server.machine.restores._prepare

        def prepare_slowly(*arguments: Any) -> None:
            has_begun.set()
            may_end.wait()
            prepare(*arguments)

        monkeypatch.setattr(follower.server.machine.restores, "_prepare", prepare_slowly)
        try:
            assert await restore(leader, backup().dump()) is None
            await until(has_begun.is_set)
            assert (await ask(follower, KEY, mode="stale")).value.value == b"saved"
        finally:
            may_end.set()
        await until(lambda: not follower.server.machine.is_restoring)
        assert (await ask(follower, KEY, mode="stale")).mode == "stale"


async def test_records_near_the_size_limit_are_restored() -> None:
    source = backup()
    outputs = [f"{number} ".ljust(4096, "x") for number in range(300)]
    source.apply(Register(node="n", address="10.0.0.1"))
    for number, output in enumerate(outputs):
        check = Check(check_id=f"c{number:03}", name="c", output=output)
        source.apply(Register(node="n", skip_node_update=True, checks=(check,)))
    source.apply(KvSet(key=b"large", value=b"x" * (1 << 20)))
    async with cluster_of(1) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        assert await restore(leader, source.dump()) is None
        checks = (await ask(leader, NodeChecks(node="n"))).value
        assert [check.output for check in checks] == outputs
        large = (await ask(leader, KvGet(key=b"large"))).value
        assert len(large.value) == 1 << 20


async def test_the_leader_refuses_a_dump_with_an_unreadable_row() -> None:
    """Even if the agent has accepted it."""
    bad = backup()
    other = Batch()
    other.put(ENTRIES + b"app/b", b"no entry")
    bad.machine._store.write(other)
    async with cluster_of(1) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        await leader.server.write(KvSet(key=b"a", value=b"kept"))
        result = await restore(leader, bad.dump())
        assert isinstance(result, Refused)
        assert result.kind == "bad-request"
        assert 'table "kv", row "app/b"' in result.reason
        assert (await ask(leader, KEY)).value.value == b"kept"


async def test_all_servers_refuse_a_committed_switch_to_invalid_data() -> None:
    """However the command came into the log, the servers continue."""
    async with steady_cluster_of(3) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        await leader.server.write(StageChunk(number=0, data=b"what is no dump at all"))
        progress = restore_progress(leader.store)
        assert progress is not None
        switch = encode_command(SwitchState(digest=progress.digest))
        assert isinstance(await leader.driver.propose(switch), Refused)
        assert await leader.server.write(KvSet(key=b"a")) is True
        indexes = [member.server.machine for member in cluster.members]
        await until(lambda: len({machine.applied_index for machine in indexes}) == 1)
        assert len(cluster.alive) == 3


async def test_a_switch_without_a_staged_state_is_refused() -> None:
    async with cluster_of(1) as cluster, asyncio.timeout(30):
        result = await (await cluster.leader()).server.write(SwitchState(digest=b"none"))
        assert isinstance(result, Refused)
        assert result.kind == "conflict"


async def test_the_chunks_of_an_abandoned_restore_are_dropped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(restores, "ABANDONED_S", 1)
    async with cluster_of(1) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        await leader.server.write(StageChunk(number=0, data=b"first"))
        assert restore_progress(leader.store) is not None
        await until(lambda: restore_progress(leader.store) is None, "the pieces are gone")


async def test_all_servers_have_the_same_state_after_a_restore_and_more_writes() -> None:
    async with steady_cluster_of(3) as cluster, asyncio.timeout(30):
        leader = await cluster.leader()
        assert await restore(leader, backup().dump()) is None
        writes = [leader.server.write(KvSet(key=b"b%d" % at)) for at in range(200)]
        await asyncio.gather(*writes)
        machines = [member.server.machine for member in cluster.members]
        await until(lambda: len({machine.applied_index for machine in machines}) == 1)
        assert len({checksum(machine.reader) for machine in machines}) == 1
