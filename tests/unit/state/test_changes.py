"""The change journal: it records every change in order, until all change sinks have received it."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.server.skipped_entries import log_failure
from registry.state import changes as module
from registry.state import kv
from registry.state.base import Command, WriteOrigin
from registry.state.catalog.commands import Deregister, Register
from registry.state.changes import LAST, ChangedRow, ChangeJournal, Cursor
from registry.state.kv import ENTRIES, KvCas, KvDelete, KvDeleteTree, KvSet
from registry.state.machine import StateMachine
from registry.state.sinks import AdvanceSink, sink_cursor
from registry.state.txn import KvOperation, Txn
from registry.storage.memory import MemoryStore
from registry.storage.rocks import RocksStore
from registry.storage.store import prefix_stop
from registry.values.catalog import Check
from support.agents.state import START_MS, Replica, checksum

BEGIN = Cursor(0, LAST)


def start_journal(replica: Replica) -> ChangeJournal:
    return replica.machine.start_recording()


def keys(
    journal: ChangeJournal, after: Cursor = BEGIN, limit: int = 1000
) -> list[tuple[int, int, bytes, bool]]:
    """Index, sequence and key of each change, and whether the key still exists.

    KV keys have no prefix.
    """
    return [
        (cursor.index, cursor.sequence, row.key.removeprefix(ENTRIES), row.value is not None)
        for cursor, row in journal.read(after, limit)
    ]


def test_each_command_of_a_batch_has_its_own_cursor() -> None:
    replica = Replica()
    journal = start_journal(replica)
    replica.apply_all([KvSet(key=b"a", value=b"1"), KvSet(key=b"b"), KvSet(key=b"a", value=b"2")])
    assert keys(journal) == [(1, 0, b"a", True), (2, 0, b"b", True), (3, 0, b"a", True)]
    values = [row.value for _, row in journal.read(BEGIN, 10)]
    assert values[0] != values[2]


def test_a_command_that_changes_nothing_adds_no_row() -> None:
    replica = Replica()
    journal = start_journal(replica)
    replica.apply_all([KvSet(key=b"a"), KvSet(key=b"a"), KvCas(key=b"a", index=9)])
    replica.apply_all([KvDelete(key=b"gone")])
    assert keys(journal) == [(1, 0, b"a", True)]
    assert journal.span.until == 4


def test_a_refused_command_adds_no_row() -> None:
    replica = Replica()
    journal = start_journal(replica)
    operations = (
        KvOperation(verb="set", key=b"a", value=b"1"),
        KvOperation(verb="check-not-exists", key=b"a"),
    )
    replica.apply_all([Txn(operations=operations)])
    assert keys(journal) == []


def test_deleting_a_tree_adds_a_row_for_each_key() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"t/a"), KvSet(key=b"t/b"), KvSet(key=b"u")])
    journal = start_journal(replica)
    replica.apply_all([KvDeleteTree(prefix=b"t/")])
    assert keys(journal, Cursor(3, LAST)) == [(4, 0, b"t/a", False), (4, 1, b"t/b", False)]
    (_, row), _ = journal.read(Cursor(3, LAST), 10)
    assert row.before is not None


def test_the_keys_of_a_large_deleted_tree_are_recorded_later() -> None:
    count = 2 * module._TREE_ROWS_PER_WRITE + 5
    replica = Replica()
    replica.apply_all([KvSet(key=b"t/%05d" % number) for number in range(count)])
    journal = start_journal(replica)
    had = Cursor(replica.index, LAST)
    replica.apply_all([KvSet(key=b"t/00003", value=b"new"), KvDeleteTree(prefix=b"t/")])
    replica.apply_all([KvSet(key=b"u")])
    recorded: list[bytes] = []
    while journal.note_deleted():
        recorded = [key for _, _, key, _ in keys(journal, had, count)]
        assert b"u" not in recorded  # only after all keys of the tree
    assert recorded
    recorded = [key for _, _, key, _ in keys(journal, had, 2 * count)]
    assert recorded == [b"t/00003", *(b"t/%05d" % number for number in range(count)), b"u"]
    (_, changed), (_, deleted) = journal.read(had, 2)
    assert (changed.value is None, deleted.before is None) == (False, False)
    assert journal.span.count == len(recorded)


def test_a_restart_before_a_large_tree_is_recorded_makes_a_gap() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"t/%05d" % number) for number in range(2000)])
    journal = start_journal(replica)
    had = Cursor(replica.index, LAST)
    replica.apply_all([KvDeleteTree(prefix=b"t/")])
    assert journal.note_deleted()
    assert journal.covers(had)
    store = replica.machine._store
    assert not ChangeJournal(store, replica.index).covers(had)
    while journal.note_deleted():
        pass
    assert ChangeJournal(store, replica.index).covers(had)


KEYS = st.sampled_from([b"t", b"t/1", b"t/2", b"t/2/x", b"u"])
COMMANDS = st.one_of(
    st.builds(KvSet, key=KEYS, value=st.binary(max_size=1)),
    st.builds(KvDelete, key=KEYS),
    st.builds(KvDeleteTree, prefix=KEYS),
    st.lists(
        st.builds(KvOperation, verb=st.sampled_from(["set", "delete-tree"]), key=KEYS), max_size=4
    ).map(lambda operations: Txn(operations=tuple(operations))),
)


@given(st.lists(COMMANDS, max_size=12), st.integers(1, 5))
def test_the_journal_does_not_depend_on_the_batches(commands: list[Command], size: int) -> None:
    """All servers use the same cursor of a sink, so their journals must be equal.

    Applying the changes of a journal must also give the current state.
    """
    journals = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kv, "TREE_KEYS_MAX", 0)
        for group in (1, size):
            replica = Replica()
            journal = start_journal(replica)
            for at in range(0, len(commands), group):
                replica.apply_all(commands[at : at + group])
            while journal.note_deleted():
                pass
            journals.append(journal.read(BEGIN, 1000))
    assert journals[0] == journals[1]
    followed: dict[bytes, bytes] = {}
    for _, row in journals[0]:
        if row.value is None:
            del followed[row.key]  # only existing keys are deleted
        else:
            followed[row.key] = row.value
    assert followed == dict(replica.machine.reader.scan(ENTRIES, prefix_stop(ENTRIES)))


def test_index_tables_of_the_catalog_are_not_recorded() -> None:
    replica = Replica()
    journal = start_journal(replica)
    check = Check(check_id="serfHealth", name="x", status="passing")
    replica.apply_all([Register(node="n1", address="127.0.0.1", checks=(check,))])
    replica.apply_all([Deregister(node="n1")])
    rows = [(cursor.index, row.value is not None) for cursor, row in journal.read(BEGIN, 10)]
    assert rows == [(1, True), (1, True), (2, False), (2, False)]


def test_a_row_has_the_origin_of_its_command() -> None:
    replica = Replica()
    journal = start_journal(replica)
    origin = WriteOrigin("192.0.2.1", "because")
    replica.apply_all([KvSet(key=b"a", origin=origin)])
    ((_, row),) = journal.read(BEGIN, 10)
    assert (row.origin, row.time_ms) == (origin, START_MS)


def test_the_journal_continues_after_a_restart(tmp_path: Path) -> None:
    store = RocksStore.open(tmp_path)
    replica = Replica(store)
    start_journal(replica)
    replica.apply_all([KvSet(key=b"a")])
    store.sync()
    store.close()
    store = RocksStore.open(tmp_path)
    journal = StateMachine(store, report=log_failure).start_recording()
    assert journal.covers(BEGIN)
    assert [index for index, *_ in keys(journal)] == [1]
    store.close()


def test_changes_without_a_journal_make_a_gap() -> None:
    store = MemoryStore()
    replica = Replica(store)
    start_journal(replica)
    replica.apply_all([KvSet(key=b"a")])
    replica.machine.journal = None
    replica.apply_all([KvSet(key=b"b")])
    journal = StateMachine(store, report=log_failure).start_recording()
    assert not journal.covers(Cursor(1, LAST))
    assert journal.covers(Cursor(2, LAST))
    assert keys(journal) == []


def test_a_node_without_sinks_writes_no_journal() -> None:
    store = MemoryStore()
    Replica(store).apply_all([KvSet(key=b"a")])
    assert [key for key, _ in store.scan(b"a", b"b")] == []


def test_an_operators_restore_restarts_the_journal() -> None:
    source = Replica()
    source.apply_all([KvSet(key=b"old"), AdvanceSink(name="s", cursor=Cursor(900, LAST))])
    replica = Replica()
    journal = start_journal(replica)
    replica.apply_all([KvSet(key=b"a")])
    assert replica.restore(source.dump()) is None
    index = replica.machine.index
    assert keys(journal) == []
    assert not journal.covers(Cursor(1, LAST))
    assert not journal.covers(sink_cursor(replica.machine.reader, "s"))
    assert journal.covers(Cursor(index, LAST))
    # The restored cursor of another cluster is ahead of this one. The next command replaces it.
    replica.apply_all([AdvanceSink(name="s", cursor=Cursor(index, LAST))])
    assert sink_cursor(replica.machine.reader, "s") == Cursor(index, LAST)


def test_an_installed_snapshot_restarts_the_journal() -> None:
    source = Replica()
    source.apply_all([KvSet(key=b"a"), KvSet(key=b"b")])
    snapshot = source.machine.snapshot()
    replica = Replica()
    journal = start_journal(replica)
    replica.apply_all([KvSet(key=b"x")])
    replica.machine.restore(source.machine.dump(snapshot))
    assert journal.span == module.Span(2, 2, 0)
    assert keys(journal) == []


def test_trim_deletes_the_delivered_changes() -> None:
    replica = Replica()
    journal = start_journal(replica)
    replica.apply_all([KvSet(key=b"a"), KvSet(key=b"b"), KvSet(key=b"c")])
    journal.trim(Cursor(2, LAST))
    assert [index for index, *_ in keys(journal)] == [3]
    assert journal.span == module.Span(2, 3, 1)
    assert not journal.covers(Cursor(1, LAST))
    assert journal.covers(Cursor(2, LAST))


def test_reading_can_continue_in_the_middle_of_a_command() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"t/a"), KvSet(key=b"t/b"), KvSet(key=b"t/c")])
    journal = start_journal(replica)
    replica.apply_all([KvDeleteTree(prefix=b"t/")])
    place, _ = journal.read(Cursor(3, LAST), 1)[0]
    journal.trim(place)
    assert journal.covers(place)
    assert [key for *_, key, _ in keys(journal, place)] == [b"t/b", b"t/c"]


def test_too_many_rows_make_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ROWS_MAX", 10)
    monkeypatch.setattr(module, "_ROWS_DROPPED_AT_ONCE", 3)
    replica = Replica()
    journal = start_journal(replica)
    for number in range(12):
        replica.apply_all([KvSet(key=b"%d" % number)])
    assert journal.span.count <= 10
    assert not journal.covers(BEGIN)
    assert keys(journal)[0][0] == journal.span.after + 1


async def test_a_change_wakes_waiting_readers() -> None:
    replica = Replica()
    journal = start_journal(replica)
    with journal.waiting() as grown:
        assert not grown.is_set()
        replica.apply_all([KvSet(key=b"a")])
        async with asyncio.timeout(1):
            await grown.wait()


def test_cursors_survive_a_restart(tmp_path: Path) -> None:
    store = RocksStore.open(tmp_path)
    journal = StateMachine(store, report=log_failure).start_recording()
    assert journal.cursor("webhook") is None
    journal.set_cursor("webhook", Cursor(3, 4))
    store.sync()
    store.close()
    store = RocksStore.open(tmp_path)
    assert StateMachine(store, report=log_failure).start_recording().cursor("webhook") == Cursor(
        3, 4
    )
    store.close()


def test_a_replicated_cursor_never_moves_back() -> None:
    replica = Replica()
    replica.apply_all([KvSet(key=b"%d" % number) for number in range(5)])
    moves = [AdvanceSink(name="s", cursor=Cursor(index, LAST)) for index in (3, 2, 4)]
    assert replica.apply_all(moves) == [True, False, True]
    assert sink_cursor(replica.machine.reader, "s") == Cursor(4, LAST)


def test_the_journal_is_not_part_of_the_checksum() -> None:
    followed = Replica()
    plain = Replica()
    start_journal(followed)
    for replica in (followed, plain):
        replica.apply_all([KvSet(key=b"a"), KvDelete(key=b"a")])
    checksums = {checksum(each.machine.reader) for each in (followed, plain)}
    assert len(checksums) == 1


def test_rows_are_small() -> None:
    assert len(msgspec.msgpack.encode(ChangedRow(START_MS, b"key", b"value"))) < 32
