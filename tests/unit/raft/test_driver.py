"""The driver: one server on a real engine, and three servers in one process."""

import asyncio
import contextlib
import random
import threading
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.agent.telemetry.metrics import Metrics
from registry.errors import (
    Corrupt,
    LocalProtocolError,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    StorageError,
    TooLarge,
)
from registry.raft.messages import (
    AnyMessage,
    Configuration,
    Entry,
    EntryKind,
    LogGeneration,
    Peer,
    SnapshotChunk,
    SnapshotMeta,
)
from registry.raft.ready import RaftRole, RoleChange
from registry.raft.shell.disk import ServerIdentity, bootstrap
from registry.raft.shell.driver import RaftDriver
from registry.raft.shell.reports import NEVER_MS
from registry.raft.shell.requests import GROUP_ENTRIES
from registry.raft.shell.settings import RaftSettings
from registry.raft.shell.snapshots import FileSnapshots, write_snapshot
from registry.runtime.background import Throttle
from registry.storage.keys import STATE, decode_u64, encode_u64
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch, Snapshot, Staged, Store, prefix_stop
from support.consensus.local_network import LocalNetwork
from support.timing.waiting import until

FAST = RaftSettings(election_timeout_ms=100)
#: Long enough that a leader keeps its role when a busy machine, or a thousand writes at once, delay
#: it.
STEADY = RaftSettings(election_timeout_ms=500)
_APPLIED = STATE + b"applied"


class WordMachine:
    """Stores the data of every command under its index; the result is (index, data)."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.batches: list[int] = []

    @property
    def applied_index(self) -> int:
        return decode_u64(self._store.get(_APPLIED) or b"")

    def apply(self, entries: Sequence[Entry]) -> list[Any]:
        batch = Batch()
        results: list[Any] = []
        for entry in entries:
            is_command = entry.kind is EntryKind.COMMAND
            results.append((entry.index, entry.data) if is_command else None)
            if is_command:
                batch.put(STATE + b"w" + encode_u64(entry.index), entry.data)
        batch.put(_APPLIED, encode_u64(entries[-1].index))
        self._store.write(batch)
        self.batches.append(len(entries))
        return results

    def first_slow_entry(self, entries: Sequence[Entry]) -> int:
        return len(entries)

    def preparation(self, entry: Entry) -> Callable[[Throttle], object] | None:
        raise AssertionError("no entry takes long")

    def dump(self, snapshot: Snapshot) -> Iterator[bytes]:
        for key, value in snapshot.scan(STATE, prefix_stop(STATE)):
            yield b"%d %d\n" % (len(key), len(value)) + key + value

    def prepare(self, chunks: Iterable[bytes]) -> Staged:
        raw = b"".join(chunks)
        pairs = []
        while raw:
            head, _, rest = raw.partition(b"\n")
            key_size, value_size = map(int, head.split())
            pairs.append((rest[:key_size], rest[key_size : key_size + value_size]))
            raw = rest[key_size + value_size :]
        return self._store.stage(pairs)

    def install(self, prepared: Staged) -> None:
        batch = Batch()
        batch.delete_range(STATE, prefix_stop(STATE) or b"")
        self._store.replace(batch, prepared)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.install(self.prepare(chunks))

    def words(self) -> list[bytes]:
        return [value for _, value in self._store.scan(STATE + b"w", STATE + b"x")]


class SlowlyPreparedMachine(WordMachine):
    """Stages a snapshot only when the test allows it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.preparing = threading.Event()
        self.may_prepare = threading.Event()

    def prepare(self, chunks: Iterable[bytes]) -> Staged:
        self.preparing.set()
        assert self.may_prepare.wait(20)
        return super().prepare(chunks)


class SlowlyDumpedMachine(WordMachine):
    """Writes a snapshot for a peer only when the test allows it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.dumping = threading.Event()
        self.may_dump = threading.Event()
        self.may_dump.set()

    def dump(self, snapshot: Snapshot) -> Iterator[bytes]:
        self.dumping.set()
        assert self.may_dump.wait(20)
        yield from super().dump(snapshot)


class LongEntryMachine(WordMachine):
    """The entry "long" needs preparation, which waits until the test allows it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self.may_prepare = threading.Event()
        self.prepared: list[int] = []

    def first_slow_entry(self, entries: Sequence[Entry]) -> int:
        return next((at for at, entry in enumerate(entries) if entry.data == b"long"), len(entries))

    def preparation(self, entry: Entry) -> Callable[[Throttle], object] | None:
        assert self.applied_index == entry.index - 1, "all before it has been applied"

        def prepare(throttle: Throttle) -> None:
            assert self.may_prepare.wait(20)
            self.prepared.append(entry.index)

        return prepare

    def apply(self, entries: Sequence[Entry]) -> list[Any]:
        long = [entry.index for entry in entries if entry.data == b"long"]
        assert set(long) <= set(self.prepared), "an entry was applied that was not prepared"
        return super().apply(entries)


class SlowSyncStore(MemoryStore):
    """A store whose sync waits until the test allows it, and can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.may_sync = threading.Event()
        self.may_sync.set()
        self.syncs = 0
        self.error: Exception | None = None

    def sync(self) -> None:
        self.syncs += 1
        assert self.may_sync.wait(10)
        if self.error is not None:
            raise self.error
        super().sync()


def servers(*ids: str) -> Configuration:
    return Configuration(tuple(Peer(id_, f"{id_}:8300") for id_ in ids))


def single(store: Store, **options: Any) -> RaftDriver:
    """The driver of a one-server cluster on `store`, which is bootstrapped if it is new."""
    with contextlib.suppress(LocalProtocolError):
        bootstrap(store, servers("a"), ServerIdentity("a"))
    options.setdefault("settings", FAST)
    options.setdefault("machine", WordMachine(store))
    transport = LocalNetwork().transport("a")
    return RaftDriver(server_id="a", store=store, transport=transport, **options)


@contextlib.asynccontextmanager
async def running(*drivers: RaftDriver) -> AsyncIterator[None]:
    tasks = []
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(driver.run()) for driver in drivers]
        await asyncio.sleep(0)
        yield
        for task in tasks:
            task.cancel()


class TestOneServer:
    async def test_leads_at_once_and_answers(self) -> None:
        # The election timeout is a minute, so the test fails if the driver waits for it.
        driver = single(MemoryStore(), settings=RaftSettings(election_timeout_ms=60_000))
        async with running(driver), asyncio.timeout(5):
            await driver.wait_for_leader()
            assert driver.is_leader
            assert driver.leader_id == "a"
            assert driver.configuration.servers[0].address == "a:8300"
            index, data = await driver.propose(b"hello")
            assert data == b"hello"
            assert driver.applied_index == index == driver.commit_index
            assert driver.last_contact_ms() == 0

    async def test_a_single_server_allows_reads(self) -> None:
        driver = single(MemoryStore())
        assert not driver.try_lease_read()
        async with running(driver), asyncio.timeout(5):
            await driver.wait_for_leader()
            await driver.barrier()
            assert driver.try_lease_read()
            await driver.read_barrier(consistent=True)
            await driver.read_barrier()

    async def test_a_restart_forgets_nothing(self, tmp_path: Path) -> None:
        store = RocksStore.open(tmp_path)
        async with running(driver := single(store)):
            await driver.wait_for_leader()
            await asyncio.gather(*(driver.propose(b"%d" % n) for n in range(50)))
            term = driver.term
        store.close()
        store = RocksStore.open(tmp_path)
        driver = single(store)
        machine = WordMachine(store)
        assert sorted(machine.words()) == sorted(b"%d" % n for n in range(50))
        async with running(driver), asyncio.timeout(5):
            await driver.wait_for_leader()
            assert driver.term > term
            await driver.propose(b"more")
            assert b"more" in machine.words()
        store.close()

    async def test_concurrent_proposals_share_syncs_and_writes(self) -> None:
        store = SlowSyncStore()
        machine = WordMachine(store)
        driver = single(store, machine=machine)
        async with running(driver), asyncio.timeout(10):
            await driver.wait_for_leader()
            await driver.barrier()
            before = store.syncs
            machine.batches[:] = []
            results = await asyncio.gather(*(driver.propose(b"%d" % n) for n in range(1000)))
            assert [data for _, data in results] == [b"%d" % n for n in range(1000)]
            assert store.syncs - before < 20
            assert len(machine.batches) < 20

    async def test_nothing_is_acknowledged_before_its_sync(self) -> None:
        store = SlowSyncStore()
        driver = single(store)
        async with running(driver), asyncio.timeout(10):
            await driver.wait_for_leader()
            await driver.barrier()
            before = store.syncs
            store.may_sync.clear()
            async with asyncio.TaskGroup() as group:
                first = group.create_task(driver.propose(b"one"))
                await until(lambda: store.syncs == before + 1)
                second = group.create_task(driver.propose(b"two"))
                for _ in range(20):
                    await asyncio.sleep(0)
                assert driver.last_index == driver.commit_index + 1, "the next group gathers"
                assert not first.done()
                assert not second.done()
                store.may_sync.set()
            assert (first.result()[1], second.result()[1]) == (b"one", b"two")
            assert store.syncs <= before + 3

    async def test_the_last_command_becomes_durable_in_the_state_without_a_further_one(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        store = SlowSyncStore()
        machine = WordMachine(store)
        driver = single(store, machine=machine)
        synced: list[int] = []
        monkeypatch.setattr(store, "sync", lambda: synced.append(machine.applied_index))
        async with running(driver), asyncio.timeout(10):
            await driver.wait_for_leader()
            index, _ = await driver.propose(b"last")
            await until(lambda: index in synced and driver._commit.is_idle)
            assert driver._commit._state_timer is None, "an idle server syncs no more"

    async def test_unsynced_writes_of_a_killed_process_are_synced_first(self) -> None:
        store = SlowSyncStore()
        bootstrap(store, servers("a"), ServerIdentity("a"))
        before = store.syncs
        single(store)
        assert store.syncs == before + 1, "its log counts as durable from the start"

    async def test_finished_proposals_free_their_bytes(self) -> None:
        settings = RaftSettings(election_timeout_ms=100, proposal_bytes_max=1000)
        driver = single(MemoryStore(), settings=settings)
        async with running(driver), asyncio.timeout(5):
            await driver.wait_for_leader()
            for _ in range(5):
                await driver.propose(b"x" * 900)
            with pytest.raises(Overloaded):
                await asyncio.gather(driver.propose(b"x" * 600), driver.propose(b"x" * 600))

    async def test_a_failed_sync_stops_the_server(self) -> None:
        store = SlowSyncStore()
        driver = single(store)
        outcome: list[BaseException] = []

        async def run_and_propose() -> None:
            async with asyncio.timeout(10), asyncio.TaskGroup() as group:
                group.create_task(driver.run())
                await asyncio.sleep(0)
                await propose()

        async def propose() -> None:
            await driver.wait_for_leader()
            await driver.barrier()
            store.error = StorageError("input/output error")
            try:
                await driver.propose(b"doubtful")
            except Exception as error:
                outcome.append(error)

        with pytest.raises(ExceptionGroup) as raised:
            await run_and_propose()
        assert isinstance(raised.value.exceptions[0], StorageError)
        assert isinstance(outcome[0], OutcomeUnknown)
        with pytest.raises(NotLeader):
            await driver.propose(b"late")

    async def test_a_failed_server_stops_leading_at_once(self) -> None:
        """It must not lead, even while a hanging disk keeps `run` from returning."""

        class FailingStore(SlowSyncStore):
            fails = False

            def write(self, batch: Batch) -> None:
                if self.fails:
                    raise StorageError("input/output error")
                super().write(batch)

        store = FailingStore()
        changes: list[RoleChange] = []
        causes: list[Exception] = []
        driver = single(store)
        driver.role_changes.subscribe(changes.append)
        driver.failures.subscribe(causes.append)
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            running = group.create_task(_outcome(driver.run()))
            await asyncio.sleep(0)
            await driver.wait_for_leader()
            await driver.barrier()
            store.may_sync.clear()
            hanging = group.create_task(_outcome(driver.propose(b"hangs")))
            await until(lambda: driver.last_index > driver.commit_index)
            store.fails = True
            large = bytes(100_000)  # does not wait for the running sync
            failing = group.create_task(_outcome(driver.propose(large)))
            await until(lambda: bool(causes))
            assert isinstance(causes[0], StorageError)
            assert (await hanging, await failing) == (OutcomeUnknown, OutcomeUnknown)
            assert not running.done(), "the sync still hangs"
            assert not driver.is_leader
            assert driver.leader_id == ""
            assert not driver.try_lease_read()
            assert driver.last_contact_ms() == NEVER_MS
            assert driver.statistics()["state"] == "Follower"
            assert changes[-1].role is RaftRole.FOLLOWER, "the leader's tasks end"
            for refused in (
                driver.propose(b"late"),
                driver.read_barrier(),
                driver.read_barrier(consistent=True),
                driver.wait_for_leader(),
            ):
                assert await _outcome(refused) is NotLeader
            store.may_sync.set()
            assert await running is StorageError

    async def test_too_large_or_too_many_proposals_are_refused(self) -> None:
        store = SlowSyncStore()
        settings = RaftSettings(election_timeout_ms=100, proposals_max=10)
        driver = single(store, settings=settings)
        async with running(driver), asyncio.timeout(10):
            await driver.wait_for_leader()
            await driver.barrier()
            with pytest.raises(TooLarge):
                await driver.propose(b"x" * (4 << 20))
            store.may_sync.clear()
            async with asyncio.TaskGroup() as group:
                accepted = [group.create_task(driver.propose(b"%d" % n)) for n in range(10)]
                await until(lambda: driver.last_index >= driver.commit_index + 10)
                with pytest.raises(Overloaded):
                    await driver.propose(b"one too many")
                store.may_sync.set()
            assert all(task.done() for task in accepted)

    async def test_stopping_fails_all_waiting_requests(self) -> None:
        store = SlowSyncStore()
        driver = single(store)
        async with asyncio.timeout(10), asyncio.TaskGroup() as group, running(driver):
            await driver.wait_for_leader()
            await driver.barrier()
            store.may_sync.clear()
            waiting = group.create_task(_outcome(driver.propose(b"appended")))
            await until(lambda: driver.last_index > driver.commit_index)
            store.may_sync.set()
            # Cancel the driver before its loop learns that the sync has ended.
        assert waiting.result() in (OutcomeUnknown, None)

    async def test_refuses_a_state_that_does_not_fit_the_log(self) -> None:
        store = MemoryStore()
        bootstrap(store, servers("a"), ServerIdentity("a"))
        batch = Batch()
        batch.put(_APPLIED, encode_u64(99))
        store.write(batch)
        with pytest.raises(Corrupt, match="state is at index 99"):
            single(store)

    async def test_refuses_the_store_of_another_server(self) -> None:
        store = MemoryStore()
        bootstrap(store, servers("a"), ServerIdentity("a"))
        with pytest.raises(StorageError, match="belongs to server a"):
            Trio(stores={"b": store}).build("b")

    async def test_the_log_is_compacted_and_survives_it(self, tmp_path: Path) -> None:
        settings = RaftSettings(
            election_timeout_ms=100,
            compaction_threshold_entries=100,
            compaction_interval_ms=20,
            trailing_entries=10,
        )
        store = RocksStore.open(tmp_path)
        async with running(driver := single(store, settings=settings)), asyncio.timeout(20):
            await driver.wait_for_leader()
            for start in range(0, 400, 50):
                await asyncio.gather(*(driver.propose(b"%d" % (start + n)) for n in range(50)))
            await until(lambda: int(driver.statistics()["last_snapshot_index"]) > 200)
            last = driver.last_index
        store.close()
        store = RocksStore.open(tmp_path)
        async with running(driver := single(store, settings=settings)), asyncio.timeout(20):
            assert driver.last_index >= last
            await driver.wait_for_leader()
            await driver.propose(b"after")
            assert len(WordMachine(store).words()) == 401
            assert driver.configuration.servers == servers("a").servers
        store.close()

    async def test_the_log_is_compacted_as_soon_as_it_passes_its_size(self) -> None:
        settings = RaftSettings(
            election_timeout_ms=100, compaction_threshold_bytes=10_000, trailing_bytes=3000
        )
        async with running(driver := single(MemoryStore(), settings=settings)), asyncio.timeout(20):
            await driver.wait_for_leader()
            starts = set()
            for _ in range(45):
                await driver.propose(b"x" * 1000)
                starts.add(start := int(driver.statistics()["last_snapshot_index"]))
                assert driver.last_index - start <= 13
            assert len(starts) <= 6, "it is not compacted after each entry"

    async def test_snapshots_of_earlier_runs_are_pruned(self, tmp_path: Path) -> None:
        store = MemoryStore()
        left = FileSnapshots(tmp_path)
        for index in range(1, 6):
            write_snapshot(left, SnapshotMeta(f"1-{index}-ab", index, 1, servers("a")), [b"x"])
        driver = single(store, snapshot_directory=tmp_path)
        async with running(driver):
            await until(lambda: not any(tmp_path.iterdir()))

    async def test_a_single_server_has_no_ticks(self, caplog: pytest.LogCaptureFixture) -> None:
        now = [100.0]
        driver = single(MemoryStore(), clock=lambda: now[0])
        async with running(driver), asyncio.timeout(5):
            await driver.wait_for_leader()
            await driver.barrier()
            assert driver._loop.ticks._timer is None
            now[0] += 30
            assert driver.try_lease_read()
            await driver.barrier()
        assert not driver.try_lease_read()
        assert "jumped" not in caplog.text

    async def test_a_full_group_does_not_wait_for_the_running_sync(self) -> None:
        store = SlowSyncStore()
        async with running(driver := single(store)), asyncio.timeout(10):
            await driver.wait_for_leader()
            await driver.barrier()
            store.may_sync.clear()
            results = []
            for _ in range(1 + GROUP_ENTRIES):
                assert driver.last_index <= driver.commit_index + 1
                results.append(driver.submit(b"x"))
                await asyncio.sleep(0)
            await until(lambda: driver.last_index == driver.commit_index + len(results))
            store.may_sync.set()
            await asyncio.gather(*results)


async def _outcome(operation: Any) -> type[BaseException] | None:
    try:
        await operation
    except Exception as error:
        return type(error)
    return None


@dataclass
class Trio:
    """Three drivers on one in-process network."""

    network: LocalNetwork = field(default_factory=LocalNetwork)
    stores: dict[str, Store] = field(default_factory=dict)
    drivers: dict[str, RaftDriver] = field(default_factory=dict)
    changes: list[tuple[str, RoleChange]] = field(default_factory=list)
    settings: RaftSettings = STEADY

    def build(
        self, server_id: str, machine: WordMachine | None = None, **options: Any
    ) -> RaftDriver:
        store = self.stores.setdefault(server_id, MemoryStore())
        driver = RaftDriver(
            server_id=server_id,
            store=store,
            machine=machine or WordMachine(store),
            transport=self.network.transport(server_id),
            settings=self.settings,
            rng=random.Random(server_id),
            **options,
        )
        driver.role_changes.subscribe(lambda change: self.changes.append((server_id, change)))
        self.network.attach(server_id, driver.receive)
        self.drivers[server_id] = driver
        return driver

    def words(self, server_id: str) -> list[bytes]:
        return WordMachine(self.stores[server_id]).words()

    async def leader(self, among: Iterable[str] = "abc") -> RaftDriver:
        """The driver that leads and has committed an entry in its term."""
        names = list(among)

        def found() -> RaftDriver | None:
            leading = [self.drivers[n] for n in names if self.drivers[n].is_leader]
            return max(leading, key=lambda driver: driver.term, default=None)

        await until(lambda: found() is not None)
        leader = found()
        assert leader is not None
        return leader


#: Settings with which a few hundred writes exceed the kept log.
CUT_EARLY = RaftSettings(
    election_timeout_ms=STEADY.election_timeout_ms,
    compaction_threshold_entries=50,
    compaction_interval_ms=20,
    trailing_entries=5,
    snapshot_chunk_bytes=1000,
)


def use_snapshot_files(trio: Trio, root: Path, **options: Any) -> None:
    """Let each server cut its log early, and keep its snapshots in its own folder."""
    trio.settings = CUT_EARLY
    for server_id in "abc":
        trio.build(server_id, snapshot_directory=root / server_id, **options)


async def leave_behind(trio: Trio) -> RaftDriver:
    """Isolate a follower until the leader's log no longer has the entries that it needs."""
    leader = await trio.leader()
    behind = next(d for d in trio.drivers.values() if d is not leader)
    trio.network.isolate(behind.server_id)
    for start in range(0, 300, 50):
        await asyncio.gather(*(leader.propose(b"%d" % (start + n)) for n in range(50)))
    await until(lambda: int(leader.statistics()["last_snapshot_index"]) > 200)
    return behind


@pytest.fixture
def trio() -> Trio:
    trio = Trio()
    for server_id in "abc":
        trio.stores[server_id] = MemoryStore()
        bootstrap(trio.stores[server_id], servers("a", "b", "c"), ServerIdentity(server_id))
        trio.build(server_id)
    return trio


@contextlib.asynccontextmanager
async def led_by_a(trio: Trio, now: list[float]) -> AsyncIterator[RaftDriver]:
    """Run the servers on a clock that the test moves, and yield the leader."""
    leader, *_ = [trio.build(server_id, clock=lambda: now[0]) for server_id in "abc"]
    async with running(*trio.drivers.values()), asyncio.timeout(20):
        await asyncio.sleep(0)
        for _ in range(STEADY.sticky_ticks):  # after a start, servers give no votes for this long
            now[0] += STEADY.tick_ms / 1000 + 1e-9
            for driver in trio.drivers.values():
                driver._loop.step()
        leader.campaign()
        await until(lambda: all(each.leader_id == "a" for each in trio.drivers.values()))
        await leader.barrier()
        yield leader


class TestThreeServers:
    @pytest.mark.parametrize("seed", range(4))
    async def test_a_lease_ends_in_time_without_a_step(self, trio: Trio, seed: int) -> None:
        now = [100.0]
        rng = random.Random(seed)
        async with led_by_a(trio, now) as leader:
            ends_s = now[0] + leader._state.core.config.lease_ticks * STEADY.tick_ms / 1000
            while now[0] < ends_s + 0.1:
                assert leader.try_lease_read() == (now[0] < ends_s)
                now[0] += rng.uniform(0, 0.01 * (1 + seed**2))

    async def test_a_transfer_ends_the_lease_within_a_tick(self, trio: Trio) -> None:
        async with led_by_a(trio, [100.0]) as leader:
            assert leader.try_lease_read()
            await leader.transfer("b")
            assert not leader.try_lease_read()

    async def test_a_pause_is_noticed_before_the_next_read(self, trio: Trio) -> None:
        now = [100.0]
        async with led_by_a(trio, now) as leader:
            follower = trio.drivers["b"]
            trio.network.isolate("b")
            follower._loop.step()
            assert (leader.try_lease_read(), follower.last_contact_ms()) == (True, 0)
            now[0] += 30
            assert (leader.try_lease_read(), follower.last_contact_ms()) == (False, 30_000)
            follower._loop.step()
            assert (follower.leader_id, follower.last_contact_ms()) == ("a", 30_000)
            trio.network.heal()
            await leader.read_barrier(consistent=True)
            await until(lambda: follower.last_contact_ms() == 0)

    async def test_gathering_proposals_are_refused_when_leadership_ends(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            leader = await trio.leader()
            await leader.barrier()
            trio.network.isolate(leader.server_id)
            results = []
            for _ in range(3):
                await until(lambda: leader._commit.is_idle)
                results.append(leader.submit(b"x"))
                leader._loop.step()
            outcomes = [await _outcome(result) for result in results]
            assert outcomes == [OutcomeUnknown, OutcomeUnknown, NotLeader]

    async def test_replicate_to_all(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            leader = await trio.leader()
            await asyncio.gather(*(leader.propose(b"%d" % n) for n in range(300)))
            last = leader.last_index
            await until(lambda: all(d.applied_index == last for d in trio.drivers.values()))
            assert trio.words("a") == trio.words("b") == trio.words("c")
            assert len(trio.words("a")) == 300
            for driver in trio.drivers.values():
                assert driver.leader_id == leader.server_id
                assert 0 <= driver.last_contact_ms() < NEVER_MS
            await leader.read_barrier(consistent=True)

    async def test_followers_refuse_proposals_and_name_the_leader(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            leader = await trio.leader()
            follower = next(d for d in trio.drivers.values() if d is not leader)
            await follower.wait_for_leader()
            with pytest.raises(NotLeader) as refused:
                await follower.propose(b"x")
            assert refused.value.leader_id == leader.server_id
            with pytest.raises(NotLeader):
                await follower.read_barrier(consistent=True)
            assert not follower.try_lease_read()

    async def test_loss_of_the_leader(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(30):
            old = await trio.leader()
            await old.propose(b"kept")
            others = [d.server_id for d in trio.drivers.values() if d is not old]
            trio.network.isolate(old.server_id)
            doubtful = asyncio.gather(_outcome(old.propose(b"doubtful")))
            new = await trio.leader(others)
            assert new.term > old.term
            await new.propose(b"after")
            assert await doubtful == [OutcomeUnknown]
            await until(lambda: not old.is_leader)
            assert not old.try_lease_read()
            trio.network.heal()
            await until(lambda: trio.words(old.server_id) == [b"kept", b"after"])
            roles = [c.role for name, c in trio.changes if name == old.server_id]
            assert RaftRole.LEADER in roles
            assert roles[-1] is RaftRole.FOLLOWER

    async def test_reads_move_to_the_next_leader_when_the_disk_hangs(self, trio: Trio) -> None:
        """The followers commit without this disk, so it confirms reads that it cannot answer."""
        for server_id in "abc":
            trio.stores[server_id] = SlowSyncStore()
            bootstrap(trio.stores[server_id], servers("a", "b", "c"), ServerIdentity(server_id))
            trio.build(server_id)
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            old = await trio.leader()
            await old.propose(b"before")
            store = trio.stores[old.server_id]
            assert isinstance(store, SlowSyncStore)
            store.may_sync.clear()
            try:
                doubtful = asyncio.gather(_outcome(old.propose(b"committed by the others")))
                await until(lambda: old.commit_index > old.applied_index)
                async with asyncio.timeout(5):
                    with pytest.raises(NotLeader):
                        await old.read_barrier(consistent=True)
                assert await doubtful == [OutcomeUnknown]
                new = await trio.leader(set("abc") - {old.server_id})
                await new.read_barrier(consistent=True)
                assert b"committed by the others" in trio.words(new.server_id)
            finally:
                store.may_sync.set()

    async def test_a_leader_reports_the_state_of_its_followers(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            leader = await trio.leader()
            await leader.propose(b"x")
            last = leader.last_index
            term = leader.last_term
            await until(lambda: all(f.match == last for f in leader.followers().values()))
            others = set(trio.drivers) - {leader.server_id}
            assert set(leader.followers()) == others
            assert {f.match_term for f in leader.followers().values()} == {term}
            gone, there = sorted(others)
            assert trio.drivers[there].followers() == {}
            trio.network.isolate(gone)
            await until(lambda: leader.followers()[gone].silence_ms > 20)
            # A follower that answers every heartbeat is never silent, however long their interval
            # is.
            assert leader.followers()[there].silence_ms <= 10
            await leader.propose(b"y")
            assert leader.followers()[gone].match == last

    async def test_transfer_of_leadership(self, trio: Trio) -> None:
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            old = await trio.leader()
            await old.barrier()
            target = next(d for d in trio.drivers.values() if d is not old)
            await until(lambda: target.commit_index == old.commit_index)
            await old.transfer(target.server_id)
            assert not old.is_leader
            await until(lambda: target.is_leader)

    async def test_a_follower_applies_many_entries_in_small_steps(self, trio: Trio) -> None:
        """Applying thousands of entries at once would block all its replies for a second."""
        turns = 0
        applied: dict[int, int] = defaultdict(int)  # iteration of the event loop -> entries

        class WatchedMachine(WordMachine):
            def apply(self, entries: Sequence[Entry]) -> list[Any]:
                applied[turns] += len(entries)
                return super().apply(entries)

        async def count_turns() -> None:
            nonlocal turns
            while True:
                turns += 1
                await asyncio.sleep(0)

        async with running(*trio.drivers.values()), asyncio.timeout(60):
            leader = await trio.leader()
            behind = next(d for d in trio.drivers.values() if d is not leader).server_id
            trio.network.isolate(behind)
            for _ in range(6):
                await asyncio.gather(*(leader.propose(b"x" * 200) for _ in range(1000)))
            words = trio.words(leader.server_id)
        for server_id in "abc":
            trio.build(server_id, WatchedMachine(trio.stores[server_id]))
        trio.network.heal()
        async with (
            asyncio.timeout(60),
            asyncio.TaskGroup() as group,
            running(*trio.drivers.values()),
        ):
            counting = group.create_task(count_turns())
            await until(lambda: trio.words(behind) == words, seconds=40)
            counting.cancel()
        assert sum(applied.values()) >= 6000
        assert max(applied.values()) < 500

    async def test_entries_after_a_long_one_wait_until_it_is_prepared(self, trio: Trio) -> None:
        """Meanwhile the follower keeps in contact with its leader and receives further entries."""
        machines = {id_: LongEntryMachine(trio.stores[id_]) for id_ in "abc"}
        for server_id, machine in machines.items():
            trio.build(server_id, machine)
        async with running(*trio.drivers.values()), asyncio.timeout(60):
            leader = await trio.leader()
            slow = next(d for d in trio.drivers.values() if d is not leader)
            for server_id, machine in machines.items():
                if server_id != slow.server_id:
                    machine.may_prepare.set()
            words = [b"before", b"long", b"between", b"long", *(b"%d" % at for at in range(300))]
            await asyncio.gather(*(leader.propose(word) for word in words))
            await until(lambda: slow.commit_index == leader.last_index)
            assert trio.words(slow.server_id) == [b"before"]
            assert slow.last_contact_ms() < 1000
            machines[slow.server_id].may_prepare.set()
            await until(lambda: trio.words(slow.server_id) == words)

    async def test_a_follower_that_needs_compacted_entries_gets_a_snapshot(
        self, trio: Trio, tmp_path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        caplog.set_level("INFO", "registry.raft")
        metrics = Metrics(prefix="")
        use_snapshot_files(trio, tmp_path, recorder=metrics)
        async with running(*trio.drivers.values()), asyncio.timeout(60):
            behind = await leave_behind(trio)
            leader = await trio.leader()
            trio.network.heal()
            await until(lambda: behind.applied_index >= leader.commit_index, seconds=30)
            assert trio.words(behind.server_id) == trio.words(leader.server_id)
            assert int(behind.statistics()["last_snapshot_index"]) > 0
            assert f"installed a snapshot; node={behind.server_id}" in caplog.text
            # The snapshot's file is a second copy of the state, and not needed any more.
            await until(lambda: not list((tmp_path / behind.server_id).iterdir()))
            await (await trio.leader()).propose(b"more")
        gauges, _, samples = metrics.cumulative()
        took_ms = {name.removeprefix("raft."): row.total for (name, _), row in samples.items()}
        assert took_ms["snapshot.takeSnapshot"] > took_ms["snapshot.persist"] > 0
        assert took_ms["fsm.snapshot"] > 0
        restored_ms = gauges["raft.fsm.lastRestoreDuration", ()]
        assert took_ms["rpc.installSnapshot"] > took_ms["fsm.restore"] >= restored_ms > 0

    async def test_damaged_snapshot_files_are_replaced(
        self, trio: Trio, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """A new last byte, or none: twice on the leader, and then on the follower."""
        ends = [b"!", b"", None, b"!"]
        keep = FileSnapshots.keep

        def keep_and_damage(snapshots: FileSnapshots, meta: SnapshotMeta, file: Any) -> None:
            keep(snapshots, meta, file)
            if ends and (end := ends.pop(0)) is not None:
                path = snapshots._root / meta.id / "state.bin"
                path.write_bytes(path.read_bytes()[:-1] + end)

        monkeypatch.setattr(FileSnapshots, "keep", keep_and_damage)
        use_snapshot_files(trio, tmp_path)
        async with running(*trio.drivers.values()), asyncio.timeout(60):
            behind = await leave_behind(trio)
            leader = await trio.leader()
            trio.network.heal()
            await until(lambda: behind.applied_index >= leader.commit_index, seconds=15)
            assert (trio.words(behind.server_id), ends) == (trio.words(leader.server_id), [])

    async def test_the_snapshot_of_a_later_generation_is_deleted(self, trio: Trio) -> None:
        driver, source = trio.drivers["a"], WordMachine(store := MemoryStore())
        source.apply([Entry(index=9, term=2, kind=EntryKind.COMMAND, data=b"x")])
        later = msgspec.structs.replace(driver.configuration, log_generation=LogGeneration(1))
        snapshots = driver._parts.snapshots
        meta = SnapshotMeta("2-9-ab", 9, 2, later)
        meta = write_snapshot(snapshots, meta, source.dump(store.snapshot()))
        async with running(driver):
            await driver._loop.compaction.offer(meta, "b")
            assert trio.words("a") == [b"x"]
            await until(lambda: snapshots.latest() is None)

    async def test_a_follower_answers_while_it_prepares_a_snapshot(
        self, trio: Trio, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Preparing takes longer than the sender's timeout, so the follower reports progress."""
        caplog.set_level("INFO", "registry.raft")
        attempts_max = 2
        monkeypatch.setattr("registry.raft.shell.snapshot_transfer.ATTEMPTS_MAX", attempts_max)
        trio.settings = CUT_EARLY
        machines = {id_: SlowlyPreparedMachine(trio.stores[id_]) for id_ in "abc"}
        for server_id, machine in machines.items():
            trio.build(server_id, machine)
        async with running(*trio.drivers.values()), asyncio.timeout(60):
            behind = await leave_behind(trio)
            leader = await trio.leader()
            machine = machines[behind.server_id]
            before = trio.words(behind.server_id)
            trio.network.heal()
            await until(machine.preparing.is_set)
            patience_s = attempts_max * trio.settings.election_timeout_ms / 1000
            waited_until = asyncio.get_running_loop().time() + 1.5 * patience_s
            while asyncio.get_running_loop().time() < waited_until:
                await leader.propose(b"meanwhile")
                assert behind.last_contact_ms() < 1000
                assert trio.words(behind.server_id) == before, "the complete old state"
                await asyncio.sleep(0.01)
            # So far one snapshot was sent. The entries written meanwhile may require another one.
            assert sum("sending a snapshot" in record.message for record in caplog.records) == 1
            machine.may_prepare.set()
            await until(lambda: behind.applied_index >= leader.commit_index, seconds=30)
            assert trio.words(behind.server_id) == trio.words(leader.server_id)

    async def test_a_leader_deposed_while_it_writes_a_snapshot_does_not_send_it(
        self, trio: Trio, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Its chunks would claim leadership in a term in which another server leads."""
        chunks: list[tuple[str, int]] = []

        def carry(sender: str, message: AnyMessage) -> None:
            if isinstance(message, SnapshotChunk):
                chunks.append((sender, message.term))
            original(sender, message)

        original = trio.network.carry
        monkeypatch.setattr(trio.network, "carry", carry)
        trio.settings = CUT_EARLY
        machines = {id_: SlowlyDumpedMachine(trio.stores[id_]) for id_ in "abc"}
        for server_id, machine in machines.items():
            trio.build(server_id, machine)
        async with running(*trio.drivers.values()), asyncio.timeout(60):
            behind = await leave_behind(trio)
            old = await trio.leader()
            writing = machines[old.server_id]
            writing.may_dump.clear()
            trio.network.heal()
            await until(writing.dumping.is_set)
            (new,) = (d for d in trio.drivers.values() if d not in (old, behind))
            await old.transfer(new.server_id)
            await until(lambda: new.is_leader and old.leader_id == new.server_id)
            writing.may_dump.set()
            await until(lambda: behind.applied_index >= new.commit_index, seconds=30)
            await new.propose(b"more")
            await until(lambda: trio.words(behind.server_id) == trio.words(new.server_id))
        led = {(name, c.term) for name, c in trio.changes if c.role is RaftRole.LEADER}
        assert chunks, "a snapshot was sent"
        assert set(chunks) <= led

    async def test_an_unneeded_snapshot_is_discarded(self, trio: Trio) -> None:
        class CountingStore(MemoryStore):
            staged = 0

            def stage(self, pairs: Iterable[tuple[bytes, bytes]]) -> Staged:
                self.staged += 1
                return super().stage(pairs)

            def replace(self, before: Batch, staged: Staged) -> None:
                raise AssertionError("installed")

        for server_id in "abc":
            trio.stores[server_id] = CountingStore()
            bootstrap(trio.stores[server_id], servers("a", "b", "c"), ServerIdentity(server_id))
            trio.build(server_id)
        async with running(*trio.drivers.values()), asyncio.timeout(20):
            leader = await trio.leader()
            await leader.propose(b"x")
            store = trio.stores[leader.server_id]
            snapshots = leader._loop.compaction._parts.snapshots
            ahead = SnapshotMeta("1-1000-ab", 1000, leader.term, leader.configuration)
            view = store.snapshot()
            meta = write_snapshot(snapshots, ahead, WordMachine(store).dump(view))
            # This server leads now, so it does not need the prepared snapshot.
            await leader._loop.compaction.offer(meta, "b")
            assert isinstance(store, CountingStore)
            assert store.staged == 1
            old = msgspec.structs.replace(meta, index=1)
            await leader._loop.compaction.offer(old, "b")
            assert store.staged == 1, "an old snapshot is not staged"
            await leader.propose(b"y")

    @pytest.mark.parametrize("crash_at", ["the note", "the old state gone", "the log's reset"])
    async def test_a_restart_finishes_an_installation(
        self, trio: Trio, tmp_path: Path, crash_at: str
    ) -> None:
        """The crash is after the note, the switch of the state, or the log's reset (R-52)."""

        class Crash(Exception):
            """Simulates the end of the process."""

        class CrashingStore(MemoryStore):
            crashing = False

            def replace(self, before: Batch, staged: Staged) -> None:
                if self.crashing and crash_at == "the note":
                    raise Crash
                self.write(before)
                if self.crashing and crash_at == "the old state gone":
                    raise Crash
                super().replace(Batch(), staged)
                if self.crashing:
                    raise Crash

        trio.settings = CUT_EARLY
        for server_id in "abc":
            trio.stores[server_id] = CrashingStore()
            bootstrap(trio.stores[server_id], servers("a", "b", "c"), ServerIdentity(server_id))
            trio.build(server_id, snapshot_directory=tmp_path / server_id)
        crashed: list[str] = []

        async def run_until_crash(driver: RaftDriver) -> None:
            try:
                await driver.run()
            except Crash:
                crashed.append(driver.server_id)
                trio.network.detach(driver.server_id)

        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            tasks = [group.create_task(run_until_crash(d)) for d in trio.drivers.values()]
            behind = await leave_behind(trio)
            id_ = behind.server_id
            store = trio.stores[id_]
            assert isinstance(store, CrashingStore)
            store.crashing = True
            trio.network.heal()
            await until(lambda: crashed == [id_], seconds=30)
            store.crashing = False
            again = trio.build(id_, snapshot_directory=tmp_path / id_)
            # The installation is complete before the first message from a peer:
            assert again.applied_index > 200
            assert again.applied_index == again.last_index
            assert (
                trio.words(id_)
                == trio.words((await trio.leader()).server_id)[: len(trio.words(id_))]
            )
            tasks.append(group.create_task(run_until_crash(again)))
            leader = await trio.leader()
            await leader.propose(b"more")
            await until(lambda: trio.words(id_) == trio.words(leader.server_id), seconds=30)
            for task in tasks:
                task.cancel()


async def test_a_burst_of_writes_is_kept_for_a_slow_follower_while_it_answers(trio: Trio) -> None:
    """Otherwise the follower would need one snapshot after another."""
    trio.settings = msgspec.structs.replace(
        STEADY, compaction_threshold_bytes=10_000, trailing_bytes=3000
    )
    now = [100.0]
    async with led_by_a(trio, now) as leader:

        async def write_burst() -> int:
            for _ in range(25):
                await leader.propose(b"x" * 1000)
            return int(leader.statistics()["last_snapshot_index"])

        await write_burst()
        trio.network.isolate("c")  # while the clock stands, the leader takes it for slow
        assert await write_burst() <= trio.drivers["c"].last_index
        for _ in range(30):
            now[0] += STEADY.election_timeout_ms / 10_000
            await leader.barrier()
        assert await write_burst() > trio.drivers["c"].last_index
