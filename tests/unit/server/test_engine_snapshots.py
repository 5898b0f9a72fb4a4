"""The snapshot in a log engine: a blank server can start from the engine at any moment."""

import asyncio
import io
import random
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

import msgspec
import pytest

from registry.calls.log_engines import MigrateCall
from registry.errors import EngineUnavailable, TimedOut
from registry.hooks import ExternalLog, Item
from registry.raft.shell.driver import RaftDriver
from registry.raft.shell.engine.migration import connected
from registry.raft.shell.engine.snapshots import compaction
from registry.raft.shell.engine.snapshots.items import CHUNKS, MANIFEST_KEY, Manifest
from registry.raft.shell.settings import RaftSettings
from registry.server.restores import replace_state
from registry.state.kv import KvGet, KvSet
from registry.state.machine import StateMachine
from registry.storage.memory import MemoryStore
from registry.storage.store import Reader
from registry.testing.memory_engine import LogInMemory, MemoryEngine
from support.agents.servers import LocalCluster, cluster_of
from support.timing.snapshots import delayed_snapshots
from support.timing.waiting import until

SHORT_LOG = RaftSettings(
    election_timeout_ms=300,
    compaction_threshold_entries=4,
    trailing_entries=2,
    compaction_interval_ms=20,
)

#: Only the size of the entries makes a snapshot due.
BY_SIZE = RaftSettings(election_timeout_ms=300, compaction_threshold_bytes=4096, trailing_entries=2)


pytestmark = pytest.mark.cluster(servers=1, engine="one", raft=BY_SIZE, prepare=LocalCluster.leader)


def log_of(cluster: LocalCluster) -> LogInMemory:
    log_generation = cluster.members[0].driver.configuration.log_generation
    return cluster.engines[log_generation.engine].logs[log_generation.name]


def manifest_of(log: LogInMemory) -> Manifest:
    return msgspec.json.decode(log.items[MANIFEST_KEY].value, type=Manifest)


def chunks_of(log: LogInMemory) -> set[str]:
    return {key for key in log.items if key.startswith(CHUNKS)}


def is_complete(log: LogInMemory) -> bool:
    manifest = manifest_of(log)
    return log.trimmed < manifest.position and chunks_of(log) >= set(manifest.keys)


async def write(cluster: LocalCluster, key: bytes = b"a", size: int = 5000) -> bytes:
    value = random.Random(key).randbytes(size)
    await (await cluster.leader()).server.write(KvSet(key=key, value=value))
    return value


async def write_until(cluster: LocalCluster, condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await write(cluster)
            await asyncio.sleep(0.002)


def value_of(reader: Reader, key: bytes) -> bytes | None:
    found = KvGet(key=key).run(reader)[1]
    return found.value if found else None


class Blank:
    """A server without data or peers, which can reach the engine of a cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._log_generation = cluster.members[0].driver.configuration.log_generation
        self.store = store = MemoryStore()

        async def open_log(engine: str, name: str) -> ExternalLog:
            return cluster.engines[engine].open(name)

        machine = StateMachine(store, report=Mock())
        self.driver = RaftDriver(
            server_id="blank", store=store, machine=machine, transport=Mock(), open_log=open_log
        )

    async def load(self) -> None:
        """Load as after a takeover, but without waiting for the former servers' silence."""
        loader = self.driver._generation_task._loader
        async with connected(self.driver._parts, self._log_generation) as engine:
            await loader.load(engine, await loader.find(engine))


@asynccontextmanager
async def blank_server(cluster: LocalCluster) -> AsyncIterator[Blank]:
    blank = Blank(cluster)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(blank.driver.run())
        await asyncio.sleep(0)  # let it start
        yield blank
        running.cancel()


async def test_a_blank_server_loads_chunks_and_then_the_log(cluster: LocalCluster) -> None:
    log = log_of(cluster)
    values = {key: await write(cluster, key, 400_000) for key in (b"1", b"2", b"3")}
    await until(lambda: manifest_of(log).chunks > 1 and log.trimmed > 0)
    values[b"last"] = await write(cluster, b"last", 1)
    await cluster.kill(cluster.members[0])
    async with blank_server(cluster) as blank:
        await blank.load()
        await until(lambda: value_of(blank.store, b"last") is not None)
        assert {key: value_of(blank.store, key) for key in values} == values
        assert blank.driver.configuration == cluster.members[0].driver.configuration


async def test_a_restore_reaches_a_blank_server(cluster: LocalCluster) -> None:
    server = cluster.members[0].server
    value = await write(cluster, b"saved", 400_000)
    with closing(cluster.members[0].store.snapshot()) as view:
        saved = io.BytesIO(b"".join(server.machine.dump(view)))
    await write(cluster, b"dropped", 1)
    assert await replace_state(server.write, saved) is None
    await cluster.kill(cluster.members[0])
    async with blank_server(cluster) as blank:
        await blank.load()
        await until(lambda: blank.driver.applied_index >= server.driver.applied_index)
        assert [value_of(blank.store, key) for key in (b"saved", b"dropped")] == [value, None]


async def test_a_new_cluster_appends_nothing_before_its_snapshot() -> None:
    ends = []
    put = LogInMemory.put

    async def slow_put(log: LogInMemory, key: str, value: bytes, **conditions: Any) -> int:
        if key == MANIFEST_KEY:
            await asyncio.sleep(0.02)
            ends.append(log.end)
        return await put(log, key, value, **conditions)

    with patch.object(LogInMemory, "put", slow_put):
        async with cluster_of(1, engine="one") as cluster:
            await cluster.leader()
    assert ends[0] == 1


async def test_a_dead_voter_does_not_hold_the_log_and_loads_from_the_engine() -> None:
    async with cluster_of(2, engine="one", raft=SHORT_LOG) as cluster:
        await cluster.kill(absent := await cluster.follower())
        log = log_of(cluster)
        value = await write(cluster, b"missed")
        end = log.end
        await write_until(cluster, lambda: log.trimmed > end)
        with delayed_snapshots():
            cluster.restart(absent)
            await until(lambda: value_of(absent.store, b"missed") == value)


async def test_the_engine_is_complete_and_bounded_whichever_call_fails(
    cluster: LocalCluster,
) -> None:
    log = log_of(cluster)
    rng = random.Random(1)
    completeness = set()
    counts = []

    def flaky(method: Any) -> Any:
        async def call(*arguments: Any, **conditions: Any) -> Any:
            if rng.random() < 0.2:
                raise ConnectionError
            result = await method(*arguments, **conditions)
            completeness.add(is_complete(log))
            counts.append(len(chunks_of(log)))
            if rng.random() < 0.2:
                raise ConnectionError
            return result

        return call

    methods = {name: flaky(getattr(log, name)) for name in ("put", "delete", "trim")}
    with patch.multiple(log, **methods), patch.object(compaction, "_RETRY_S", 0):
        await write_until(cluster, lambda: len(counts) > 60 and log.trimmed > 10)
    assert (completeness, max(counts)) == ({True}, 2)


async def test_a_manifest_that_arrives_late_finds_its_chunks(cluster: LocalCluster) -> None:
    log = log_of(cluster)
    late = []
    completeness = []
    put = log.put
    delete = log.delete

    async def delayed_put(key: str, value: bytes, **conditions: Any) -> int:
        if key == MANIFEST_KEY and not late:
            late.append(partial(put, key, value, **conditions))
            raise TimeoutError
        return await put(key, value, **conditions)

    async def delete_and_deliver(key: str) -> None:
        await delete(key)
        if late:
            await late[0]()
            completeness.append(is_complete(log))

    with patch.multiple(log, put=delayed_put, delete=delete_and_deliver):
        await write_until(cluster, lambda: bool(completeness))
    assert all(completeness)


async def test_attempts_at_a_snapshot_become_rarer(cluster: LocalCluster) -> None:
    """Each one may write the whole state, into an engine that is nearly full."""
    log = log_of(cluster)
    pauses_s = []
    put = log.put

    async def limited_put(key: str, value: bytes, **conditions: Any) -> int:
        if key.startswith(CHUNKS):
            raise ConnectionError
        return await put(key, value, **conditions)

    async def sleep(seconds: float) -> None:
        pauses_s.append(seconds)
        await asyncio.sleep(0)

    with (
        patch.object(log, "put", limited_put),
        patch.object(compaction, "asyncio", Mock(wraps=asyncio, sleep=sleep)),
    ):
        await write_until(cluster, lambda: len(pauses_s) > 10)
    assert pauses_s[0] < pauses_s[1] < pauses_s[10] == BY_SIZE.compaction_interval_ms / 1000


async def test_a_large_state_is_not_stored_again_for_a_few_writes(cluster: LocalCluster) -> None:
    log = log_of(cluster)
    await write(cluster, b"large", 400_000)
    await until(lambda: manifest_of(log).meta.size > 400_000)
    first = manifest_of(log)
    await write_until(cluster, lambda: manifest_of(log) != first)
    assert (manifest_of(log).meta.index - first.meta.index) * 5000 > 400_000 / 3


async def test_the_chunks_of_a_later_leader_are_spared(cluster: LocalCluster) -> None:
    log = log_of(cluster)
    earlier, later = (f"{CHUNKS}{epoch}/x/0" for epoch in (log.epoch - 1, log.epoch + 1000))
    log.items |= dict.fromkeys((earlier, later), Item(b"", 1))
    await write_until(cluster, lambda: earlier not in log.items and log.trimmed > 0)
    assert later in log.items


@pytest.mark.parametrize("loss", ["manifest", "piece", "entries"])
async def test_a_new_leader_replaces_an_unusable_snapshot(cluster: LocalCluster, loss: str) -> None:
    """A failover may lose a part of the snapshot, or the entries that follow it."""
    await cluster.kill(server := cluster.members[0])
    log = log_of(cluster)
    former = manifest_of(log)
    if loss == "entries":
        await log.trim(former.position)
    else:
        del log.items[MANIFEST_KEY if loss == "manifest" else former.keys[0]]
    async with blank_server(cluster) as blank:
        with pytest.raises(EngineUnavailable, match="no complete snapshot"):
            await blank.load()
        log.expires_s = 0
        cluster.restart(server)
        await until(lambda: MANIFEST_KEY in log.items and is_complete(log))
        await blank.load()
        assert not blank.driver.is_blank


@pytest.mark.parametrize("chunk", [b"damaged", zlib.compress(b"other")], ids=["bytes", "content"])
async def test_the_leader_replaces_a_damaged_snapshot(chunk: bytes) -> None:
    rare = RaftSettings(election_timeout_ms=300, compaction_interval_ms=5)
    async with cluster_of(1, engine="one", raft=rare) as cluster:
        await cluster.leader()
        log = log_of(cluster)
        former = manifest_of(log)
        with patch.object(compaction, "_INTERVALS_PER_CHECK", 2):
            await log.put(former.keys[0], chunk)
            await until(lambda: manifest_of(log) != former)


async def test_a_damaged_snapshot_is_not_installed(cluster: LocalCluster) -> None:
    await cluster.kill(cluster.members[0])
    log = log_of(cluster)
    await log.put(manifest_of(log).keys[0], b"damaged")
    async with blank_server(cluster) as blank:
        with pytest.raises(EngineUnavailable, match="is corrupt"):
            await blank.load()
        assert blank.driver.is_blank


async def test_a_migration_is_reported_only_after_the_snapshot() -> None:
    is_full = True
    put = LogInMemory.put

    async def limited_put(log: LogInMemory, key: str, value: bytes, **conditions: Any) -> int:
        if is_full and key.startswith(CHUNKS):
            raise ConnectionError
        return await put(log, key, value, **conditions)

    async with cluster_of(1, engines={"one": MemoryEngine()}) as cluster:
        server = (await cluster.leader()).server
        await asyncio.gather(*(write(cluster, b"%d" % number, 1) for number in range(40)))
        with patch.object(LogInMemory, "put", limited_put):
            with (
                patch("registry.server.migration.SNAPSHOT_LIMIT_S", 0.01),
                pytest.raises(TimedOut, match="has not stored the state"),
            ):
                await server.ask(MigrateCall(to="one"))
            await write(cluster)
            health = server.driver.engine_health
            await until(lambda: "cannot store a snapshot" in "".join(health.warnings))
            is_full = False
            await server.ask(MigrateCall(to="one"))
            await until(lambda: not health.warnings)
        assert is_complete(log_of(cluster))
