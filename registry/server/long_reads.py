"""Reads that may take longer than one iteration of the event loop allows.

The duration of a read is not known in advance. So each read starts on the event loop, with a reader
that stops it after `FIRST_SLICE_S`. Nearly all reads finish within that time. A longer read moves
to the background, where it reads a snapshot of the same moment.

The read starts again there. A `PagedList` finds the pages that it has made, and any other query
loses one slice. A list that is too large to keep as objects is returned as pages, if the caller
accepts them.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.runtime.background import in_background
from registry.state.base import Listing, Query, Rows
from registry.state.lists.pages import Pages, encode, encode_pages
from registry.state.lists.query import PagedList
from registry.state.machine import StateMachine
from registry.state.results import pages_decoder
from registry.storage.store import Reader, Snapshot
from registry.storage.throttled import TakesLong, ThrottledReader

#: How long a read may take on the event loop. Encoding the answer takes the same time again.
FIRST_SLICE_S: Final = 0.003

#: A list with more bytes or rows is not kept as objects. A shorter list can be encoded or freed in
#: one step of the event loop.
_LIST_BYTES_MAX: Final = 512 * 1024
_LIST_ROWS_MAX: Final = 4096

#: How many rows are read between two looks at the clock.
_ROWS_PER_LOOK: Final = 32


class FirstSlice:
    """A state reader that stops a read after `FIRST_SLICE_S`. Call `begin` before each read.

    Only scans look at the clock: a read with few scans is short. The limit is for CPU time, not for
    time spent waiting for a processor. CPU time is slower to query, so it is only checked when the
    wall clock says that the slice may be over.
    """

    __slots__ = ("_ends_s", "_look_s", "_scan", "get")

    is_on_event_loop = True

    def __init__(self, reader: Reader) -> None:
        self.get = reader.get
        self._scan = reader.scan
        self._look_s = 0.0  # next check, on the wall clock; 0 = the read has not scanned yet
        self._ends_s = 0.0  # the read's deadline, in CPU time of this thread

    def begin(self) -> None:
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
            self._look_s = now_s + FIRST_SLICE_S
            self._ends_s = time.thread_time() + FIRST_SLICE_S
        elif now_s > self._look_s:
            left_s = self._ends_s - time.thread_time()
            if left_s <= 0:
                raise TakesLong
            self._look_s = now_s + left_s


def _list_or_pages[T](
    kind: type[Query], rows: Iterable[T], reader: ThrottledReader
) -> list[T] | Pages[T]:
    """Collect the rows: as pages if they are large, else as they are. Empties a given list."""
    rest = _drained(rows) if isinstance(rows, list) else iter(rows)
    kept = []
    size = 0
    for row in reader.through(rest):
        kept.append(row)
        size += len(encode(row))  # any row may repeat a large node, or have a large value
        if size > _LIST_BYTES_MAX or len(kept) > _LIST_ROWS_MAX:
            pieces = encode_pages(chain(_drained(kept), rest))
            return Pages(pages_decoder(kind), reader.throttle.through(pieces, items_per_look=1))
    return kept


def run_query(
    query: Query, permissions: Permissions | None, reader: Reader, *, takes_pages: bool
) -> tuple[int, Any]:
    """Return the index and the value of a query. `permissions` is None without access control."""
    if isinstance(query, PagedList):
        run = query.pages_as if takes_pages else query.run_as
        return run(permissions or ALL_PERMISSIONS, reader)
    return query.run(reader) if permissions is None else query.run_as(permissions, reader)


async def read_on_snapshot[T](snapshot: Snapshot, read: Callable[[ThrottledReader], T]) -> T:
    """Run `read` on a snapshot in the background and return its result. Closes the snapshot."""
    try:
        return await in_background(lambda throttle: read(ThrottledReader(snapshot, throttle)))
    finally:
        snapshot.close()


async def answer_on_snapshot[T](
    query: Query[T],
    machine: StateMachine,
    *,
    takes_pages: bool,
    permissions: Permissions | None = None,
) -> tuple[int, T]:
    """Like `run_query`, in the background, on a snapshot that is taken before the first `await`.

    If `takes_pages`, any large list is returned as `Pages`.
    """
    with_lists = machine.lists.at_present()

    def read(snapshot: ThrottledReader) -> tuple[int, Any]:
        reader = with_lists(snapshot)
        if takes_pages and isinstance(query, Listing) and not isinstance(query, PagedList):
            rows = Rows(
                query.rows(reader) if permissions is None else query.rows_as(permissions, reader)
            )
            listed = _list_or_pages(type(query), rows, snapshot)
            return rows.index, listed
        index, value = run_query(query, permissions, reader, takes_pages=takes_pages)
        if takes_pages and isinstance(value, list):
            return index, _list_or_pages(type(query), value, snapshot)
        return index, value

    return await read_on_snapshot(machine.snapshot(), read)


def _drained[T](items: list[T]) -> Iterator[T]:
    """Yield the items and free each one on the way: freeing all at once would block the process."""
    items.reverse()
    while items:
        yield items.pop()
