"""A cache that is bounded in bytes, for keys and values whose size a caller chooses."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from typing import Generic, TypeVar

T = TypeVar("T")


class SizedCache(Generic[T]):
    """Drops the least recently used entries. Use it in one thread."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._entries: OrderedDict[Hashable, tuple[T, int]] = OrderedDict()
        self.size_bytes = 0

    def get(self, key: Hashable) -> T | None:
        if (entry := self._entries.get(key)) is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def put(self, key: Hashable, value: T, size_bytes: int) -> None:
        """Add or replace an entry of this size, key included, unless it exceeds the whole cache."""
        if (old := self._entries.pop(key, None)) is not None:
            self.size_bytes -= old[1]
        if size_bytes <= self._bytes_max:
            self._entries[key] = value, size_bytes
            self.size_bytes += size_bytes
        while self.size_bytes > self._bytes_max:
            self.size_bytes -= self._entries.popitem(last=False)[1][1]
