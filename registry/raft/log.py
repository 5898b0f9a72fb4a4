"""The core's view of the log: the stored entries, followed by a tail in memory.

              base      durable       handed out        last
    ───────────┼───────────┼───────────────┼──────────────┤
     snapshot  │  reader   │     tail: in memory here     │
               │           │  being synced │  not yet in  │
               │           │               │  any Ready   │

A new entry is appended to the tail, then written (`take_unsaved`), and becomes durable when the
driver says so (`mark_durable`). The tail keeps it until it has also been handed out to be applied,
so that a steady server never reads entries back from the store.
"""

from collections.abc import Sequence
from typing import Protocol

from registry.errors import LocalProtocolError
from registry.raft.invariants import InvariantViolated
from registry.raft.messages import Entry, LogPosition, SnapshotMeta

#: Added to each entry's size in limits, so that empty entries count too.
ENTRY_OVERHEAD_BYTES = 32


class LogReader(Protocol):
    """The stored log: every entry that was written, whether durable or not."""

    def first_index(self) -> int:
        """Index of the first entry: the snapshot's index + 1."""
        ...

    def last_index(self) -> int:
        """Index of the last entry, or of the snapshot if there is none."""
        ...

    def term(self, index: int) -> int | None:
        """Term of the entry at `index`, or of the snapshot; None if the log does not have it."""
        ...

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries `low <= index < high`, cut at `max_bytes` of data, but at least one."""
        ...

    def snapshot_meta(self) -> SnapshotMeta | None:
        """The snapshot that the log continues from; None if it begins at 1."""
        ...


class RaftLog:
    """One server's log, with its commit and apply positions.

    Invariants: applied_index <= handed_out <= commit_index <= last_index; durable_index <=
    last_index; terms never decrease along the log.
    """

    __slots__ = (
        "_first_unsaved",
        "_reader",
        "_restored",
        "_snapshot_unsaved",
        "_tail",
        "_tail_first",
        "applied_index",
        "commit_index",
        "durable_index",
        "handed_out",
        "last_index",
        "last_term",
    )

    def __init__(self, reader: LogReader, applied_index: int) -> None:
        """Open the log; all entries in `reader` count as durable. Raises `InvariantViolated` if
        `applied_index` lies outside the log."""
        self._reader = reader
        self.last_index = reader.last_index()
        self.last_term = reader.term(self.last_index) or 0
        if not reader.first_index() - 1 <= applied_index <= self.last_index:
            raise InvariantViolated(
                "the applied state does not belong to the log",
                applied=applied_index,
                first=reader.first_index(),
                last=self.last_index,
            )
        self.durable_index = self.last_index
        self.commit_index = applied_index
        self.handed_out = applied_index  # last entry handed out to be applied
        self.applied_index = applied_index
        self._tail: list[Entry] = []
        self._tail_first = self.last_index + 1  # entries from here on are only in the tail
        self._first_unsaved = self.last_index + 1
        #: A received snapshot that replaces the log. Set until its installation is durable.
        self._restored: SnapshotMeta | None = None
        self._snapshot_unsaved = False

    # -- reading -----------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        return self._restored.index + 1 if self._restored else self._reader.first_index()

    @property
    def snapshot_meta(self) -> SnapshotMeta | None:
        return self._restored or self._reader.snapshot_meta()

    def term(self, index: int) -> int | None:
        """Term at `index`; None if that entry is compacted or does not exist yet."""
        if index == self.last_index:
            return self.last_term
        if index >= self._tail_first:
            position = index - self._tail_first
            return self._tail[position].term if position < len(self._tail) else None
        if self._restored is not None:
            return self._restored.term if index == self._restored.index else None
        return self._reader.term(index)

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Entries `low <= index < high`, in order: at least one, perhaps fewer than asked for."""
        if low < self._tail_first:
            return self._reader.entries(low, min(high, self._tail_first), max_bytes)
        found = self._tail[low - self._tail_first : high - self._tail_first]
        size = 0
        for position, entry in enumerate(found):
            size += len(entry.data) + ENTRY_OVERHEAD_BYTES
            if size > max_bytes and position:
                return found[:position]
        return found

    @property
    def position(self) -> LogPosition:
        """Term and index of the last entry. A greater position means a newer log (thesis 3.6.1)."""
        return LogPosition(self.last_term, self.last_index)

    def last_index_with_term_up_to(self, term: int, index: int) -> int:
        """The greatest index <= `index` whose entry has a term <= `term`.

        If there is no such entry, returns the snapshot's index, or 0.

        Terms never decrease along the log, so a binary search finds it: twenty reads for a million
        diverging entries (R-26).
        """
        low, high = self.first_index - 1, min(index, self.last_index)
        while low < high:
            middle = (low + high + 1) // 2
            if (self.term(middle) or 0) <= term:
                low = middle
            else:
                high = middle - 1
        return min(low, index)

    # -- appending ---------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Append `entries`. Raises `InvariantViolated` if they do not continue the log (I-3)."""
        first = entries[0]
        if first.index != self.last_index + 1 or first.term < self.last_term:
            raise InvariantViolated(
                "the log would get a gap or a falling term",
                index=first.index,
                term=first.term,
                last=self.position,
            )
        self._tail.extend(entries)
        self.last_index = entries[-1].index
        self.last_term = entries[-1].term

    def first_conflict(self, entries: Sequence[Entry]) -> int:
        """Position in `entries` of the first one that this log lacks or has with another term;
        `len(entries)` if there is none (R-23)."""
        if entries and entries[0].index == self.last_index + 1:
            return 0
        base = self.first_index - 1
        for position, entry in enumerate(entries):
            if entry.index > base and self.term(entry.index) != entry.term:
                return position
        return len(entries)

    def truncate(self, index: int) -> None:
        """Drop entries from `index` on. Raises `InvariantViolated` if any is committed (R-6)."""
        if index <= self.commit_index:
            raise InvariantViolated(
                "a committed entry would be overwritten", index=index, commit=self.commit_index
            )
        assert index <= self.last_index, "only existing entries are dropped"
        self.last_term = self.term(index - 1) or 0
        self.last_index = index - 1
        if index >= self._tail_first:
            del self._tail[index - self._tail_first :]
        else:
            self._tail.clear()
            self._tail_first = index
        self._first_unsaved = min(self._first_unsaved, index)
        self.durable_index = min(self.durable_index, index - 1)

    def commit_to(self, index: int) -> bool:
        """Raise the commit index. Returns False if it was that high already (R-32)."""
        if index <= self.commit_index:
            return False
        if index > self.last_index:
            raise InvariantViolated(
                "entries are committed that this log does not hold; was the disk wiped?",
                commit=index,
                last=self.last_index,
            )
        self.commit_index = index
        return True

    def restore(self, meta: SnapshotMeta) -> None:
        """Replace the whole log with a snapshot (R-52)."""
        assert meta.index > self.commit_index, "a snapshot never undoes a commit (I-6)"
        self._restored = meta
        self._snapshot_unsaved = True
        self._tail.clear()
        self._tail_first = self._first_unsaved = meta.index + 1
        self.last_index, self.last_term = meta.index, meta.term
        # The snapshot discards our uncommitted entries, so they no longer count as durable. Its own
        # index becomes durable once it is installed.
        self.durable_index = min(self.durable_index, self.commit_index)
        self.commit_index = meta.index
        self.handed_out = meta.index

    # -- output ------------------------------------------------------------------------------

    @property
    def has_unsaved(self) -> bool:
        return self._first_unsaved <= self.last_index or self._snapshot_unsaved

    def take_unsaved(self) -> tuple[tuple[Entry, ...], SnapshotMeta | None]:
        """The entries to write since the last call, and the snapshot to write before them."""
        entries = tuple(self._tail[self._first_unsaved - self._tail_first :])
        assert self._first_unsaved >= self._tail_first, "unsaved entries stay in memory"
        snapshot = self._restored if self._snapshot_unsaved else None
        self._first_unsaved = self.last_index + 1
        self._snapshot_unsaved = False
        return entries, snapshot

    def mark_durable(self, index: int) -> None:
        """Record that the entries up to `index` are durable.

        If entries were overwritten during the sync, the caller must lower `index` to exclude them.
        """
        if index <= self.durable_index:
            return
        assert index <= self.last_index, "a dropped entry never counts as durable (I-7)"
        self.durable_index = index
        if self._restored is not None and index >= self._restored.index:
            # The driver has installed the snapshot: the stored log and the state now begin there.
            self.applied_index = max(self.applied_index, self._restored.index)
            self._restored = None
        self._trim()

    def take_committed(self, limit: int, max_bytes: int) -> tuple[Entry, ...]:
        """The next committed entries, up to `limit`. Each entry is returned once (R-33)."""
        high = min(self.commit_index, limit)
        if self.handed_out >= high:
            return ()
        found = tuple(self.entries(self.handed_out + 1, high + 1, max_bytes))
        assert found[0].index == self.handed_out + 1, "entries are applied without a gap (I-5)"
        assert found[-1].index <= self.commit_index, "only committed entries are applied (I-5)"
        self.handed_out = found[-1].index
        self._trim()
        return found

    def mark_applied(self, index: int) -> None:
        """Record that the state machine has applied the entries up to `index`."""
        if index > self.handed_out:
            raise LocalProtocolError(
                f"index {index} cannot be applied: only {self.handed_out} was handed out"
            )
        # A snapshot may have raised `applied_index` beyond this meanwhile.
        self.applied_index = max(self.applied_index, index)

    def _trim(self) -> None:
        """Drop entries from the tail that are durable and already handed out."""
        keep_from = min(self.durable_index, self.handed_out) + 1
        if keep_from > self._tail_first:
            del self._tail[: keep_from - self._tail_first]
            self._tail_first = keep_from
