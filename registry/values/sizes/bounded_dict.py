"""A dictionary that drops its oldest entries when it is full."""

from collections import OrderedDict
from collections.abc import Iterator, MutableMapping
from typing import overload, override


class BoundedDict[K, V](MutableMapping[K, V]):
    """A dictionary, oldest entry first, with a total size of at most `size_max`. Not thread-safe.

    An entry has the size 1, unless `put` gives it another one, such as its bytes. Writing an entry
    makes it the newest. Reading does not, except with `use`.
    """

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()
        self.size = 0

    def put(self, key: K, value: V, size: int) -> bool:
        """Add or replace an entry. Returns whether any entry was dropped.

        An entry larger than `size_max` is not stored, so that it does not evict all other entries.
        """
        if key in self._entries:
            del self[key]
        if size > self._size_max:
            return True
        self._entries[key] = value, size
        self.size += size
        is_full = self.size > self._size_max
        if is_full:
            self.resize(self._size_max)
        return is_full

    def resize(self, size_max: int) -> None:
        """Change the limit, and drop the oldest entries until the others fit."""
        self._size_max = size_max
        while self.size > size_max:
            del self[next(iter(self._entries))]

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[T](self, key: K, /, default: V | T) -> V | T: ...
    @override
    def get(self, key: K, /, default: object = None) -> object:
        """Like `dict.get`. The inherited method would be slow for a missing key."""
        entry = self._entries.get(key)
        return default if entry is None else entry[0]

    def use(self, key: K) -> V | None:
        """Like `get`, but makes the entry the newest, so that the least recently used go first."""
        if (entry := self._entries.get(key)) is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    @override
    def popitem(self) -> tuple[K, V]:
        """Remove and return the newest entry, as `dict` does."""
        key, (value, size) = self._entries.popitem()
        self.size -= size
        return key, value

    @override
    def clear(self) -> None:
        self._entries.clear()
        self.size = 0

    @override
    def __getitem__(self, key: K) -> V:
        return self._entries[key][0]

    @override
    def __setitem__(self, key: K, value: V) -> None:
        self.put(key, value, 1)

    @override
    def __delitem__(self, key: K) -> None:
        self.size -= self._entries.pop(key)[1]

    @override
    def __iter__(self) -> Iterator[K]:
        return iter(self._entries)

    @override
    def __len__(self) -> int:
        return len(self._entries)
