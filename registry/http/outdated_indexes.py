"""Tells a read whose `?index=` cannot block from a watcher, before the query runs.

A watcher may be behind too, but it passes an index that it has just been given. So an index is
outdated only if it is below all that the blocking reads of its query have lately returned.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final

from registry.http.api import ApiResponse, Render
from registry.state.base import ReadResult
from registry.values.bounded_dict import BoundedDict

#: A watcher has at least this long to come back with the index of a response.
PERIOD_S: Final = 60.0

_QUERIES_MAX: Final = 4096


@dataclass(slots=True)
class _Lowest:
    before: int  # in the previous period
    now: int
    ends_s: float


class OutdatedIndexes:
    """A key is the hash of all that decides the index of a read."""

    def __init__(self) -> None:
        self._lowest = BoundedDict[int, _Lowest](_QUERIES_MAX)

    def has(self, key: int, index: int) -> bool:
        if (lowest := self._lowest.get(key)) is None:
            return False
        return index < min(lowest.before, lowest.now) and time.monotonic() < lowest.ends_s

    def note_and_render(
        self, key: int, render: Render, result: ReadResult
    ) -> Awaitable[ApiResponse]:
        # An empty listing may block whatever its index is.
        index, now_s = result.index if result.value else 0, time.monotonic()
        if (lowest := self._lowest.use(key)) is not None and now_s < lowest.ends_s:
            lowest.now = min(lowest.now, index)
        else:
            self._lowest.put(
                key, _Lowest(lowest.now if lowest else index, index, now_s + PERIOD_S), 1
            )
        return render(result)
