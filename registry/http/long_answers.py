"""Long JSON arrays, which are made in parts and in the background.

Each part is a JSON array of its own. `registry.http.formatting` joins them when it formats and
compresses the response.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from registry.background import in_background
from registry.http.api import JSON_TYPE, ApiResponse, index_headers
from registry.state.base import ReadResult
from registry.state.pages import Pages

#: Approximate size of a part. Escaping and compressing it takes less than a millisecond.
PIECE_BYTES: Final = 32 * 1024


async def list_response(meta: ReadResult, show: Callable[[Any], bytes | None]) -> ApiResponse:
    """Return the rows of a read, few or many, as a JSON array.

    `show` returns the JSON of a row, or None to omit it.
    """
    response = ApiResponse(200, b"", JSON_TYPE, index_headers(meta), is_json=True)
    if isinstance(meta.value, Pages):
        response.pieces = await in_background(
            lambda pace: deque(_arrays(filter(None, map(show, pace.through(meta.value.rows())))))
        )
    else:
        response.body = b"[%b]" % b",".join(filter(None, map(show, meta.value)))
    return response


def _arrays(items: Iterator[bytes]) -> Iterator[bytes]:
    return (b"[%b]" % b",".join(batch) for batch in batches(items, PIECE_BYTES))


def batches(items: Iterator[bytes], batch_bytes: int) -> Iterator[list[bytes]]:
    """Yield the items in lists of about this size."""
    batch: list[bytes] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item)
        if size >= batch_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
