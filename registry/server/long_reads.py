"""Reads that may take longer than one iteration of the event loop allows.

The duration of a read is not known in advance. So each read starts on the event loop, with a reader
that stops it after `FIRST_SLICE_S`. Nearly all reads finish within that time. A longer read moves
to the background, where it reads a snapshot of the same moment.

A read that yields rows keeps them, and continues with the next row (`ResumableRead`). A plain
function cannot be suspended, so it starts again and loses one slice. The same happens to a read
that yields no row near the end of its slice. A list that is too large to keep as objects is
returned as pages, if the caller accepts them.
"""

import time
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec

from registry.acl.permissions import Permissions
from registry.runtime.background import in_background
from registry.state.base import Listing, Query, Rows
from registry.state.machine import StateMachine
from registry.state.pages import Pages, encode_pages
from registry.storage.store import Reader, Snapshot, range_after
from registry.storage.throttled import ThrottledReader

#: How long a read may take on the event loop. Encoding the answer takes the same time again.
FIRST_SLICE_S: Final = 0.003

#: After this share of its slice, a `ResumableRead` stops as soon as it has yielded a row.
_SUSPEND_SHARE: Final = 0.85

#: A list with more bytes or rows is not kept as objects. A shorter list can be encoded or freed in
#: one step of the event loop.
_LIST_BYTES_MAX: Final = 512 * 1024
_LIST_ROWS_MAX: Final = 4096

#: How many rows are read between two looks at the clock.
_ROWS_PER_LOOK: Final = 32

_encode = msgspec.msgpack.Encoder().encode


class TakesLong(Exception):
    """The read did not finish within `FIRST_SLICE_S`, its time limit on the event loop."""


class FirstSlice:
    """A state reader that stops a read after `FIRST_SLICE_S`. Call `begin` before each read.

    Only scans look at the clock: a read with few scans is short. The limit is for CPU time, not for
    time spent waiting for a processor. CPU time is slower to query, so it is only checked when the
    wall clock says that the slice may be over.
    """

    __slots__ = ("_ends_s", "_look_s", "_scan", "get", "is_ending")

    def __init__(self, reader: Reader) -> None:
        self.get = reader.get
        self._scan = reader.scan
        self._look_s = 0.0  # next check, on the wall clock; 0 = the read has not scanned yet
        self._ends_s = 0.0  # the read's deadline, in CPU time of this thread
        self.is_ending = False  # whether `_SUSPEND_SHARE` of the slice is used up

    def begin(self) -> None:
        self.is_ending = False
        self._look_s = 0.0

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `Reader.scan`, but raises `TakesLong` once the read has used up its time."""
        self._look_at_clock()
        pairs = self._scan(start, stop, reverse=reverse, limit=limit)
        return pairs if limit == 1 else self.through(pairs)

    def through[T](self, rows: Iterable[T]) -> Iterator[T]:
        """Yield the rows. Raises `TakesLong` once the read has used up its time."""
        rest = iter(rows)

        def runs() -> Iterator[Iterable[T]]:
            for row in rest:
                yield (row,)
                yield islice(rest, _ROWS_PER_LOOK - 1)
                self._look_at_clock()

        return chain.from_iterable(runs())  # runs no Python code for most rows

    def step(self) -> None:
        """Raise `TakesLong` if the read has used up its time. For reads that do not scan."""
        self._look_at_clock()

    def _look_at_clock(self) -> None:
        now_s = time.perf_counter()
        if not self._look_s:
            self._look_s = now_s + FIRST_SLICE_S * _SUSPEND_SHARE
            self._ends_s = time.thread_time() + FIRST_SLICE_S
        elif now_s > self._look_s:
            left_s = self._ends_s - time.thread_time()
            if left_s <= 0:
                raise TakesLong
            reserve_s = FIRST_SLICE_S * (1 - _SUSPEND_SHARE)
            self.is_ending = left_s <= reserve_s
            self._look_s = now_s + left_s - reserve_s


class _MovingReader:
    """Reads the store during a first slice, and then a snapshot of the same moment.

    A scan that was open during the move continues on the snapshot, after its last key.
    """

    __slots__ = ("_open_scans", "background", "first_slice")

    def __init__(self, store: Reader) -> None:
        self.first_slice = FirstSlice(store)
        self.background: ThrottledReader | None = None
        self._open_scans: list[Generator[tuple[bytes, bytes]]] = []

    def get(self, key: bytes) -> bytes | None:
        return (self.background or self.first_slice).get(key)

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        if self.background is not None:
            return self.background.scan(start, stop, reverse=reverse, limit=limit)
        last: tuple[bytes, bytes] | None = None

        def on_store() -> Generator[tuple[bytes, bytes]]:
            nonlocal last
            for last in self.first_slice.scan(start, stop, reverse=reverse, limit=limit):  # noqa: UP028
                yield last

        def on_snapshot() -> Iterator[Iterator[tuple[bytes, bytes]]]:
            if self.background is not None:
                rest = (start, stop) if last is None else range_after(start, stop, last[0], reverse)
                yield self.background.scan(*rest, reverse=reverse, limit=limit)

        self._open_scans.append(first := on_store())
        return islice(chain(first, chain.from_iterable(on_snapshot())), limit)

    def through[T](self, rows: Iterable[T]) -> Iterator[T]:
        rest = iter(rows)
        for row in rest if self.background else self.first_slice.through(rest):
            yield row
            if self.background is not None:
                yield from self.background.through(rest)
                return

    def leave_store(self) -> None:
        """Drop the store's iterators, which must not outlive its next write."""
        while self._open_scans:
            self._open_scans.pop().close()


#: The reader on the event loop or in the background. Loops over many rows must use its `through`.
LongReader = FirstSlice | ThrottledReader | _MovingReader


class ResumableRead[T]:
    """A read that yields rows. Its first slice runs in the constructor.

    Unless the read `is_complete` then, take a snapshot before the next `await`, and call `resume`.
    """

    __slots__ = ("_produce", "_rest", "is_complete", "reader", "rows")

    def __init__(self, store: Reader, produce: Callable[[LongReader], Iterable[T]]) -> None:
        self._produce = produce
        self._rest: Iterator[T] | None = None
        self.reader = _MovingReader(store)
        self.rows: list[T] = []
        self.is_complete = False
        first_slice = self.reader.first_slice
        try:
            self._rest = iter(produce(self.reader))
            for row in self._rest:
                self.rows.append(row)
                if first_slice.is_ending:
                    return
            self.is_complete = True
        except TakesLong:  # no row came in time, and the exception has ended the generator
            self._rest = None
            self.rows.clear()
        finally:
            self.reader.leave_store()

    def resume(self, reader: ThrottledReader) -> Iterable[T]:
        """Return all rows, including those of the first slice. Call it once, in the background."""
        if self._rest is None:
            return self._produce(reader)
        self.reader.background = reader
        return chain(reader.through(self.rows), self._rest)


async def answer_listing(
    machine: StateMachine,
    kind: type[Query],
    rows_of: Callable[[Reader], Generator[Any, None, int]],
    *,
    takes_pages: bool,
    if_long: Callable[[], None] = lambda: None,
) -> tuple[int, Any]:
    """Return the index and the rows of a listing, as of this call. A short one does not suspend.

    `if_long` runs on the event loop, before the read moves to the background.
    """
    index = 0

    def produce(reader: Reader) -> Iterator[Any]:
        nonlocal index
        index = yield from rows_of(reader)

    def finish(reader: ThrottledReader) -> tuple[int, Any]:
        rows = read.resume(reader)
        value = list_or_pages(kind, rows, reader, len(read.rows)) if takes_pages else list(rows)
        return index, value

    read = ResumableRead(machine.reader, produce)
    if read.is_complete:
        return index, read.rows
    if_long()
    return await read_on_snapshot(machine.snapshot(), finish)


def list_or_pages[T](
    kind: type[Query], rows: Iterable[T], reader: ThrottledReader, from_loop: int = 0
) -> list[T] | Pages[T]:
    """Collect the rows: as pages if they are large, else as they are. Empties a given list.

    The first `from_loop` rows were read within one slice, which has limited their size already.
    """
    rest = _drained(rows) if isinstance(rows, list) else iter(rows)
    kept = list(islice(rest, from_loop))
    size = 0
    for row in reader.through(rest):
        kept.append(row)
        size += len(_encode(row))  # any row may repeat a large node, or have a large value
        if size > _LIST_BYTES_MAX or len(kept) > _LIST_ROWS_MAX:
            pieces = encode_pages(chain(_drained(kept), rest))
            return Pages(kind, reader.throttle.through(pieces, items_per_look=1))
    return kept


async def read_on_snapshot[T](snapshot: Snapshot, read: Callable[[ThrottledReader], T]) -> T:
    """Run `read` on a snapshot in the background and return its result. Closes the snapshot."""
    try:
        return await in_background(lambda throttle: read(ThrottledReader(snapshot, throttle)))
    finally:
        snapshot.close()


async def answer_on_snapshot[T](
    query: Query[T],
    snapshot: Snapshot,
    *,
    takes_pages: bool,
    permissions: Permissions | None = None,
) -> tuple[int, T]:
    """Run `query` on a snapshot in the background and return index and value, like `Query.run`.

    If `takes_pages`, a large list is returned as `Pages`. Closes the snapshot.
    """

    def read(reader: ThrottledReader) -> tuple[int, Any]:
        if takes_pages and isinstance(query, Listing):
            rows = Rows(
                query.rows(reader) if permissions is None else query.rows_as(permissions, reader)
            )
            listed = list_or_pages(type(query), rows, reader)
            return rows.index, listed
        index, value = (
            query.run(reader) if permissions is None else query.run_as(permissions, reader)
        )
        if takes_pages and isinstance(value, list):
            return index, list_or_pages(type(query), value, reader)
        return index, value

    return await read_on_snapshot(snapshot, read)


def _drained[T](items: list[T]) -> Iterator[T]:
    """Yield the items and free each one on the way: freeing all at once would block the process."""
    items.reverse()
    while items:
        yield items.pop()
