"""An operator's restore: staging the backup, preparing it, and switching to it."""

import asyncio
import itertools
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from registry.enums import Verb
from registry.raft.messages import Entry, EntryKind
from registry.runtime.background import in_background
from registry.server.skipped_entries import log_failure
from registry.state.backup.restore import (
    DropRestore,
    StageChunk,
    SwitchState,
    restore_progress,
)
from registry.state.backup.rows import BadRow, RowReader
from registry.state.base import Refused
from registry.state.cluster import ClusterIdentity, CreateIdentity, cluster_identity
from registry.state.key_listings import KvList
from registry.state.kv import KvCas, KvGet, KvSet
from registry.state.level import RaiseLevel
from registry.state.machine import SCHEMA, StateMachine, encode_command
from registry.state.tables import INDEX_MAX
from registry.state.txn import KvOperation, Txn
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch, Staged, Store
from support.agents.state import START_MS, Replica, checksum
from support.invariants import assert_state


@pytest.fixture
def replica() -> Replica:
    return Replica()


def filled(keys: int = 50) -> Replica:
    replica = Replica()
    replica.apply_all([KvSet(key=b"key/%04d" % at, value=b"v" * at) for at in range(keys)])
    return replica


def test_a_restore_replaces_everything_at_once(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"1"))
    saved = replica.dump()
    before = replica.ask(KvGet(key=b"a"))
    replica.apply(KvSet(key=b"a", value=b"2"))
    replica.apply(KvSet(key=b"b", value=b"2"))
    generation = replica.machine.generation
    assert replica.restore(saved) is None
    assert replica.ask(KvGet(key=b"a")) == before
    assert replica.ask(KvGet(key=b"b")) is None
    assert replica.machine.generation == generation + 1


def test_a_restore_keeps_the_cluster_id_and_brings_the_origin(replica: Replica) -> None:
    other = Replica()
    without_identity = other.dump()
    for each in (replica, other):
        each.apply(CreateIdentity())
    own, theirs = (cluster_identity(each.machine.reader).id for each in (replica, other))
    expected = ClusterIdentity(id=own, origin=theirs)
    replica.restore(other.dump())
    for dump in (replica.dump(), without_identity):
        replica.restore(dump)
        assert cluster_identity(replica.machine.reader) == expected


def test_a_restore_leaves_no_staged_rows(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"1"))
    replica.restore(replica.dump())
    first = len(replica.dump())
    replica.restore(replica.dump())
    assert len(replica.dump()) == first
    assert restore_progress(replica.machine.reader) is None


@pytest.mark.parametrize("restores", [1, 2])
def test_indexes_continue_one_above_the_snapshot(restores: int) -> None:
    source = filled(30)
    source.apply(KvCas(key=b"key/0001", index=99))  # no row has the index of this entry
    expected = source.machine.index + restores
    for _ in range(restores):
        dump, source = source.dump(), Replica()  # another cluster, with a new log
        assert source.restore(dump) is None
    assert source.machine.index_floor == source.machine.index == expected
    source.apply(KvSet(key=b"key/0001", value=b"new"))
    assert source.index_of(KvGet(key=b"key/0001")) == expected + 1


@pytest.mark.parametrize("verb", ["cas", "delete-cas", "check-index"])
def test_the_index_of_a_read_matches_a_restored_key(replica: Replica, verb: Verb) -> None:
    def matches(key: bytes, index: int) -> bool:
        operation = KvOperation(verb=verb, key=key, value=b"new", index=index)
        outcome = replica.apply(Txn(operations=(operation,)))
        return not (isinstance(outcome, Refused) or outcome.errors)

    replica.apply_all([KvSet(key=key) for key in (b"a", b"b", b"changed")])
    replica.restore(replica.dump())
    read_index = replica.machine.index_floor
    assert not matches(b"a", read_index)  # as on the older servers of an open upgrade
    replica.apply_all([RaiseLevel(to=4), KvSet(key=b"changed", value=b"since the read")])
    assert not matches(b"changed", read_index)
    assert not any(matches(b"a", index) for index in (0, read_index - 1, read_index + 1))
    assert matches(b"a", read_index)
    assert verb != "cas" or not matches(b"a", read_index)  # only one of two writers wins
    assert matches(b"b", replica.ask(KvGet(key=b"b")).modify_index)


def test_an_older_snapshot_lowers_no_index() -> None:
    replica = filled(30)
    saved = replica.dump()
    replica.apply_all([KvSet(key=b"key/0001", value=b"later %d" % at) for at in range(100)])
    switch = replica.stage(saved)
    before = replica.machine.index
    assert replica.apply(switch) is None
    assert replica.machine.index_floor == before + 1


def test_indexes_survive_a_restart_and_a_snapshot(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a"))
    replica.restore(replica.dump())
    expected = (replica.machine.applied_index, replica.machine.index, replica.machine.index_floor)
    restarted = StateMachine(replica.machine._store, report=log_failure)
    assert (restarted.applied_index, restarted.index, restarted.index_floor) == expected
    other = StateMachine(MemoryStore(), report=log_failure)
    other.restore([replica.dump()])
    assert (other.applied_index, other.index, other.index_floor) == expected


def test_an_index_that_is_too_high_is_refused(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"1"))
    switch = replica.stage(replica.dump())
    result = replica.apply(SwitchState(digest=switch.digest, highest_index=INDEX_MAX))
    assert isinstance(result, Refused)
    assert replica.ask(KvGet(key=b"a")) is not None


def test_an_interrupted_restore_changes_nothing(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"1"))
    first = replica.stage(replica.dump(), chunk_bytes=50)
    replica.apply(StageChunk(number=0, data=b"another"))
    for command in (StageChunk(number=7, data=b"x"), first):
        result = replica.apply(command)
        assert isinstance(result, Refused)
        assert result.kind == "conflict"
    assert replica.ask(KvGet(key=b"a")).value == b"1"


def test_an_invalid_dump_is_refused_and_changes_nothing(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a", value=b"1"))
    result = replica.restore(b"this is not a dump at all")
    assert isinstance(result, Refused)
    assert "not a state dump" in result.reason
    assert replica.ask(KvGet(key=b"a")).value == b"1"
    assert replica.apply(KvSet(key=b"a", value=b"2")) is True


def test_an_abandoned_restore_is_dropped_unless_another_has_started(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a"))
    digest = replica.stage(replica.dump(), chunk_bytes=50).digest
    replica.apply(DropRestore(digest=b"of another"))
    assert restore_progress(replica.machine.reader) is not None
    replica.apply(DropRestore(digest=digest))
    assert restore_progress(replica.machine.reader) is None
    assert list(replica.machine.reader.scan(b"srestore", b"srestorf")) == []


def test_entries_around_the_switch_are_applied_in_order() -> None:
    """All entries are in one batch, as on a server that catches up."""
    source = filled()
    replica = Replica()
    other = Replica()
    switch = replica.stage(source.dump(), chunk_bytes=500)
    commands = [KvSet(key=b"before"), switch, KvSet(key=b"after"), KvCas(key=b"after", index=0)]
    assert replica.apply_all(commands) == [True, None, True, False]
    assert replica.ask(KvGet(key=b"before")) is None
    assert replica.ask(KvGet(key=b"after")).create_index == replica.machine.index - 1
    other.machine.apply(replica.log)
    assert other.checksum() == replica.checksum()


def test_a_prepared_switch_does_not_stage_again(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = filled()
    switch = replica.stage(filled(70).dump(), chunk_bytes=500)
    entry = Entry(replica.index + 1, 1, EntryKind.COMMAND, encode_command(switch))
    assert replica.machine.first_slow_entry([*replica.log[-3:], entry]) == 3
    prepare = replica.machine.preparation(entry)
    assert prepare is not None
    asyncio.run(in_background(prepare))
    assert replica.machine.preparation(entry) is None
    monkeypatch.setattr(MemoryStore, "stage", None)
    assert replica.machine.apply([entry]) == [None]
    assert len(replica.ask(KvList())) == 70


def test_the_leader_finds_an_invalid_row(replica: Replica) -> None:
    replica.apply(KvSet(key=b"a/b", value=b"1"))
    batch = Batch()
    batch.put(STATE + b"kv\x00\x00a/b", b"\xc1")
    store = replica.machine._store
    store.write(batch)
    switch = replica.stage(replica.dump())
    prepare = replica.machine.restores.preparation(switch.digest, RowReader(SCHEMA.modules))
    assert prepare is not None
    with pytest.raises(BadRow, match='table "kv", row "a/b"'):
        asyncio.run(in_background(prepare))
    assert not replica.machine.restores.is_prepared(switch.digest)


class Crash(BaseException):
    """Simulates the end of the process: no clean-up code may handle it."""


class CrashingStore(MemoryStore):
    """Raises `Crash` when `writes_left` writes have succeeded.

    A replacement counts as two writes.
    """

    def __init__(self) -> None:
        super().__init__()
        self.writes_left = -1

    def write(self, batch: Batch) -> None:
        if self.writes_left == 0:
            raise Crash
        self.writes_left -= 1
        super().write(batch)

    def replace(self, before: Batch, staged: Staged) -> None:
        self.write(before)
        if self.writes_left == 0:
            raise Crash
        self.writes_left -= 1
        nothing = Batch()
        super().replace(nothing, staged)


def test_a_restart_completes_the_switch_after_a_crash() -> None:
    source = filled()
    whole = Replica()
    whole.apply_all([KvSet(key=b"old"), KvSet(key=b"older")])
    whole.apply(whole.stage(source.dump(), chunk_bytes=500))
    crashes = 0
    for writes in itertools.count():
        store = CrashingStore()
        machine = StateMachine(store, report=log_failure)
        machine.apply(whole.log[:-1])
        store.writes_left = writes
        try:
            machine.apply(whole.log[-1:])
        except Crash:
            crashes += 1
        else:
            break
        store.writes_left = -1
        restarted = StateMachine(store, report=log_failure)
        # Earlier entries may have been compacted, so the state must not fall behind them.
        assert restarted.applied_index >= whole.log[-2].index
        restarted.apply(whole.log)  # the log is read again
        assert checksum(store) == whole.checksum()
        assert restarted.index == whole.machine.index
    assert crashes == 5


@pytest.mark.parametrize("seed", range(5))
def test_all_storage_engines_have_the_same_bytes(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    whole = filled(20)
    for _ in range(3):
        saved = whole.dump()
        whole.apply_all([KvSet(key=rng.randbytes(2), value=rng.randbytes(9)) for _ in range(20)])
        whole.apply(whole.stage(saved, chunk_bytes=rng.randrange(100, 3000)))
        whole.now_ms = START_MS + rng.randrange(10**6)
    engines: list[Callable[[], Store]] = [MemoryStore, lambda: RocksStore.open(tmp_path)]
    for engine in engines:
        store = engine()
        machine = StateMachine(store, report=log_failure)
        log = whole.log[:]
        while log:
            size = rng.randrange(1, 30)
            machine.apply(log[:size])
            del log[:size]
        assert checksum(store) == whole.checksum()
        assert_state(store)
        store.close()
