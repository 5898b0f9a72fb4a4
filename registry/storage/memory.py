"""The in-memory engine: sorted pages of keys, which snapshots share until a page changes.

With one sorted list of all keys, every insertion would move half of them, so a bulk load would take
quadratic time. Instead, keys are in pages of limited size, and a list of the pages' first keys
finds the page:

    firsts   [b""        , b"k"       , b"t"  ]
    pages    [ a b c f h ,  k l m n q ,  t u v ]

An operation costs two binary searches and a move inside one page. A snapshot copies the two short
lists and shares the pages. Each page records the epoch in which it was created, and every snapshot
starts a new epoch: a page of an earlier epoch is copied before it is changed. So a snapshot costs
one pointer per page, and later writes copy only the pages that they change.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import override
from weakref import WeakSet

from registry.errors import StorageError
from registry.storage.store import Batch, Snapshot, Staged

# Keys per page before it is split. At this size, shifting the keys of a page costs no more than the
# binary searches, and a million keys need only a few thousand pages.
_PAGE_KEYS_MAX = 512

# The epoch of staged pages. No store has this epoch, so they are copied before their first change.
_STAGED_EPOCH = -1


@dataclass(slots=True)
class _Page:
    """A sorted run of keys with their values. `epoch` is the epoch in which it was created."""

    epoch: int
    keys: list[bytes] = field(default_factory=list)
    values: list[bytes] = field(default_factory=list)


@dataclass(slots=True)
class _Pages:
    """All pages of one view, in key order.

    Invariant: `firsts[0] == b""` and `firsts[i] <= every key of pages[i] < firsts[i + 1]`; only the
    first page may be empty.
    """

    firsts: list[bytes]
    pages: list[_Page]
    epoch: int = 0

    def get(self, key: bytes) -> bytes | None:
        page = self.pages[bisect_right(self.firsts, key) - 1]
        at = bisect_left(page.keys, key)
        if at < len(page.keys) and page.keys[at] == key:
            return page.values[at]
        return None

    def scan(
        self, start: bytes, stop: bytes | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        low = bisect_right(self.firsts, start) - 1
        high = len(self.pages) if stop is None else bisect_left(self.firsts, stop)
        numbers = range(low, high)
        for number in reversed(numbers) if reverse else numbers:
            page = self.pages[number]
            begin = bisect_left(page.keys, start) if number == low else 0
            end = len(page.keys) if stop is None else bisect_left(page.keys, stop)
            pairs = zip(page.keys[begin:end], page.values[begin:end], strict=True)
            yield from reversed(list(pairs)) if reverse else pairs

    def insert(self, pages: list[_Page]) -> None:
        """Insert pages into a range in which the store has no keys."""
        number = bisect_right(self.firsts, pages[0].keys[0]) - 1
        page = self._writable(number)
        at = bisect_left(page.keys, pages[0].keys[0])
        if at < len(page.keys):
            pages = [*pages, _Page(self.epoch, page.keys[at:], page.values[at:])]
            del page.keys[at:], page.values[at:]
        # Replace the old page if it is now empty, unless it is the first page, which may be empty.
        begin = number if number and not page.keys else number + 1
        self.firsts[begin : number + 1] = [each.keys[0] for each in pages]
        self.pages[begin : number + 1] = pages
        if (behind := begin + len(pages)) < len(self.pages):
            # Reset the next page's lower bound, which may lie within the inserted range.
            self.firsts[behind] = self.pages[behind].keys[0]

    def put(self, key: bytes, value: bytes) -> None:
        number = bisect_right(self.firsts, key) - 1
        page = self._writable(number)
        at = bisect_left(page.keys, key)
        if at < len(page.keys) and page.keys[at] == key:
            page.values[at] = value
            return
        page.keys.insert(at, key)
        page.values.insert(at, value)
        if len(page.keys) > _PAGE_KEYS_MAX:
            self._split(number, at)

    def _split(self, number: int, at: int) -> None:
        page = self.pages[number]
        # When appending at the end, split off only the new key, so that a bulk load fills its
        # pages.
        ascending = number == len(self.pages) - 1 and at == len(page.keys) - 1
        cut = at if ascending else len(page.keys) // 2
        upper = _Page(self.epoch, page.keys[cut:], page.values[cut:])
        del page.keys[cut:], page.values[cut:]
        self.firsts.insert(number + 1, upper.keys[0])
        self.pages.insert(number + 1, upper)

    def delete(self, key: bytes) -> None:
        number = bisect_right(self.firsts, key) - 1
        keys = self.pages[number].keys
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            self._cut(number, at, at + 1)

    def delete_range(self, start: bytes, stop: bytes) -> None:
        if start >= stop:
            return
        low = bisect_right(self.firsts, start) - 1
        high = bisect_left(self.firsts, stop) - 1  # the last page that overlaps the range
        if high > low:
            self._cut(high, 0, bisect_left(self.pages[high].keys, stop))
            del self.firsts[low + 1 : high], self.pages[low + 1 : high]
        keys = self.pages[low].keys
        self._cut(low, bisect_left(keys, start), bisect_left(keys, stop))

    def _cut(self, number: int, begin: int, end: int) -> None:
        """Remove the keys at `begin <= position < end`. Removes the page if it becomes empty."""
        if begin == end:
            return
        if number and end - begin == len(self.pages[number].keys):
            del self.firsts[number], self.pages[number]
            return
        page = self._writable(number)
        del page.keys[begin:end], page.values[begin:end]

    def _writable(self, number: int) -> _Page:
        """The page, copied first if a snapshot may share it."""
        page = self.pages[number]
        if page.epoch != self.epoch:
            page = self.pages[number] = _Page(self.epoch, page.keys[:], page.values[:])
        return page


class _View:
    """The read methods that the store and its snapshots share. They raise once it is closed."""

    __slots__ = ("__weakref__", "_view")

    def __init__(self, view: _Pages) -> None:
        self._view: _Pages | None = view

    def _open(self) -> _Pages:
        if self._view is None:
            raise StorageError("the in-memory store or snapshot is closed")
        return self._view

    def get(self, key: bytes) -> bytes | None:
        return self._open().get(key)

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        pairs = self._open().scan(start, stop, reverse)
        return pairs if limit is None else islice(pairs, limit)

    def close(self) -> None:
        self._view = None


class _StagedPages:
    """The pages that `stage` has built, until `replace` inserts them into the store."""

    def __init__(self) -> None:
        self.pages: list[_Page] = []

    def discard(self) -> None:
        self.pages = []


class MemoryStore(_View):
    """A store that loses everything when it is closed; `sync` has no effect.

    To make it durable, override `write` and `sync`. Your `write` sees every change. A restored
    snapshot is one large batch, during which the agent answers nothing.
    """

    __slots__ = ("_snapshots",)

    def __init__(self) -> None:
        self._snapshots: WeakSet[_View] = WeakSet()
        super().__init__(_Pages([b""], [_Page(0)]))

    def write(self, batch: Batch) -> None:
        view = self._open()
        for kind, key, value in batch.operations:
            if kind == Batch.PUT:
                view.put(key, value)
            elif kind == Batch.DELETE:
                view.delete(key)
            else:
                view.delete_range(key, value)

    def sync(self) -> None:
        self._open()

    def stage(self, pairs: Iterable[tuple[bytes, bytes]]) -> Staged:
        staged = _StagedPages()
        last = None
        for key, value in pairs:
            if last is not None and key <= last:
                raise StorageError("the keys to be staged are not in order")
            last = key
            if not staged.pages or len(staged.pages[-1].keys) == _PAGE_KEYS_MAX:
                staged.pages.append(_Page(_STAGED_EPOCH))
            staged.pages[-1].keys.append(key)
            staged.pages[-1].values.append(value)
        return staged

    def pairs_of(self, staged: Staged) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs that `stage` has collected, in order."""
        assert isinstance(staged, _StagedPages)
        for page in staged.pages:
            yield from zip(page.keys, page.values, strict=True)

    def replace(self, before: Batch, staged: Staged) -> None:
        assert isinstance(staged, _StagedPages)
        if type(self).write is MemoryStore.write:
            self.write(before)
            self._insert(staged)
        else:  # the subclass saves what its `write` gets, so nothing may bypass it
            batch = Batch()
            batch.extend(before)
            for key, value in self.pairs_of(staged):
                batch.put(key, value)
            self.write(batch)
        staged.discard()

    def _insert(self, staged: _StagedPages) -> None:
        if not staged.pages:
            return
        view = self._open()
        start = staged.pages[0].keys[0]
        stop = staged.pages[-1].keys[-1] + b"\x00"
        # Save the few keys in this range that `before` did not delete, to put them back below.
        left = list(self.scan(start, stop))
        view.delete_range(start, stop)
        view.insert(staged.pages)
        for key, value in left:
            if self.get(key) is None:
                view.put(key, value)

    def snapshot(self) -> Snapshot:
        view = self._open()
        view.epoch += 1
        snapshot = _View(_Pages(view.firsts[:], view.pages[:]))
        self._snapshots.add(snapshot)
        return snapshot

    @override
    def close(self) -> None:
        for snapshot in list(self._snapshots):
            snapshot.close()
        super().close()
