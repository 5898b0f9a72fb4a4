"""Caches what was made from the bytes of a page: decoded rows, selections, JSON.

Nothing here can be outdated, so nothing is invalidated: the least recently used page is dropped.
The cache may grow to a multiple of the lists that are being read, so writes to small lists do not
fill it with old versions.
"""

import threading
from collections.abc import Callable, Hashable
from typing import Any, Final

from registry.runtime.memory import limit_bytes
from registry.values.sizes.bounded_dict import BoundedDict

#: The most memory for all lists. It is also at most an eighth of the agent's memory limit.
BYTES_MAX = 384 << 20

#: Decoded rows take about this many times the bytes of their page.
OBJECTS_FACTOR: Final = 5
#: The results for a page, such as two selections with their JSON, may take this many times as much.
_RESULTS_FACTOR: Final = 6
#: Each of the two caches may have this size however small the lists are.
_BYTES_MIN: Final = 1 << 20

#: The most results for one page, so that ever new filters do not push out all other pages.
_RESULTS_MAX: Final = 64
#: The estimated memory of a cache entry without its content.
_ENTRY_BYTES: Final = 512
#: How many lists count toward the size of the data.
_LISTS_MAX: Final = 256

type Decode[Row] = Callable[[bytes], list[Row]]


def kept_bytes_max() -> int:
    """The memory for a server's pages themselves. The caches here get the other three quarters."""
    return min(BYTES_MAX, limit_bytes() // 8) // 4


class PageMemory:
    """The caches of one process. Any thread may use them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._list_bytes: dict[int, int] = {}
        #: For each page, each result with its size.
        self._results = BoundedDict[bytes, dict[Hashable, tuple[Any, int]]](_BYTES_MIN)
        self._rows = BoundedDict[bytes, tuple[Decode[Any], list[Any]]](_BYTES_MIN)

    @property
    def size(self) -> int:
        return self._results.size + self._rows.size

    def note_list(self, name: Hashable, size: int) -> None:
        """Report the present size of a list's pages, which the size of the caches follows."""
        with self._lock:
            sizes = self._list_bytes
            sizes.pop(hash(name), None)
            sizes[hash(name)] = size
            if len(sizes) > _LISTS_MAX:
                del sizes[next(iter(sizes))]
            self._resize()

    def _resize(self) -> None:
        total = sum(self._list_bytes.values())
        share = kept_bytes_max() // 2
        self._results.resize(min(_BYTES_MIN + _RESULTS_FACTOR * total, 5 * share))
        self._rows.resize(min(_BYTES_MIN + OBJECTS_FACTOR * total, share))

    def result[T](
        self, page: bytes, how: Hashable, make: Callable[[bytes], T], size_of: Callable[[T], int]
    ) -> T:
        """Return `make(page)`. `how` must be everything else that the result depends on."""
        with self._lock:
            results = self._results.use(page)
        if results is not None and (known := results.get(how)) is not None:
            found: T = known[0]
            return found
        found = make(page)
        size = _ENTRY_BYTES + size_of(found)
        with self._lock:
            results = self._results.get(page) or {}
            results[how] = found, size
            if len(results) > _RESULTS_MAX:
                del results[next(iter(results))]
            self._results.put(page, results, len(page) + sum(it[1] for it in results.values()))
        return found

    def rows[Row](self, page: bytes, decode: Decode[Row], *, keep: bool = False) -> list[Row]:
        """Return the decoded rows of a page. Other reads may share them, so do not change them."""
        with self._lock:
            known = self._rows.use(page)
        if known is not None and known[0] is decode:
            return known[1]
        rows = decode(page)
        if keep:
            self.keep_rows(page, decode, rows)
        return rows

    def keep_rows[Row](self, page: bytes, decode: Decode[Row], rows: list[Row]) -> None:
        with self._lock:
            self._rows.put(page, (decode, rows), _ENTRY_BYTES + OBJECTS_FACTOR * len(page))

    def clear(self) -> None:
        with self._lock:
            self._list_bytes.clear()
            self._results.clear()
            self._rows.clear()
            self._resize()


PAGE_MEMORY: Final = PageMemory()
