"""The replicated state machine: applies committed log entries to the store.

The replicated data of a node is one key range of its store, and `StateMachine` is its only writer.
A committed batch becomes one store write that contains the changes *and* the applied index. So
after a crash the state equals a prefix of the log, and the applied index tells which. Start at
`StateMachine.apply`.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import cache
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from registry.errors import (
    CannotApply,
    Corrupt,
    OutOfRange,
    PluginStoreError,
    StorageError,
)
from registry.runtime.background import ComputationCancelled, Throttle
from registry.state import (
    authority,
    base,
    cluster,
    data_loss,
    freeze,
    key_listings,
    kv,
    kv_expiry,
    level,
    lock_commands,
    locks,
    operator,
    plugin_store,
    recent_queries,
    reencryption,
    sessions,
    sinks,
    txn,
)
from registry.state.acl import grants, replicas, setup
from registry.state.acl import tables as acl_tables
from registry.state.backup import restore
from registry.state.backup.dump import STATE_STOP, BadDump, read_dump, write_dump
from registry.state.backup.restore import Restores, SwitchState, parse_switch
from registry.state.base import Command, Query, Refused, Transaction, WriteOrigin
from registry.state.bounds import bounds_decoder, length_error
from registry.state.catalog import addresses, coordinates, health, history, restarts, summaries
from registry.state.catalog import commands as catalog_commands
from registry.state.catalog import queries as catalog_queries
from registry.state.catalog import records as catalog_records
from registry.state.changes import ChangeJournal
from registry.state.digest import MARK
from registry.state.indexes import APPLIED, last_indexes
from registry.state.lists.kept import KeptLists
from registry.state.recent_changes import LEADERSHIP, RecentChanges
from registry.state.schema import Schema, declared_in
from registry.state.subjects import note_subjects
from registry.state.tables import UnfinishedRows
from registry.state.topics import ALL, Topic, TopicHub
from registry.storage.keys import META, STATE, decode_u64, encode_u64
from registry.storage.store import Batch, Reader, Snapshot, Staged, Store
from registry.storage.throttled import ThrottledReader
from registry.values.telemetry.publisher import Publisher

#: The tables, commands and queries: those of the core, and those that features have added.
SCHEMA: Final = Schema(
    base,
    catalog_records,
    acl_tables,
    level,
    cluster,
    data_loss,
    freeze,
    kv,
    kv_expiry,
    lock_commands,
    key_listings,
    reencryption,
    sessions,
    locks,
    txn,
    catalog_commands,
    catalog_queries,
    addresses,
    health,
    history,
    summaries,
    restarts,
    coordinates,
    operator,
    authority,
    recent_queries,
    restore,
    sinks,
    plugin_store,
    grants,
    setup,
    replicas,
)

_encoder = msgspec.msgpack.Encoder()

#: This server's note of the cluster's level, which is not replicated. Without it, a restart just
#: after the restore of an old snapshot would find only the snapshot's level.
_LEVEL_BEFORE_RESTORE = META + b"level-before-restore"


class _Tagged(msgspec.Struct):
    """Decodes only the tag of a command, which works even for commands of newer versions."""

    type: str


_tag_decoder = msgspec.msgpack.Decoder(_Tagged)


@cache
def _command_bounds(kind: type) -> msgspec.msgpack.Decoder[Any]:
    """The decoder that checks the bounds of one type of command.

    Each decoder is created at its first use, because creating them all takes 70 ms.
    """
    known = [each for each in SCHEMA.commands if issubclass(each, kind)]
    # For an unknown type, fall back to the decoder of all commands, which rejects it.
    return bounds_decoder(known or SCHEMA.commands)


def encode_command(command: Command) -> bytes:
    """Encode a command for a proposal. Raises `OutOfRange` if a value is out of bounds."""
    raw = _encode(command)
    try:
        _command_bounds(type(command)).decode(raw)
    except msgspec.ValidationError as error:
        raise OutOfRange(f"a value is out of range: {error}") from error
    return raw


def _encode(value: Command | Query) -> bytes:
    try:
        return _encoder.encode(value)
    except (UnicodeEncodeError, OverflowError, RecursionError) as error:
        # Input validation missed a value, such as a lone surrogate or an integer over 64 bits.
        raise OutOfRange(f"a value cannot be stored: {error}") from error


def decode_command(raw: bytes) -> Command:
    """Decode a command from another agent. Raises `Corrupt` if this version does not know it."""
    try:
        command: Command = SCHEMA.command_decoder.decode(raw)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"not a command that this version knows: {error}") from error
    return command


def _known_tag(raw: bytes) -> str | None:
    """The tag of an encoded command, or None if this version does not know it."""
    try:
        tag = _tag_decoder.decode(raw).type
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
    return tag if SCHEMA.has_command(tag) else None


def encode_query(query: Query) -> bytes:
    return _encode(query)


def decode_query(raw: bytes) -> Query:
    """Decode a query from another agent. Raises `Corrupt` if it is unknown or out of bounds."""
    try:
        query: Query = SCHEMA.query_decoder.decode(raw)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"not a query that this version knows: {error}") from error
    if too_long := length_error(query):
        raise Corrupt(f"not a valid query: {too_long}")
    return query


class LogEntry(Protocol):
    """The fields of a committed log entry that the state machine uses."""

    @property
    def index(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def kind(self) -> int:
        """`COMMAND`, or another value for an entry without a command."""
        ...

    @property
    def data(self) -> bytes: ...


#: The kind of a log entry that contains a command.
COMMAND: Final = 0


class ApplyFailure(msgspec.Struct, frozen=True):
    """A committed command that raised an exception or was skipped. It changed nothing."""

    index: int
    term: int
    command: str  # the command's tag, such as "kv-set"
    error: Exception | None  # None = skipped by an operator


#: The result of an entry that an operator told all servers to skip.
SKIPPED: Final = Refused("an operator told the servers to skip this change")


class _Prepared(NamedTuple):
    """A slow command that has run, and whose changes are not written yet."""

    log_index: int
    tx: Transaction
    result: Any
    batch: Batch


class StateMachine:
    """Applies committed entries to the store.

    Use it only in the thread that writes the store; only `dump`, `prepare` and `topics_of` may run
    in other threads. A crash during `install` can leave an empty state with an `applied_index` of
    0. The snapshot must then be installed again.
    """

    def __init__(
        self,
        store: Store,
        *,
        skipped: Collection[tuple[int, int]] = (),
        report: Callable[[ApplyFailure], None],
    ) -> None:
        """`skipped` are the index and term of each entry to skip. `report` is called for each
        command that fails or is skipped."""
        self._store = store
        self._skipped = frozenset(skipped)
        self._report = report
        self.topics = TopicHub()
        #: Publishes the id of a comparison of states when its log entry is applied. Subscribers see
        #: the store exactly as of that entry (`registry.state.digest`).
        self.marks = Publisher[str]()
        #: The number of times that the whole state was replaced.
        self.generation = 0
        self.restores = Restores(store)
        #: Who requested the last restore that this server has applied since it started.
        self.restored_by: WriteOrigin | None = None
        self._level_before_restore = decode_u64(store.get(_LEVEL_BEFORE_RESTORE) or b"")
        self._switch_index = 0  # log index of the last restore that was loaded in the background
        self._prepared: _Prepared | None = None
        self._applied_index = _applied_index(store)
        self._indexes = last_indexes(store)
        self.freeze = freeze.freeze_of(store)
        self._decoded: dict[bytes, Any] = {}  # carries `Transaction.decoded` across batches
        #: The index of the last change of each key, service and node.
        self.recent = RecentChanges(self.index)
        #: The pages of the lists that were read lately.
        self.lists = KeptLists(self.index)
        #: The change journal for change sinks. None while there are no sinks.
        self.journal: ChangeJournal | None = None

    def start_recording(self) -> ChangeJournal:
        """Start to record the changes of commands for change sinks."""
        if self.journal is None:
            self.journal = ChangeJournal(self._store, self.index)
        return self.journal

    def stop_recording(self) -> None:
        """Stop recording changes. The old rows stay in the store but cannot be used after a gap."""
        self.journal = None

    @property
    def applied_index(self) -> int:
        """Log index of the last applied entry."""
        return self._applied_index

    @property
    def index(self) -> int:
        """The applied index as clients see it. It may be above the log index (`indexes.py`)."""
        return self._applied_index + self._indexes.offset

    @property
    def index_floor(self) -> int:
        """The lowest index that an answer may have, at least 1."""
        return self._indexes.floor

    @property
    def restore_index(self) -> int:
        """The index of the last restore, or 1."""
        return self._indexes.restore_index

    @property
    def reader(self) -> Reader:
        """The current state, for queries."""
        return self._store

    def apply(self, entries: Sequence[LogEntry]) -> list[Any]:
        """Apply committed entries in index order.

        Returns the result of each command, and None for other entries and for entries that were
        applied before. The changes go to the store in one write, which only a slow command or a
        digest request splits. Topics are published after the write. The changes are durable after
        the store's next `sync`.

        Raises `CannotApply` for a command that this version does not know, and `StorageError` if
        the store fails. Then nothing of the batch is applied, and the server must stop.
        """
        results: list[Any] = []
        try:
            while (at := self.first_slow_entry(entries)) < len(entries):
                results += self._apply_batch(entries[:at])
                results.append(self._apply_slow(entries[at]))
                entries = entries[at + 1 :]
            return results + self._apply_batch(entries)
        except PluginStoreError as error:
            unapplied = (each for each in entries if each.index > self._applied_index)
            error.entries = tuple((it.index, it.term) for it in unapplied if it.kind == COMMAND)
            raise

    def _apply_batch(self, entries: Sequence[LogEntry]) -> list[Any]:
        tx = Transaction(self._store)
        tx.decoded.update(self._decoded)
        last = self._applied_index
        results: list[Any] = []
        for entry in entries:
            if entry.index <= self._applied_index:
                results.append(None)
                continue
            assert entry.index > last, f"entry {entry.index} after {last}"
            last = entry.index
            if entry.kind == COMMAND:
                results.append(result := self._run_command(tx, entry))
                self._note_changes(tx, result)
                continue
            results.append(None)
            if entry.data.startswith(MARK):
                self._write(tx, last)
                self.marks.publish(entry.data[len(MARK) :].decode("ascii", "replace"))
                tx = Transaction(self._store)
        if last > self._applied_index:
            self._write(tx, last)
        return results

    def _note_changes(self, tx: Transaction, result: Any) -> None:
        if self.journal is not None and type(result) is not Refused:
            self.journal.note(tx.index, tx, tx.origin)

    def _run_command(self, tx: Transaction, entry: LogEntry) -> Any:
        """Run one command and return its result. It changes only `tx`, so any thread may call it.

        A command that raises an exception is refused. All servers refuse it alike, because the
        exception depends only on the entry and the state.
        """
        tx.begin(entry.index + self._indexes.offset, 0)
        if self._skipped and (entry.index, entry.term) in self._skipped:
            tag = _known_tag(entry.data) or "unknown"
            self._report(ApplyFailure(entry.index, entry.term, tag, None))
            return SKIPPED
        try:
            command = SCHEMA.command_decoder.decode(entry.data)
            if self.freeze.is_on and type(command) is not freeze.SetFreeze:
                return freeze.FROZEN
            tx.now_ms = command.now_ms
            tx.origin = command.origin
            result = command.apply(tx)
            if type(result) is not Refused:
                listeners = SCHEMA.listeners if tx.catalog_changes else SCHEMA.general_listeners
                for listener in listeners:
                    listener(tx)
        except StorageError, OSError, ComputationCancelled:
            raise  # a problem of this server, so it must not become the command's result
        except (MemoryError, RecursionError) as error:
            # Stop instead of refusing: a server with more memory or stack may apply the command.
            raise CannotApply(
                entry.index, entry.term, f"{type(error).__name__}: {error}"
            ) from error
        except Exception as error:
            tx.undo()
            return self._failed(entry, error)
        if type(result) is Refused:
            tx.undo()
            return result
        note_subjects(tx)
        return result

    def _failed(self, entry: LogEntry, error: Exception) -> Refused:
        tag = _known_tag(entry.data)
        if tag is None:
            # Stop the server. Newer servers apply this command, so if we refused it, our state
            # would differ from theirs.
            reason = f"not a command that this version knows ({error})"
            raise CannotApply(entry.index, entry.term, reason) from error
        self._report(ApplyFailure(entry.index, entry.term, tag, error))
        return Refused(f"{tag} failed and changed nothing: see the log of the servers")

    def _write(self, tx: Transaction, applied_index: int, batch: Batch | None = None) -> None:
        """Write `tx` to the store and publish its topics. `batch` is a prebuilt `tx.batch()`."""
        batch = tx.batch() if batch is None else batch
        batch.put(APPLIED, encode_u64(applied_index))
        if self.journal is not None:
            self.journal.add_to_batch(batch, tx, applied_index + self._indexes.offset)
        self._store.write(batch)
        self._applied_index = applied_index
        self.lists.written.note(batch, self.index)
        self._decoded = tx.decoded
        if self.journal is not None:
            self.journal.batch_written()
        if tx.touched:
            self._publish(frozenset(tx.touched))

    def topics_of(
        self, entries: Sequence[LogEntry], state: Snapshot, throttle: Throttle
    ) -> set[Topic]:
        """The topics that applying these entries to `state` would touch. May run in any thread."""
        tx = Transaction(ThrottledReader(state, throttle))
        for entry in throttle.through(each for each in entries if each.kind == COMMAND):
            if parse_switch(entry.data) is not None:
                return {ALL}
            self._run_command(tx, entry)
        return set(tx.touched)

    # Slow commands

    def first_slow_entry(self, entries: Sequence[LogEntry]) -> int:
        """The position of the first unapplied command that `is_slow`, or `len(entries)`."""
        prefixes = SCHEMA.slow_prefixes
        for at, entry in enumerate(entries):
            if not entry.data.startswith(prefixes, 1) or entry.index <= self._applied_index:
                continue
            if entry.kind == COMMAND and (entry.index, entry.term) not in self._skipped:
                return at
        return len(entries)

    def preparation(self, entry: LogEntry) -> Callable[[Throttle], object] | None:
        """Return a function that does the slow work of `entry` in a thread; None if there is none.

        Applying a prepared entry only writes its changes. Apply all earlier entries before calling
        this, and apply nothing else until `entry` is applied.
        """
        if entry.index <= self._applied_index:
            return None  # an installed snapshot already includes the entry
        if (command := parse_switch(entry.data)) is not None:
            return self._switch_preparation(entry, command)
        snapshot = self._store.snapshot()

        def prepare(throttle: Throttle) -> None:
            # Ignore these errors here. `apply` will run the command again, and raise them then.
            with closing(snapshot), suppress(CannotApply, StorageError):
                tx = Transaction(ThrottledReader(snapshot, throttle))
                result = self._run_command(tx, entry)
                self._prepared = _Prepared(entry.index, tx, result, tx.batch())

        return prepare

    def _apply_slow(self, entry: LogEntry) -> Any:
        prepared, self._prepared = self._prepared, None
        if (command := parse_switch(entry.data)) is not None:
            return self._switch(entry, command)
        if prepared is not None and prepared.log_index == entry.index:
            _, tx, result, batch = prepared
            tx.move_onto(self._store)
        else:
            tx = Transaction(self._store)
            batch = None
            result = self._run_command(tx, entry)
        self._note_changes(tx, result)
        self._write(tx, entry.index, batch)
        if last_indexes(self._store) != self._indexes:
            self._replaced()  # the index of every answer has changed
        before, self.freeze = self.freeze, freeze.freeze_of(self._store)
        if self.freeze != before and self.freeze.stage == "handed-over":
            self.topics.publish(frozenset({LEADERSHIP}))  # ends the reads that need a leader
        return result

    # An operator's restore. `registry.state.backup.restore` explains the steps.

    def _switch_preparation(
        self, entry: LogEntry, command: SwitchState
    ) -> Callable[[Throttle], object] | None:
        if self.restores.is_prepared(command.digest):
            return None
        if (work := self.restores.preparation(command.digest)) is None:
            return None
        self._switch_index = entry.index

        def prepare(throttle: Throttle) -> None:
            with suppress(BadDump):  # `apply` finds the same error and refuses the command
                work(throttle)

        return prepare

    @property
    def is_restoring(self) -> bool:
        """Whether a restore is committed but not yet applied here, so this state is outdated."""
        return self._applied_index < self._switch_index

    @property
    def cluster_level(self) -> int:
        """The feature level of the cluster, which a restore keeps. Do not use it in a command.

        The state has the level of the restored snapshot until the leader has raised it again.
        """
        return max(self._level_before_restore, level.state_level(self.reader))

    def _switch(self, entry: LogEntry, command: SwitchState) -> Refused | None:
        self._level_before_restore = self.cluster_level
        note = Batch()
        note.put(_LEVEL_BEFORE_RESTORE, encode_u64(self._level_before_restore))
        self._store.write(note)
        refused = freeze.FROZEN if self.freeze.is_on else self.restores.switch(entry.index, command)
        if refused is not None:
            self._write(Transaction(self._store), entry.index)
        else:
            self.restored_by = command.origin
            self._replaced()
        return refused

    def _replaced(self) -> None:
        """Update this object after the state in the store was replaced."""
        level.validate_state_level(self._store, "the snapshot")
        self._applied_index = _applied_index(self._store)
        self._indexes = last_indexes(self._store)
        self.freeze = freeze.freeze_of(self._store)
        self._decoded = {}
        self.generation += 1
        self.lists = KeptLists(self.index)
        if self.journal is not None:
            self.journal.state_replaced(self.index)
        self._publish(frozenset({ALL}))

    def _publish(self, topics: frozenset[Topic]) -> None:
        self.recent.note(topics, self.index)
        self.topics.publish(topics)

    # Snapshots

    def snapshot(self) -> Snapshot:
        """A snapshot of the current state, which can be dumped while entries are applied.

        The caller closes it.
        """
        return self._store.snapshot()

    def dump(self, snapshot: Snapshot) -> Iterator[bytes]:
        """The whole state as of `snapshot`, in key order, in chunks of about 256 KiB.

        It reads only the snapshot, so it may run in another thread while entries are applied.
        """
        return write_dump(snapshot)

    def backup(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Like `dump`, for an operator's snapshot: without `UnfinishedRows`."""
        unfinished = declared_in(SCHEMA.modules, UnfinishedRows)
        return write_dump(snapshot, tuple(rows.prefix for rows in unfinished))

    def prepare(self, chunks: Iterable[bytes]) -> Staged:
        """Write a dump into the store without making it visible.

        `install` then replaces the state with it. Blocks, but may run in any thread while entries
        are applied. The chunks may be split anywhere. Raises `Corrupt` if the dump is damaged or
        incomplete, and `StorageError` if the disk is full; the current state does not change.
        """
        return self._store.stage(read_dump(chunks))

    def install(self, prepared: Staged) -> None:
        """Replace the whole state, including the applied index, and wake all waiters.

        The class docstring explains what a crash leaves. An operator's restore does not use this
        method: it is replicated by commands (`registry.state.backup.restore`).
        """
        everything = Batch()
        everything.delete_range(STATE, STATE_STOP)
        self._store.replace(everything, prepared)
        self._replaced()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """`prepare` and `install` in one call, for a server that does not apply entries yet."""
        self.install(self.prepare(chunks))


def _applied_index(reader: Reader) -> int:
    raw = reader.get(APPLIED)
    return decode_u64(raw) if raw is not None else 0
