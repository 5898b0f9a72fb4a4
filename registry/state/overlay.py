"""An overlay keeps changes in memory on top of the store, until a batch of commands is complete.

The commands of a batch must see each other's changes, and all changes must reach the store in one
write. So reads look at the changes first and then at the store, and `batch` returns all changes at
the end. An undo log makes it possible to revert one command without affecting earlier ones.

Most batches read and write single keys. A write therefore costs two dictionary and list operations,
and the changed keys are only sorted for a scan.

A range of any size is deleted in one step. The overlay stores the bounds of deleted ranges. They
hide keys of the store but not changes, so `delete_range` first deletes the changes in the range.
"""

import bisect
import heapq
from collections.abc import Iterator
from itertools import islice

import msgspec

from registry.storage.store import Batch, Reader

#: Up to this number, new keys are inserted into the sorted list one by one (a memmove each). More
#: keys are appended and sorted together, which is one pass over an almost sorted list.
_INSERT_MAX = 16


class Overlay:
    """A writable layer over a store.

    Reads see the pending changes first, then the store `below`. Writes never reach the store:
    `batch` returns them.
    """

    __slots__ = ("_below", "_changes", "_keys", "_ranges", "_undo_log", "_unsorted")

    def __init__(self, below: Reader) -> None:
        self._below = below
        self._changes: dict[bytes, bytes | None] = {}  # None = deleted
        # The changed keys are `_keys` (sorted) plus `_unsorted` (in order of their first change).
        self._keys: list[bytes] = []
        self._unsorted: list[bytes] = []
        # Deleted ranges of the store, `start <= key < stop`. They may overlap.
        self._ranges: list[tuple[bytes, bytes]] = []
        # The undo log, oldest first: (key, whether it was in `_changes`, its value there). A
        # deleted range is logged as (start, None, stop).
        self._undo_log: list[tuple[bytes, bool | None, bytes | None]] = []

    def move_onto(self, below: Reader) -> None:
        """Read from another store from now on. It must have the same content."""
        self._below = below

    def get(self, key: bytes) -> bytes | None:
        if key in self._changes:
            return self._changes[key]
        return self._get_below(key) if self._ranges else self._below.get(key)

    def _get_below(self, key: bytes) -> bytes | None:
        if any(start <= key < stop for start, stop in self._ranges):
            return None
        return self._below.get(key)

    def delete(self, key: bytes) -> None:
        self.put(key, None)

    def delete_range(self, start: bytes, stop: bytes) -> None:
        """Delete every key with `start <= key < stop`.

        The time does not depend on the number of keys in the store.
        """
        if start >= stop:
            return
        for key in self._changed_between(start, stop):
            self.put(key, None)
        self._undo_log.append((start, None, stop))
        self._ranges.append((start, stop))

    def put(self, key: bytes, value: bytes | None) -> None:
        """Change a key. None deletes it."""
        changes = self._changes
        if key in changes:
            self._undo_log.append((key, True, changes[key]))
        else:
            self._undo_log.append((key, False, None))
            self._unsorted.append(key)
        changes[key] = value

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `Reader.scan`. The iterator does not see changes made while it is in use."""
        changed = self._changed_between(start, stop)
        if not changed and not self._ranges:
            return self._below.scan(start, stop, reverse=reverse, limit=limit)
        changes = {key: self._changes[key] for key in changed}
        return islice(
            _merged(self._below, _gaps(start, stop, self._ranges), changes, reverse), limit
        )

    def _changed_between(self, start: bytes, stop: bytes | None) -> list[bytes]:
        keys = self._sorted_keys()
        low = bisect.bisect_left(keys, start)
        high = len(keys) if stop is None else bisect.bisect_left(keys, stop, low)
        return keys[low:high]

    def _sorted_keys(self) -> list[bytes]:
        new = self._unsorted
        if len(new) <= _INSERT_MAX:
            for key in new:
                bisect.insort(self._keys, key)
        else:
            self._keys += new
            self._keys.sort()
        new.clear()
        return self._keys

    def rollback(self) -> None:
        """Undo every change since `clear_undo_log`."""
        undo_log = self._undo_log
        changes = self._changes
        while undo_log:
            key, was_changed, value = undo_log.pop()
            if was_changed is None:
                self._ranges.pop()
            elif was_changed:
                changes[key] = value
            else:
                del changes[key]
                self._remove_key(key)

    def _remove_key(self, key: bytes) -> None:
        # Changes are undone in reverse order, so if the key is in `_unsorted`, it is last there.
        if self._unsorted and self._unsorted[-1] == key:
            self._unsorted.pop()
            return
        at = bisect.bisect_left(self._keys, key)
        if at < len(self._keys) and self._keys[at] == key:
            del self._keys[at]
        else:
            self._unsorted.remove(key)

    def changed_keys(self, prefixes: tuple[bytes, ...]) -> Iterator[tuple[bytes, bytes | None]]:
        """The keys that were changed since `clear_undo_log`, with their old values.

        Only keys with one of the prefixes are included. They come in the order of their first
        change. The old value is None if the key did not exist. Keys that were deleted only as part
        of a range are missing.
        """
        seen = set()
        for key, was_changed, value in self._undo_log:
            if was_changed is not None and key.startswith(prefixes) and key not in seen:
                seen.add(key)
                yield key, value if was_changed else self._get_below(key)

    def deleted_ranges(self) -> list[DeletedRange]:
        """The ranges that were deleted since `clear_undo_log`, in order."""
        marks = sum(was_changed is None for _, was_changed, _ in self._undo_log)
        if not marks:
            return []
        first = {key: (was, value) for key, was, value in reversed(self._undo_log)}
        before = {key: value for key, (was_changed, value) in first.items() if was_changed}
        # Exclude the keys that the command wrote again after deleting the range.
        before |= {key: None for key, _, _ in self._undo_log if self._changes.get(key) is not None}
        deleted: list[DeletedRange] = []
        for at in range(len(self._ranges) - marks, len(self._ranges)):
            deleted.append(DeletedRange(*self._ranges[at], self._ranges[:at], before))
            before = {key: before[key] for key in before if not deleted[-1].holds(key)}
        return deleted

    def clear_undo_log(self) -> None:
        """Make all changes so far final: `rollback` can no longer undo them. Frees memory."""
        self._undo_log.clear()

    def batch(self) -> Batch:
        """All changes as a store batch: the deleted ranges, then one operation per key in the order
        of their first change."""
        batch = Batch()
        for start, stop in self._ranges:
            batch.delete_range(start, stop)
        batch.operations += [
            (Batch.DELETE, key, b"") if value is None else (Batch.PUT, key, value)
            for key, value in self._changes.items()
        ]
        return batch


class DeletedRange(msgspec.Struct, frozen=True):
    """A deleted range. `pairs` returns its old content.

    The old content is what the store had before this batch, plus the changes by earlier commands of
    the batch (`before`).
    """

    start: bytes
    stop: bytes
    earlier: list[tuple[bytes, bytes]]  # the ranges that the batch had deleted before
    before: dict[bytes, bytes | None]

    def holds(self, key: bytes) -> bool:
        return self.start <= key < self.stop

    def pairs(self, store: Reader) -> Iterator[tuple[bytes, bytes]]:
        """The keys and values that the range had when it was deleted, in order.

        `store` must be in the state from before the batch was written.
        """
        changes = {key: self.before[key] for key in sorted(self.before) if self.holds(key)}
        return _merged(store, _gaps(self.start, self.stop, self.earlier), changes, reverse=False)


def _gaps(
    start: bytes, stop: bytes | None, ranges: list[tuple[bytes, bytes]]
) -> list[tuple[bytes, bytes | None]]:
    """The parts of `start <= key < stop` that are outside the ranges, in order."""
    gaps: list[tuple[bytes, bytes | None]] = []
    for low, high in sorted(ranges):
        if stop is not None and low >= stop:
            break
        if low > start:
            gaps.append((start, low))
        start = max(start, high)
    if stop is None or start < stop:
        gaps.append((start, stop))
    return gaps


def _merged(
    store: Reader,
    gaps: list[tuple[bytes, bytes | None]],
    changes: dict[bytes, bytes | None],
    reverse: bool,
) -> Iterator[tuple[bytes, bytes]]:
    """Merge the store's pairs inside `gaps` with `changes`. Both arguments must be sorted."""
    step = -1 if reverse else 1
    stored = (pair for gap in gaps[::step] for pair in store.scan(*gap, reverse=reverse))
    kept = (pair for pair in stored if pair[0] not in changes)
    written = [(key, value) for key, value in changes.items() if value is not None]
    return iter(heapq.merge(kept, written[::step], reverse=reverse))
