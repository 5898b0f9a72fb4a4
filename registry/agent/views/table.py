"""The views that an agent keeps, within a limit of memory. It has no clock and no network."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from registry.agent.views.eviction import EvictionOrder
from registry.server.views.messages import VIEWS_MAX
from registry.server.views.rows import RESULT_BYTES_MAX

V = TypeVar("V")

#: The encoded query, and the token.
ViewKey = tuple[bytes, str]

#: Decoded rows need this many times the memory of their bytes.
_OBJECT_FACTOR: Final = 6
#: The memory of a view without rows.
_VIEW_BYTES: Final = 2048
#: Empty results share one part in this many of the memory.
_EMPTY_SHARE: Final = 8


@dataclass(slots=True)
class _Entry(Generic[V]):
    view: V
    segment: EvictionOrder[ViewKey]
    used_at_s: float


class ViewTable(Generic[V]):
    """Views by key. If it is full, `EvictionOrder` chooses the view that is dropped.

    Any client can ask for endless names that do not exist. So empty results have a segment of their
    own, where they only displace each other.
    """

    def __init__(self, bytes_max: int, on_drop: Callable[[V], None]) -> None:
        """`on_drop` is called for each view that leaves the table."""
        self._on_drop = on_drop
        self._entries: dict[ViewKey, _Entry[V]] = {}
        self._by_use: OrderedDict[ViewKey, None] = OrderedDict()
        self._empty = EvictionOrder[ViewKey](bytes_max // _EMPTY_SHARE)
        self._filled = EvictionOrder[ViewKey](bytes_max - self._empty.size_max)
        self._cost_min = -(-bytes_max // VIEWS_MAX)
        #: The largest result, in encoded bytes. One view may take half of the memory.
        self.result_bytes_max = min(RESULT_BYTES_MAX, bytes_max // 2 // _OBJECT_FACTOR)

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[V]:
        return (entry.view for entry in self._entries.values())

    @property
    def bytes(self) -> int:
        """The estimated memory of all views."""
        return self._empty.size + self._filled.size

    @property
    def is_half_full(self) -> bool:
        """Whether the empty results, or the others, take half of their memory."""
        return any(2 * each.size >= each.size_max for each in (self._empty, self._filled))

    def get(self, key: ViewKey) -> V | None:
        entry = self._entries.get(key)
        return None if entry is None else entry.view

    def use(self, key: ViewKey, now_s: float) -> None:
        entry = self._entries[key]
        entry.used_at_s = now_s
        self._by_use.move_to_end(key)
        entry.segment.use(key)

    def put(
        self, key: ViewKey, view: V, size: int, now_s: float, *, is_empty: bool, is_reserved: bool
    ) -> None:
        """Add a view, or note the new encoded size of one. That may drop any view, also this one.

        A change is no use: otherwise a busy service would never leave.
        """
        segment = self._empty if is_empty else self._filled
        cost = max(self._cost_min, _VIEW_BYTES + _OBJECT_FACTOR * (size + sum(map(len, key))))
        entry = self._entries.setdefault(key, _Entry(view, segment, now_s))
        assert entry.view is view, "a key has one view"
        if entry.segment is not segment:
            entry.segment.remove(key)
        entry.segment, self._by_use[key] = segment, None
        segment.put(key, cost, is_reserved=is_reserved)
        if size > self.result_bytes_max or cost > segment.size_max:
            self.drop(key)
        while segment.size > segment.size_max:
            self.drop(segment.next_to_drop())

    def drop(self, key: ViewKey) -> None:
        entry = self._entries.pop(key)
        del self._by_use[key]
        entry.segment.remove(key)
        self._on_drop(entry.view)

    def oldest_unused(self, since_s: float) -> V | None:
        """Return the least recently used view, if it was last used before this time."""
        key = next(iter(self._by_use), None)
        if key is not None and self._entries[key].used_at_s < since_s:
            return self._entries[key].view
        return None
