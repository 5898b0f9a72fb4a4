"""Reads that may take longer than one iteration of the event loop allows.

The duration of a read is not known in advance. So each read starts on the event loop, with a reader
that stops it after `FIRST_SLICE_S`. Nearly all reads finish within that time. A longer read starts
again in the background, on a snapshot of the same moment. A long list is returned as pages if the
caller accepts them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeVar

from registry.acl.permissions import Permissions
from registry.runtime.background import in_background
from registry.state.base import Listing, Query, Rows
from registry.state.pages import Pages, encode_pages
from registry.storage.store import Reader, Snapshot
from registry.storage.throttled import ThrottledReader

T = TypeVar("T")

#: How long a read may take on the event loop. Encoding the answer takes the same time again.
FIRST_SLICE_S: Final = 0.003

#: How many rows are read between two looks at the clock.
_ROWS_PER_LOOK: Final = 32


class TakesLong(Exception):
    """The read did not finish within `FIRST_SLICE_S`, its time limit on the event loop."""


class FirstSlice:
    """A state reader that stops a read after `FIRST_SLICE_S`. Call `begin` before each read.

    Only scans look at the clock: a read with few scans is short. The limit is for CPU time, not for
    time spent waiting for a processor. CPU time is slower to query, so it is only checked when the
    wall clock says that the slice may be over.
    """

    __slots__ = ("_ends_s", "_look_s", "_scan", "get")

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

    def through(self, rows: Iterable[T]) -> Iterator[T]:
        """Yield the rows. Raises `TakesLong` once the read has used up its time."""
        rest = iter(rows)
        for row in rest:
            yield row
            yield from islice(rest, _ROWS_PER_LOOK - 1)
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


#: The reader on the event loop or in the background. Loops over many rows must use its `through`.
LongReader = FirstSlice | ThrottledReader


async def read_on_snapshot(snapshot: Snapshot, read: Callable[[ThrottledReader], T]) -> T:
    """Run `read` on a snapshot in the background and return its result. Closes the snapshot."""
    try:
        return await in_background(lambda throttle: read(ThrottledReader(snapshot, throttle)))
    finally:
        snapshot.close()


async def answer_on_snapshot(
    query: Query[T],
    snapshot: Snapshot,
    *,
    takes_pages: bool,
    permissions: Permissions | None = None,
) -> tuple[int, T]:
    """Run `query` on a snapshot in the background and return index and value, like `Query.run`.

    If `takes_pages`, a list is returned as `Pages`. Closes the snapshot.
    """

    def read(reader: ThrottledReader) -> tuple[int, Any]:
        def paged(rows: Iterable[Any]) -> Pages:
            pieces = encode_pages(rows)
            return Pages(type(query), reader.throttle.through(pieces, items_per_look=1))

        if takes_pages and isinstance(query, Listing):
            rows = Rows(
                query.rows(reader) if permissions is None else query.rows_as(permissions, reader)
            )
            pages = paged(rows)
            return rows.index, pages
        index, value = (
            query.run(reader) if permissions is None else query.run_as(permissions, reader)
        )
        if takes_pages and isinstance(value, list):
            return index, paged(_drained(value))
        return index, value

    return await read_on_snapshot(snapshot, read)


def _drained(items: list[T]) -> Iterator[T]:
    """Yield the items and free each one on the way: freeing all at once would block the process."""
    items.reverse()
    while items:
        yield items.pop()
