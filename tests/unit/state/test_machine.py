"""The state machine: batches, determinism, restarts, dumps and snapshots."""

import itertools
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.errors import Corrupt, Rejected
from registry.raft.messages import Entry, EntryKind
from registry.server.skipped_entries import log_failure
from registry.state import kv
from registry.state import machine as machine_module
from registry.state.backup import dump
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.key_listings import KvList
from registry.state.kv import KvCas, KvDelete, KvDeleteTree, KvGet, KvPurge, KvSet
from registry.state.lock_commands import KvLock
from registry.state.machine import (
    SCHEMA,
    StateMachine,
    decode_command,
    decode_query,
    encode_command,
    encode_query,
)
from registry.state.sessions import SessionCreate, SessionDestroy
from registry.state.topics import ALL, Topic, kv_topic
from registry.state.txn import CheckOperation, KvOperation, Txn
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch, Staged, prefix_stop
from registry.values.catalog import Check
from support.agents.state import START_MS, Replica, checksum, key_topics
from support.invariants import assert_state

KEYS = st.sampled_from([b"a", b"a/b", b"a/b/c", b"b", b"\xff"])
SESSION = "00000000-0000-0000-0000-00000000000"


class CountingStore(MemoryStore):
    """Counts its writes."""

    def __init__(self) -> None:
        super().__init__()
        self.writes = 0

    def write(self, batch: Batch) -> None:
        self.writes += 1
        super().write(batch)


def command_entry(index: int, command: Command) -> Entry:
    return Entry(index, 1, EntryKind.COMMAND, encode_command(command))


def test_a_batch_is_one_write_with_the_applied_index_inside() -> None:
    store = CountingStore()
    replica = Replica(store)
    results = replica.apply_all([KvSet(key=b"a"), KvCas(key=b"a", index=7), KvDelete(key=b"b")])
    assert results == [True, False, True]
    assert store.writes == 1
    assert StateMachine(store, report=log_failure).applied_index == 3


def test_commands_of_a_batch_see_each_other() -> None:
    replica = Replica()
    assert replica.apply_all([KvCas(key=b"a", index=0), KvCas(key=b"a", index=0)]) == [True, False]


def test_entries_without_a_command_only_raise_the_applied_index() -> None:
    machine = StateMachine(MemoryStore(), report=log_failure)
    published: list[frozenset[Topic]] = []
    machine.topics.listen(published.append)
    kinds = (EntryKind.NOOP, EntryKind.CONFIGURATION, EntryKind.BARRIER)
    assert machine.apply([Entry(at, 1, kind) for at, kind in enumerate(kinds, 1)]) == [None] * 3
    assert machine.applied_index == 3
    assert published == []


def test_raft_and_the_state_machine_use_the_same_number_for_commands() -> None:
    assert EntryKind(machine_module.COMMAND) is EntryKind.COMMAND


def test_topics_are_published_once_and_after_the_write() -> None:
    replica = Replica()
    seen: list[tuple[frozenset[Topic], int]] = []
    replica.machine.topics.listen(lambda topics: seen.append((key_topics(topics), replica.index)))
    replica.apply_all([KvSet(key=b"a"), KvSet(key=b"b"), KvSet(key=b"a", value=b"2")])
    assert seen == [(frozenset({kv_topic(b"a"), kv_topic(b"b")}), 3)]


def test_entries_that_are_applied_already_change_nothing() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"a", value=b"1"), KvSet(key=b"a", value=b"2")])
    before = replica.checksum()
    again = [*replica.log, command_entry(3, KvSet(key=b"b"))]
    assert replica.machine.apply(again[:2]) == [None, None]
    assert replica.checksum() == before
    assert replica.machine.apply(again) == [None, None, True]


def test_entries_out_of_order_are_a_bug() -> None:
    machine = StateMachine(MemoryStore(), report=log_failure)
    entries = [command_entry(2, KvSet(key=b"a")), command_entry(1, KvSet(key=b"b"))]
    with pytest.raises(AssertionError, match="entry 1 after 2"):
        machine.apply(entries)


def test_an_unknown_query_is_rejected() -> None:
    assert decode_query(encode_query(KvGet(key=b"a"))) == KvGet(key=b"a")
    with pytest.raises(Corrupt, match="not a query that this version knows"):
        decode_query(b"\x81\xa4type\xa7kv-sing")


@pytest.mark.parametrize(
    ("kinds", "some"),
    [
        pytest.param(
            SCHEMA.commands, {"kv-set", "kv-lock", "session-create", "txn"}, id="commands"
        ),
        pytest.param(SCHEMA.queries, {"kv-get", "session-list", "txn-read"}, id="queries"),
    ],
)
def test_each_kind_has_a_tag_of_its_own(kinds: tuple[type[Any], ...], some: set[str]) -> None:
    tags = [kind.__struct_config__.tag for kind in kinds]
    assert len(tags) == len(set(tags))
    assert some <= set(tags)


def test_an_encoded_command_can_be_decoded() -> None:
    command = KvSet(key=b"\xff\x00", value=b"v", flags=(1 << 64) - 1).stamped(START_MS)
    assert decode_command(encode_command(command)) == command
    assert command.now_ms == START_MS


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(KvSet(key=b"a", value=b"", flags=1 << 64), id="number"),
        pytest.param(KvLock(key=b"a", value=b"", session="\udcff"), id="text"),
    ],
)
def test_a_command_that_cannot_be_encoded_is_rejected(command: Any) -> None:
    with pytest.raises(Rejected, match="a value cannot be stored"):
        encode_command(command)


def test_a_refused_command_changes_nothing() -> None:
    """The registration writes its node and is then refused because of its check."""
    replica = Replica()
    untouched = Replica()
    bad = Register(node="n", address="1.2.3.4", checks=(Check(check_id="c", service_id="none"),))
    (refused,) = replica.machine.apply([command_entry(1, bad)])
    assert "Missing service registration" in refused.reason
    untouched.machine.apply([Entry(1, 1, EntryKind.NOOP)])
    assert replica.checksum() == untouched.checksum()


def commands() -> st.SearchStrategy[Command]:
    """Commands of all families that depend on each other, with only a few different names."""
    session = st.integers(0, 3).map(lambda number: f"{SESSION}{number}")
    node = st.sampled_from(["n1", "n2"])
    status = st.sampled_from(["passing", "critical"])
    check = st.builds(Check, check_id=st.just("c"), name=st.just("c"), status=status)
    return st.one_of(
        st.builds(KvSet, key=KEYS, value=st.binary(max_size=2)),
        st.builds(KvCas, key=KEYS, value=st.binary(max_size=2), index=st.integers(0, 30)),
        st.builds(KvDelete, key=KEYS),
        st.builds(KvDeleteTree, prefix=KEYS),
        st.builds(KvPurge),
        st.builds(KvLock, key=KEYS, session=session),
        st.builds(
            SessionCreate,
            id=session,
            node=node,
            lock_delay_ns=st.just(15_000_000_000),
            ttl_ns=st.sampled_from([0, 120_000_000_000]),
            behavior=st.sampled_from(["release", "delete"]),
            node_checks=st.sampled_from([None, ("c",)]),
        ),
        st.builds(SessionDestroy, id=session),
        st.builds(Register, node=node, address=st.just("1.1.1.1"), checks=st.tuples(check)),
        st.builds(Deregister, node=node),
        st.builds(DeregisterMember, node=node),
        st.builds(
            Txn,
            operations=st.tuples(
                st.builds(KvOperation, verb=st.just("set"), key=KEYS),
                st.builds(KvOperation, verb=st.sampled_from(["get", "delete-tree"]), key=KEYS),
                st.builds(
                    CheckOperation,
                    verb=st.just("delete"),
                    check=st.builds(Check, node=node, check_id=st.just("c")),
                ),
            ),
        ),
    )


def stamped_log(changes: list[tuple[Command, int]]) -> list[Entry]:
    """Log entries whose clock advances by the given number of seconds before each command."""
    now_ms = START_MS
    entries = []
    for index, (command, seconds) in enumerate(changes, 1):
        now_ms += seconds * 1000
        stamped = msgspec.structs.replace(command, now_ms=now_ms)
        entries.append(command_entry(index, stamped))
    return entries


LOGS = st.lists(st.tuples(commands(), st.integers(0, 600)), max_size=30).map(stamped_log)


@settings(max_examples=60, deadline=None)
@given(LOGS, st.integers(1, 7), st.integers(0, 30))
def test_the_same_log_gives_the_same_bytes(log: list[Entry], group: int, cut: int) -> None:
    """The result does not depend on the batches, on restarts, or on a snapshot in between."""
    whole = StateMachine(MemoryStore(), report=log_failure)
    expected = [result for entry in log for result in whole.apply([entry])]
    store = MemoryStore()
    results = []
    dumps = {}
    for at in range(0, len(log), group):
        machine = StateMachine(store, report=log_failure)
        results += machine.apply(log[at : at + group])
        dumps[machine.applied_index] = list(machine.dump(store.snapshot()))
    assert results == expected
    machine = StateMachine(store, report=log_failure)
    assert checksum(store) == checksum(whole.reader)
    assert machine.applied_index == len(log)
    assert_state(store)

    index, chunks = min(dumps.items(), key=lambda item: abs(item[0] - cut), default=(0, None))
    if chunks is not None:
        other = StateMachine(MemoryStore(), report=log_failure)
        other.restore(chunks)
        assert other.applied_index == index
        other.apply(log)
        assert checksum(other.reader) == checksum(whole.reader)


def test_a_tree_deleted_as_a_range_leaves_the_same_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tested with both storage engines, and with keys written in the same or an earlier batch."""
    everything = Batch()
    everything.delete_range(STATE, prefix_stop(STATE) or b"")

    @settings(max_examples=40, deadline=None)
    @given(LOGS, st.integers(1, 7))
    def compare(log: list[Entry], group: int) -> None:
        monkeypatch.setattr(kv, "TREE_KEYS_MAX", 512)
        by_key = StateMachine(MemoryStore(), report=log_failure)
        expected = [result for entry in log for result in by_key.apply([entry])]
        monkeypatch.setattr(kv, "TREE_KEYS_MAX", 0)
        rocks.write(everything)
        for store in (MemoryStore(), rocks):
            machine = StateMachine(store, report=log_failure)
            batches = (log[at : at + group] for at in range(0, len(log), group))
            assert [result for batch in batches for result in machine.apply(batch)] == expected
            assert checksum(store) == checksum(by_key.reader)
        assert_state(rocks)

    with closing(RocksStore.open(tmp_path)) as rocks:
        compare()


def test_the_state_survives_a_restart(tmp_path: Path) -> None:
    store = RocksStore.open(tmp_path)
    replica = Replica(store)
    replica.apply_all([KvSet(key=b"a", value=b"1"), KvSet(key=b"b"), KvDelete(key=b"b")])
    before = replica.checksum()
    store.sync()
    store.close()
    store = RocksStore.open(tmp_path)
    restarted = StateMachine(store, report=log_failure)
    assert restarted.applied_index == 3
    assert checksum(store) == before
    restarted.apply([command_entry(4, KvSet(key=b"a", value=b"2"))])
    _, entry = KvGet(key=b"a").run(store)
    assert entry is not None
    assert (entry.create_index, entry.modify_index) == (1, 4)
    store.close()


def filled(keys: int = 50) -> Replica:
    replica = Replica()
    replica.apply_all([KvSet(key=b"key/%04d" % at, value=b"v" * at) for at in range(keys)])
    return replica


def cut_in(raw: bytes, size: int) -> Iterator[bytes]:
    return (raw[at : at + size] for at in range(0, len(raw), size))


@pytest.mark.parametrize("size", [1, 7, 4096, 1 << 30])
def test_the_chunks_of_a_dump_may_be_split_anywhere(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.state.backup.dump._FRAME_BYTES", 500)  # several frames
    source = filled()
    target = Replica()
    target.apply_all([KvSet(key=b"key/old"), KvSet(key=b"zzz")])
    target.apply_all([Register(node="n", address="1.1.1.1"), SessionCreate(node="n")])
    target.machine.restore(cut_in(source.dump(), size))
    assert target.checksum() == source.checksum()
    assert target.index == source.index
    assert target.ask(KvGet(key=b"zzz")) is None


def test_a_dump_does_not_contain_later_changes() -> None:
    source = filled(3)
    target = Replica()
    before = source.checksum()
    snapshot = source.machine._store.snapshot()
    chunks = source.machine.dump(snapshot)
    first = next(chunks)
    source.apply(KvSet(key=b"later"))
    target.machine.restore(itertools.chain([first], chunks))
    snapshot.close()
    assert target.checksum() == before


def test_a_restore_wakes_all_readers_and_raises_the_generation() -> None:
    source = filled(1)
    target = Replica()
    published: list[frozenset[Topic]] = []
    target.machine.topics.listen(published.append)
    target.machine.restore([source.dump()])
    assert published == [frozenset({ALL})]
    assert target.machine.generation == 1
    assert target.index == 1
    assert StateMachine(target.machine._store, report=log_failure).applied_index == 1


def damaged(raw: bytes, how: str) -> bytes:
    end = {"cut short": len(raw) - 10, "without its checksum": len(raw) - 40, "empty": 0}
    if how in end:
        return raw[: end[how]]
    if how == "of another version":
        return b"registry-state-0\n" + raw[17:]
    if how == "with more after it":
        return raw + b"x"
    at = {"a flipped bit": len(raw) // 2, "a flipped bit in the checksum": len(raw) - 1}[how]
    return raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]


@pytest.mark.parametrize(
    "how",
    [
        "empty",
        "cut short",
        "without its checksum",
        "of another version",
        "with more after it",
        "a flipped bit",
        "a flipped bit in the checksum",
    ],
)
def test_a_damaged_dump_is_rejected_and_changes_nothing(how: str) -> None:
    target = filled(2)
    before = target.checksum()
    with pytest.raises(Corrupt):
        target.machine.prepare([damaged(filled().dump(), how)])
    assert target.index == 2
    assert target.checksum() == before


def test_a_dump_with_keys_outside_the_state_is_rejected() -> None:
    payload = msgspec.msgpack.encode([b"m/format", b"1"])
    with pytest.raises(Corrupt, match="do not belong to the state"):
        dump._pairs(b"\x00" * 8 + payload)


def test_a_prepared_state_is_invisible_until_it_is_installed() -> None:
    source = filled()
    target = filled(2)
    before = target.checksum()
    prepared = target.machine.prepare([source.dump()])
    assert (target.checksum(), target.machine.generation) == (before, 0)
    target.apply(KvSet(key=b"meanwhile"))
    target.machine.install(prepared)
    assert target.checksum() == source.checksum()
    assert target.index == source.index


def test_a_crash_during_an_installation_leaves_an_empty_state() -> None:
    class Crash(BaseException):
        """Simulates the end of the process: no clean-up code may handle it."""

    class CrashingStore(MemoryStore):
        def replace(self, before: Batch, staged: Staged) -> None:
            self.write(before)
            raise Crash

    store = CrashingStore()
    replica = Replica(store)
    replica.apply(KvSet(key=b"a"))
    with pytest.raises(Crash):
        replica.machine.restore([filled().dump()])
    restarted = StateMachine(store, report=log_failure)
    assert restarted.applied_index == 0
    assert list(KvList().run(store)[1]) == []
    assert checksum(store) == Replica().checksum()
