"""An operator's restore replaces the whole state with a backup, on all servers at once.

The backup is sent through the log, so that all servers restore the same bytes:

    restore-piece    256 KiB of the dump, stored in separate rows; many of these
    (the leader)     reads every row of the dump, and refuses the restore if one is invalid
    restore-switch   replaces the old state with the new one

**The thread that writes the store is never busy for long.** `Restores.preparation` writes the new
state into tables of the store that are not visible yet, in any thread. The switch only exchanges
old for new tables. The leader prepares before it proposes the switch. The other servers prepare
when they reach it, and Raft holds back later entries meanwhile (`StateMachine.first_slow_entry`).
Until they are done, the leader answers their stale reads.

**A crash at any moment loses nothing.** The chunks are kept until the new state is in place. The
row `_SWITCHING` is written together with the deletion of the old state. A restart finds this row
and repeats the switch.

**The cluster keeps its id** (`registry.state.cluster`). Catalog reads wait until the agents have
registered their services again (`registry.state.data_loss`).

**Indexes never fall.** Clients remember indexes, perhaps from another cluster from which the backup
was taken. So the index of the switch, and all later ones, are higher than the index of the backup
and every earlier index of this cluster (`registry.state.indexes`).
"""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import ClassVar, Final, override

import msgspec

from registry.errors import StorageError
from registry.runtime.background import Throttle
from registry.state.acl.declarations import (
    needs,
)
from registry.state.backup.dump import STATE_STOP, BadDump, read_dump
from registry.state.backup.rows import RowReader
from registry.state.base import Command, Refused, Transaction
from registry.state.cluster import (
    IDENTITY_KEY,
    ClusterIdentity,
    cluster_identity,
    restored_identity,
)
from registry.state.data_loss import LOSS_KEY, DataLoss
from registry.state.freeze import FREEZE_KEY
from registry.state.indexes import APPLIED, INDEXES_KEY, Indexes, last_indexes
from registry.state.tables import INDEX_MAX, PlainRows, UnfinishedRows, any_row
from registry.state.topics import Topic, table_topic
from registry.storage.keys import STATE, encode_parts, encode_u64
from registry.storage.store import Batch, Reader, Staged, Store
from registry.values.fields.bounds import Unsigned

#: The size of a chunk, which is one log entry. Writing and replicating it takes 1 to 2 ms.
CHUNK_BYTES: Final = 256 << 10

#: Touched by every step of a restore.
TOPIC: Final[Topic] = table_topic("restore")

# The key range of the restore's own bookkeeping. These rows survive the switch, and a backup's rows
# in this range are ignored.
_RESTORE_ROWS = STATE + b"restore"
_RESTORE_ROWS_STOP = STATE + b"restorf"
_CHUNKS = STATE + encode_parts("restore-pieces")
_PROGRESS = STATE + encode_parts("restore-progress")
_SWITCHING = STATE + encode_parts("restore-switching")

_NOT_RESTORED = (_RESTORE_ROWS, APPLIED, FREEZE_KEY)

PLAIN_ROWS: Final = PlainRows(dict.fromkeys((APPLIED, _CHUNKS, _PROGRESS, INDEXES_KEY), any_row))
UNFINISHED: Final = UnfinishedRows(_RESTORE_ROWS)

CONFLICT: Final = Refused("another restore came in between; nothing was restored", "conflict")


class RestoreProgress(msgspec.Struct, frozen=True, array_like=True):
    """How many chunks of a backup are stored so far, and their running digest (see `chained`)."""

    count: int
    digest: bytes
    at_ms: int  # when the last chunk was stored


class _Switching(msgspec.Struct, frozen=True, array_like=True):
    """Marks that a restore has begun to replace the state, so that it can resume after a crash."""

    log_index: int
    indexes: Indexes
    progress: RestoreProgress
    identity: ClusterIdentity = ClusterIdentity()


_encode = msgspec.msgpack.Encoder().encode
_decode_progress = msgspec.msgpack.Decoder(RestoreProgress).decode
_decode_switching = msgspec.msgpack.Decoder(_Switching).decode


def chained(digest: bytes, chunk: bytes) -> bytes:
    """Extend the running digest of a restore by one chunk. Start with b""."""
    return hashlib.sha256(digest + chunk).digest()


def restore_progress(reader: Reader) -> RestoreProgress | None:
    """The restore in progress, or None."""
    raw = reader.get(_PROGRESS)
    return None if raw is None else _decode_progress(raw)


class StageChunk(Command[None], frozen=True, kw_only=True, tag="restore-piece"):
    """Store one chunk of a dump.

    Chunk 0 starts a restore and deletes the chunks of an earlier one.
    """

    number: Unsigned
    data: bytes

    is_rate_limited = False
    authorize = needs("acl", "write")

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        known = restore_progress(tx)
        if self.number == 0:
            _drop_chunks(tx, known)
            known = RestoreProgress(0, b"", 0)
        if known is None or known.count != self.number:
            return CONFLICT
        tx.put(_CHUNKS + encode_u64(self.number), self.data)
        progress = RestoreProgress(self.number + 1, chained(known.digest, self.data), tx.now_ms)
        tx.put(_PROGRESS, _encode(progress))
        tx.touch(TOPIC)
        return None


class DropRestore(Command[None], frozen=True, kw_only=True, tag="restore-drop"):
    """Delete the chunks of an abandoned restore, unless a new restore has started since."""

    digest: bytes

    is_rate_limited = False
    authorize = needs("acl", "write")

    @override
    def apply(self, tx: Transaction) -> None:
        known = restore_progress(tx)
        if known is not None and known.digest == self.digest:
            _drop_chunks(tx, known)
            tx.touch(TOPIC)


def _drop_chunks(tx: Transaction, known: RestoreProgress | None) -> None:
    if known is not None:
        for number in range(known.count):
            tx.delete(_CHUNKS + encode_u64(number))
        tx.delete(_PROGRESS)


class SwitchState(Command[None], frozen=True, kw_only=True, tag="restore-switch"):
    """Replace the state with the staged backup that has this digest.

    `Refused` if the staged state has another digest. The leader sets `highest_index` after it has
    read every row of the staged state. `Restores.switch` executes the command, between two batches.
    """

    takes_s: ClassVar[float] = 600.0

    digest: bytes
    highest_index: Unsigned = 0

    is_slow = True
    is_rate_limited = False
    authorize = needs("acl", "write")

    # `Restores.switch` runs this command, not `apply`. The return annotation must still include
    # None, because it selects the decoder of the result.
    @override
    def apply(self, tx: Transaction) -> Refused | None:
        return Refused("a restore cannot be part of another command")


_decode_switch = msgspec.msgpack.Decoder(SwitchState).decode


def parse_switch(command: bytes) -> SwitchState | None:
    """Decode a command if it is a `SwitchState`, else return None."""
    try:
        return _decode_switch(command)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None


class Restores:
    """Carries out a restore on one server: prepares the new state, then switches to it.

    All methods belong to the thread that writes the store. Only the function that `preparation`
    returns may run in another thread.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        #: The backup that is ready to replace the state: (its digest, its invisible tables).
        self._prepared: tuple[bytes, Staged] | None = None
        if (raw := store.get(_SWITCHING)) is not None:
            self._finish(_decode_switching(raw))

    def is_prepared(self, digest: bytes) -> bool:
        return self._prepared is not None and self._prepared[0] == digest

    def preparation(
        self, digest: bytes, rows: RowReader | None = None
    ) -> Callable[[Throttle], None] | None:
        """Return a function that loads the uploaded backup into invisible tables of the store.

        Returns None unless the uploaded backup has this digest. Run the function with
        `in_background`. If `rows` is given, it also validates every row. It raises `BadDump`,
        `BadRow` or `StorageError`.
        """
        progress = restore_progress(self._store)
        if progress is None or progress.digest != digest:
            return None
        snapshot = self._store.snapshot()

        def prepare(throttle: Throttle) -> None:
            with closing(snapshot):
                self._prepare(snapshot, progress, rows, throttle)

        return prepare

    def _prepare(
        self,
        reader: Reader,
        progress: RestoreProgress,
        rows: RowReader | None = None,
        throttle: Throttle | None = None,
    ) -> None:
        """Stage the new state in the store. Without a `throttle` this never pauses."""
        pairs = read_dump(_chunks(reader, progress.count))
        if throttle is not None:
            pairs = throttle.through(pairs)
        if rows is not None:
            pairs = rows.validate_rows(pairs)
        staged = self._store.stage(pair for pair in pairs if not pair[0].startswith(_NOT_RESTORED))
        former, self._prepared = self._prepared, (progress.digest, staged)
        if former is not None:
            former[1].discard()

    def switch(self, log_index: int, command: SwitchState) -> Refused | None:
        """Replace the state with the uploaded backup. This is fast if `preparation` has run."""
        progress = restore_progress(self._store)
        if progress is None or progress.digest != command.digest:
            return CONFLICT
        known = last_indexes(self._store)
        raised = known.raised(log_index + known.offset, above=command.highest_index)
        if raised.floor > INDEX_MAX:
            return Refused(f"an index of {raised.floor} is too high", "bad-request")
        indexes = Indexes(raised.offset, raised.floor, restore_index=raised.floor)
        try:
            self._finish(_Switching(log_index, indexes, progress, cluster_identity(self._store)))
        except BadDump as error:
            return Refused(str(error), "bad-request")
        return None

    def _finish(self, switching: _Switching) -> None:
        progress = switching.progress
        if not self.is_prepared(progress.digest):
            self._prepare(self._store, progress)
        assert self._prepared is not None
        (_, staged), self._prepared = self._prepared, None
        before = Batch()
        before.delete_range(STATE, _RESTORE_ROWS)
        before.delete_range(_RESTORE_ROWS_STOP, STATE_STOP)
        before.put(_SWITCHING, _encode(switching))
        self._store.replace(before, staged)
        after = Batch()
        after.delete_range(_RESTORE_ROWS, _RESTORE_ROWS_STOP)
        after.put(APPLIED, encode_u64(switching.log_index))
        after.put(INDEXES_KEY, _encode(switching.indexes))
        loss = DataLoss(cause="restore", index=switching.indexes.floor, is_incomplete=True)
        after.put(LOSS_KEY, _encode(loss))
        identity = restored_identity(switching.identity, cluster_identity(self._store))
        if identity != ClusterIdentity():
            after.put(IDENTITY_KEY, _encode(identity))
        self._store.write(after)


def _chunks(reader: Reader, count: int) -> Iterator[bytes]:
    for number in range(count):
        chunk = reader.get(_CHUNKS + encode_u64(number))
        if chunk is None:
            raise StorageError(f"piece {number} of a restore is missing")
        yield chunk
