"""Encodes the rows of a read as a JSON array without blocking the event loop.

Each page becomes a JSON array of its own, and a page that reads share is filtered and encoded only
once. `registry.http.responses.encoder` joins the arrays when it formats and compresses the body.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import Any, Final

from registry.http.api import ApiResponse, encode_json
from registry.http.responses.encoder import JsonPiece
from registry.runtime.background import collected
from registry.runtime.pacing.admission import run_long
from registry.server.reads.filters import CompiledFilter
from registry.state.lists.pages import Pages, by_page, pages_in

#: The arrays of a list up to this size are joined immediately, and compressed together.
_JOINED_BYTES_MAX: Final = 32 * 1024

#: How long `in_slices` lets its caller work before other tasks may run.
SLICE_S: Final = 0.003

#: How many rows it yields between two looks at the clock.
_ROWS_PER_LOOK: Final = 64


async def set_list[Row, T](
    response: ApiResponse,
    rows: Sequence[Row] | Pages[Row],
    show: Callable[[Row], T],
    fits: Callable[[T], bool] | None = None,
) -> None:
    """Encode `rows` as a JSON array, and set it as the body of `response`.

    `show` converts a row to its API object, and must depend only on the row. The JSON of a page is
    reused if `show` is the same object again. `fits` filters the API objects.
    """

    def array_of(some: Sequence[Row]) -> JsonPiece | None:
        shown = list(map(show, some) if fits is None else filter(fits, map(show, some)))
        return JsonPiece.of(encode_json(shown)) if shown else None

    arrays = await filtered_pages(rows, show, fits, array_of, lambda it: it.size if it else 0)
    pieces: deque[bytes] = deque(filter(None, arrays))
    if len(pieces) > 1 and sum(map(len, pieces)) > _JOINED_BYTES_MAX:
        response.body, response.pieces = b"", pieces
    else:
        response.body = b"[%b]" % b",".join([memoryview(each)[1:-1] for each in pieces])


def filtered_pages[Row, T](
    rows: Sequence[Row] | Pages[Row],
    how: Hashable,
    fits: Callable[[Any], bool] | None,
    make: Callable[[Sequence[Row]], T],
    size_of: Callable[[T], int],
) -> Awaitable[list[T]]:
    """Return all of `by_page`, for a function `make` that also depends on the filter `fits`."""
    pages = pages_in(rows)
    is_costly = pages is not None and pages.has_large_page
    if isinstance(fits, CompiledFilter):
        how = how, fits.identity
        is_costly |= fits.is_costly
    elif fits is not None:
        how = None
    return collected(by_page(rows, how, make, size_of), is_costly=is_costly)


def scheduled[T](work: Callable[[list[Any]], Awaitable[T]], rows: list[Any]) -> Awaitable[T]:
    """Run `work` on the rows. If there are many, queue it behind other long work."""
    start = partial(work, rows)
    return run_long("rows", start) if len(rows) > _ROWS_PER_LOOK else start()


async def in_slices[T](rows: list[T]) -> AsyncIterator[list[T]]:
    """Yield a few rows at a time, and pause whenever the caller has worked for `SLICE_S`."""
    began_s = time.perf_counter()
    for at in range(0, len(rows), _ROWS_PER_LOOK):
        if at and time.perf_counter() - began_s > SLICE_S:
            await asyncio.sleep(0)
            began_s = time.perf_counter()
        yield rows[at : at + _ROWS_PER_LOOK]
