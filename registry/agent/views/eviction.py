"""Chooses what a full cache of an agent drops: the least recently used entry.

Half of the cache is a reserve for the DNS and default tokens, so that other tokens cannot push out
the answers that DNS needs in an outage. Other tokens may use the reserve while it is free.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from itertools import count
from typing import Generic, TypeVar

K = TypeVar("K")


@dataclass(slots=True)
class _Entry:
    size: int
    last_use: int  # a later use has a higher number


class EvictionOrder(Generic[K]):
    """The keys of a cache with their sizes. The cache itself keeps the values."""

    def __init__(self, size_max: int) -> None:
        self.size, self.size_max = 0, size_max
        self._reserved_size = 0
        # Both have the least recently used key first.
        self._reserved: OrderedDict[K, _Entry] = OrderedDict()
        self._others: OrderedDict[K, _Entry] = OrderedDict()
        self._uses = count()

    def put(self, key: K, size: int, *, is_reserved: bool) -> None:
        """Add a key, or note its new size. A known key changes in nothing else."""
        if key not in self._reserved and key not in self._others:
            entries = self._reserved if is_reserved else self._others
            entries[key] = _Entry(0, next(self._uses))
        self._resize(key, size)

    def use(self, key: K) -> None:
        entries = self._entries_with(key)
        entries[key].last_use = next(self._uses)
        entries.move_to_end(key)

    def remove(self, key: K) -> None:
        self._resize(key, 0)
        del self._entries_with(key)[key]

    def next_to_drop(self) -> K:
        """Return the key that has to go. Call it only while `size` is above `size_max`."""
        candidates = [self._others]
        if self._reserved_size > self.size_max // 2:
            candidates.append(self._reserved)
        oldest = (next(iter(entries.items())) for entries in candidates if entries)
        return min(oldest, key=lambda item: item[1].last_use)[0]

    def _entries_with(self, key: K) -> OrderedDict[K, _Entry]:
        return self._reserved if key in self._reserved else self._others

    def _resize(self, key: K, size: int) -> None:
        entry = self._entries_with(key)[key]
        growth, entry.size = size - entry.size, size
        self.size += growth
        if key in self._reserved:
            self._reserved_size += growth
