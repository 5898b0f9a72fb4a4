"""Encodes the rows of a read as a JSON array without blocking the event loop.

A row or page that the server caches (`list_cache` and `paged_cache` in `registry.server.reads`)
is encoded only once, and judged only once by a filter that repeats.

`Pages` are encoded in the background. Each page becomes a JSON array of its own.
`registry.http.responses.encoder` joins them when it formats and compresses the response.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from functools import partial
from itertools import compress
from typing import Any, Final

from registry.http.api import ApiResponse, encode_json
from registry.http.responses.encoder import SharedPiece
from registry.runtime.background import Throttle, in_background
from registry.runtime.pacing.admission import run_long
from registry.server.reads.filters import CompiledFilter
from registry.server.reads.list_cache import CachedRow, SharedRows
from registry.server.reads.paged_cache import SharedPages, summaries_of
from registry.state.pages import Pages

#: How long a list is encoded before other tasks may run.
SLICE_S: Final = 0.003

#: How many rows are encoded between two looks at the clock.
_ROWS_PER_LOOK: Final = 64


async def set_list[Row, T](
    response: ApiResponse,
    rows: list[Row] | Pages[Row],
    show: Callable[[Row], T],
    fits: Callable[[T], bool] | None = None,
) -> None:
    """Encode `rows` as a JSON array, and set it as the body of `response`.

    `show` converts a row to its API object, and must depend only on the row. `fits` filters the
    objects.
    """
    judge = (show, fits.identity) if isinstance(fits, CompiledFilter) else object()

    def views(some: Iterable[Any]) -> Iterator[T]:
        return map(show, some) if fits is None else filter(fits, map(show, some))

    def array_of(some: Iterable[Any]) -> bytes:
        return encode_json(shown) if (shown := list(views(some))) else b""

    async def encode(listed: list[Any]) -> bytes:
        parts = [encode_json(list(views(some)))[1:-1] async for some in in_slices(listed)]
        return b"[%b]" % b",".join(filter(None, parts))

    if isinstance(rows, SharedPages) and fits is None:
        response.body = b""
        response.pieces = await in_background(
            lambda throttle: deque(_cached_arrays(throttle, rows, show))
        )
    elif isinstance(rows, Pages):
        response.body = b""
        response.pieces = await in_background(
            lambda throttle: deque(filter(None, summaries_of(throttle, rows, judge, array_of)))
        )
    elif isinstance(rows, SharedRows) and fits is None:
        response.body = b"[%b]" % b",".join(await _cached_json(rows.cached, show))
    elif isinstance(rows, SharedRows) and isinstance(fits, CompiledFilter):
        fitting = await _fitting(rows.cached, judge, lambda row: fits(show(row)))
        response.body = b"[%b]" % b",".join(await _cached_json(fitting, show))
    else:
        response.body = await scheduled(encode, rows)


def _cached_arrays(
    throttle: Throttle, pages: SharedPages, show: Callable[[Any], object]
) -> Iterator[bytes]:
    for page in pages.cached:
        json = page.json  # read once: another thread may replace it
        if json is None or json[0] is not show:
            views = list(map(show, throttle.through(pages.decode(page.piece))))
            json = page.json = show, SharedPiece(encode_json(views))
            throttle.step()
        yield json[1]


async def _fitting(
    rows: list[CachedRow], judge: object, fits: Callable[[Any], bool]
) -> list[CachedRow]:
    """Return the rows that fit. Only those that `judge` has not seen last are tested."""
    verdicts = [each.fits if each.judged_by == judge else None for each in rows]

    async def test(places: list[int]) -> None:
        async for some in in_slices(places):
            for at in some:
                verdicts[at] = rows[at].fits = fits(rows[at].row)
                rows[at].judged_by = judge

    await scheduled(test, [at for at, verdict in enumerate(verdicts) if verdict is None])
    return list(compress(rows, verdicts))


async def _cached_json(rows: list[CachedRow], show: Callable[[Any], object]) -> list[bytes]:
    async for some in in_slices([each for each in rows if each.rendered_by is not show]):
        for each in some:
            each.json = encode_json(show(each.row))
            each.rendered_by = show
    # While this task was suspended, another request may have re-encoded a row with its own `show`.
    return [each.json if each.rendered_by is show else encode_json(show(each.row)) for each in rows]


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
