"""The change journal keeps every change of the state until all change sinks have received it.

A change sink of a plugin must receive every change, also after a restart or a change of leader. The
Raft log does not help: it holds commands, not their effects, and it is truncated. So a node with
sinks keeps a journal next to its state, and writes both in the same batch:

    a changes 00 00 row    index u64, sequence u32 -> Row
    a changes 00 00 span   -> Span           the indexes for which the rows are complete
    a changes 00 00 cursor name -> Cursor    the last change that a sink of this node received

The journal belongs to the node, not to the replicated state: snapshots and checksums do not contain
it. It has a gap if the whole state was replaced, if the state changed while the node had no sinks,
or if the journal was full. Then the span starts after the gap, and a sink with an older cursor gets
the whole state instead (`ChangeJournal.covers`).

A large tree is deleted as one range, without reading its keys. The journal rows for those keys are
written later from a snapshot, a limited number at a time (`note_deleted`). Until then `read` stops
before the missing rows. After a crash in between, the span starts after that deletion.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice
from typing import Annotated, Final

import msgspec

from registry.state.base import Transaction, WriteOrigin
from registry.state.catalog.records import CHECKS, NODES, SERVICES
from registry.state.kv import ENTRIES
from registry.state.overlay import DeletedRange
from registry.state.topics import ALL
from registry.storage.keys import AGENT, encode_parts, encode_u64
from registry.storage.store import Batch, Snapshot, Store, prefix_stop
from registry.values.fields.bounds import Bound, Unsigned

#: Prefixes of the tables whose changes are recorded.
FOLLOWED: Final = (ENTRIES, NODES.prefix, SERVICES.prefix, CHECKS.prefix)

#: The oldest rows beyond this number are dropped, so that a sink that stopped reading cannot fill
#: the disk.
ROWS_MAX: Final = 1_000_000
#: How many rows are dropped at a time. This takes 5 ms.
_ROWS_DROPPED_AT_ONCE: Final = 5_000

_PREFIX = AGENT + encode_parts("changes")
_ROWS = _PREFIX + encode_parts("row")
_ROWS_STOP = prefix_stop(_ROWS) or b""
_SPAN = _PREFIX + encode_parts("span")
_CURSORS = _PREFIX + encode_parts("cursor")


#: The sequence number that means "after all changes of this index".
LAST: Final = (1 << 32) - 1


class Cursor(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A position in the journal: all changes up to and including this one were received."""

    index: Unsigned
    sequence: Annotated[int, Bound(ge=0, le=LAST)]


class Span(msgspec.Struct, frozen=True, array_like=True):
    """The journal is complete for the indexes `after < index <= until`, and has `count` rows."""

    after: int
    until: int
    count: int


class ChangedRow(msgspec.Struct, frozen=True, array_like=True):
    """One entry of the change journal: a row of the state and its new value.

    For a deletion, `value` is None and `before` is the deleted value.
    """

    time_ms: int
    key: bytes
    value: bytes | None
    before: bytes | None = None
    origin: WriteOrigin | None = None


RowPosition = tuple[Cursor, ChangedRow]

#: How many rows of a deleted tree are written at a time. This takes 5 ms.
_TREE_ROWS_PER_WRITE: Final = 1000

#: Within one index, each deleted key tree gets this many sequence numbers for its keys. That is
#: more than the journal can hold (`ROWS_MAX`).
_SEQUENCES_PER_TREE: Final = 1 << 24


@dataclass(slots=True)
class _DeletedTree:
    """A deleted tree whose keys are not all in the journal yet."""

    next: Cursor
    time_ms: int
    origin: WriteOrigin | None
    range: DeletedRange
    snapshot: Snapshot | None = None  # taken just before the deletion was written
    pairs: Iterator[tuple[bytes, bytes]] = field(default_factory=lambda: iter(()))


_encode = msgspec.msgpack.Encoder().encode
_decode_row = msgspec.msgpack.Decoder(ChangedRow).decode
_decode_span = msgspec.msgpack.Decoder(Span).decode
_decode_cursor = msgspec.msgpack.Decoder(Cursor).decode


class ChangeJournal:
    """The change journal of one node. Only the thread that writes the store may use it.

    `StateMachine` calls `note` after each command and `add_to_batch` for each batch.
    """

    def __init__(self, store: Store, applied_index: int) -> None:
        self._store = store
        self._rows: list[tuple[bytes, ChangedRow]] = []
        self._new_trees: list[_DeletedTree] = []
        self._trees: deque[_DeletedTree] = deque()
        self._waiting: set[asyncio.Event] = set()
        raw = store.get(_SPAN)
        span = _decode_span(raw) if raw is not None else None
        if span is None or span.until != applied_index:
            # The state has changed while no journal was kept, so start a new journal.
            span = self._restart(applied_index)
        self.span = span

    def note(self, index: int, tx: Transaction, origin: WriteOrigin | None) -> None:
        """Record the changes of the command that `tx` has just run."""
        if ALL in tx.touched:
            return  # everything has changed, so `add_to_batch` will restart the journal
        ranges = [each for each in tx.deleted_ranges() if each.start.startswith(FOLLOWED)]
        changed = tx.changed_keys(FOLLOWED)
        sequence = 0
        # If the command deleted a range, sort the keys. Their order would otherwise depend on how
        # the commands were batched.
        for key, before in sorted(changed) if ranges else changed:
            value = tx.get(key)
            if value is None and (before is None or any(each.holds(key) for each in ranges)):
                continue  # created and deleted by the same command, or part of a deleted range
            row = ChangedRow(tx.now_ms, key, value, before if value is None else None, origin)
            self._rows.append((_row_key(Cursor(index, sequence)), row))
            sequence += 1
        for number, deleted in enumerate(ranges, 1):
            first = Cursor(index, number * _SEQUENCES_PER_TREE)
            self._new_trees.append(_DeletedTree(first, tx.now_ms, origin, deleted))

    def add_to_batch(self, batch: Batch, tx: Transaction, applied_index: int) -> None:
        """Add the recorded changes to the batch that also writes the state."""
        if ALL in tx.touched:
            self._rows.clear()
            self._drop_trees()
            batch.delete_range(_ROWS, _ROWS_STOP)
            self.span = Span(applied_index, applied_index, 0)
        for tree in self._new_trees:
            tree.snapshot = self._store.snapshot()  # before the batch is written
            tree.pairs = tree.range.pairs(tree.snapshot)
        self._trees += self._new_trees
        self._new_trees.clear()
        for key, row in self._rows:
            batch.put(key, _encode(row))
        count = self.span.count + len(self._rows)
        self._rows.clear()
        self._put_span(batch, Span(self.span.after, applied_index, count))

    def _put_span(self, batch: Batch, span: Span) -> None:
        """Update the range of indexes that the journal covers, in memory and in `batch`.

        While a deleted tree is only partly recorded, the range on disk starts after that deletion,
        because a restarted server could not record the tree's remaining keys.
        """
        self.span = span
        if self._trees:
            after = max(span.after, self._trees[-1].next.index)
            span = Span(after, span.until, span.count)
        batch.put(_SPAN, _encode(span))

    def note_deleted(self) -> bool:
        """Add some more keys of deleted trees to the journal. Returns whether any are left."""
        if not self._trees:
            return False
        tree = self._trees[0]
        batch = Batch()
        for key, value in islice(tree.pairs, _TREE_ROWS_PER_WRITE):
            row = ChangedRow(tree.time_ms, key, None, value, tree.origin)
            batch.put(_row_key(tree.next), _encode(row))
            tree.next = Cursor(tree.next.index, tree.next.sequence + 1)
        count = len(batch)
        if count < _TREE_ROWS_PER_WRITE:
            self._trees.popleft()
            assert tree.snapshot is not None, "made in `add_to_batch`"
            tree.snapshot.close()
        span = self.span
        self._put_span(batch, Span(span.after, span.until, span.count + count))
        self._store.write(batch)
        self.batch_written()
        return bool(self._trees)

    def _drop_trees(self) -> None:
        for tree in self._trees:
            if tree.snapshot is not None:
                tree.snapshot.close()
        self._trees.clear()
        self._new_trees.clear()

    def batch_written(self) -> None:
        """Called after the store has written the batch. Wakes waiting readers."""
        if self.span.count > ROWS_MAX:
            self._drop_oldest()
        for event in self._waiting:
            event.set()

    def state_replaced(self, applied_index: int) -> None:
        """Restart the journal after the state was replaced. Sinks then read the whole state."""
        self._drop_trees()
        self.span = self._restart(applied_index)
        self.batch_written()

    def read(self, after: Cursor, limit: int) -> list[RowPosition]:
        """The next changes after a cursor, at most `limit`. Use `covers` to detect a gap."""
        start = _row_key(after) + b"\x00"
        stop = _row_key(self._trees[0].next) if self._trees else _ROWS_STOP
        if start >= stop:
            return []
        cut = len(_ROWS)
        return [
            (_cursor_of(key[cut:]), _decode_row(raw))
            for key, raw in self._store.scan(start, stop, limit=limit)
        ]

    @contextmanager
    def waiting(self) -> Iterator[asyncio.Event]:
        """An event that is set whenever the journal grows or restarts. The caller clears it."""
        event = asyncio.Event()
        self._waiting.add(event)
        try:
            yield event
        finally:
            self._waiting.discard(event)

    def trim(self, delivered: Cursor) -> None:
        """Delete the changes up to `delivered`, which all sinks have received."""
        batch = Batch()
        stop = _row_key(delivered) + b"\x00"
        count = self._count_before(stop)
        if not count:
            return
        batch.delete_range(_ROWS, stop)
        # If some changes of the last index are undelivered, the journal must still cover it.
        after = max(
            self.span.after, delivered.index if delivered.sequence == LAST else delivered.index - 1
        )
        self._put_span(batch, Span(after, self.span.until, max(0, self.span.count - count)))
        self._store.write(batch)

    def _count_before(self, stop: bytes) -> int:
        """Count the journal's rows before `stop`.

        If fewer rows follow `stop`, it is faster to count those and subtract them from the total.
        """
        before = self._store.scan(_ROWS, stop)
        others = self._store.scan(stop, _ROWS_STOP)
        count = 0
        while next(before, None) is not None:
            if next(others, None) is None:
                return self.span.count - count
            count += 1
        return count

    # Cursors of the sinks that belong to this node alone

    def cursor(self, name: str) -> Cursor | None:
        raw = self._store.get(_CURSORS + name.encode())
        return None if raw is None else _decode_cursor(raw)

    def set_cursor(self, name: str, cursor: Cursor) -> None:
        batch = Batch()
        batch.put(_CURSORS + name.encode(), _encode(cursor))
        self._store.write(batch)

    def covers(self, cursor: Cursor | None) -> bool:
        """Whether `read` returns all changes after `cursor`.

        A cursor beyond the span belongs to another cluster, whose backup an operator restored here.
        """
        if cursor is None or cursor.index > self.span.until:
            return False
        return cursor >= Cursor(self.span.after, LAST)

    def _drop_oldest(self) -> None:
        places = [
            key for key, _ in self._store.scan(_ROWS, _ROWS_STOP, limit=_ROWS_DROPPED_AT_ONCE)
        ]
        last = _cursor_of(places[-1][len(_ROWS) :])
        # Also drop the remaining rows of the last index, so that no index is half covered.
        self.trim(Cursor(last.index, LAST))

    def _restart(self, applied_index: int) -> Span:
        span = Span(applied_index, applied_index, 0)
        batch = Batch()
        batch.delete_range(_ROWS, _ROWS_STOP)
        batch.put(_SPAN, _encode(span))
        self._store.write(batch)
        return span


def _row_key(cursor: Cursor) -> bytes:
    return _ROWS + encode_u64(cursor.index) + cursor.sequence.to_bytes(4, "big")


def _cursor_of(raw: bytes) -> Cursor:
    return Cursor(int.from_bytes(raw[:8], "big"), int.from_bytes(raw[8:12], "big"))
