"""The views that an agent keeps, within a limit of memory. It has no clock and no network.

A full table drops the least recently used view. Half of it is a reserve for the DNS and default
tokens, so that other tokens cannot push out the answers that DNS needs in an outage. Other tokens
may use the reserve while it is free.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from registry.server.views.messages import VIEWS_MAX
from registry.server.views.rows import RESULT_BYTES_MAX

#: The encoded query, and the token.
ViewKey = tuple[bytes, str]

#: Decoded rows, with their pages, need this many times as much memory as their encoded form.
_OBJECT_FACTOR: Final = 6
#: The memory of a view without rows.
_VIEW_BYTES: Final = 2048
#: Empty results may use 1 / `_EMPTY_SHARE` of the memory.
_EMPTY_SHARE: Final = 8


@dataclass(slots=True)
class _Entry[V]:
    view: V
    queue: _Queue
    used_at_s: float
    cost: int = 0


class _Queue(OrderedDict[ViewKey, None]):
    """Keys, the least recently used first."""

    cost = 0


class _Partition:
    def __init__(self, cost_max: int) -> None:
        self.cost_max = cost_max
        self.reserved = _Queue()
        self.others = _Queue()

    @property
    def cost(self) -> int:
        return self.reserved.cost + self.others.cost

    def unprotected(self) -> list[_Queue]:
        """Return the queues from which a view may be evicted if the partition is full."""
        exceeds_reserve = self.reserved.cost > self.cost_max // 2
        return [self.others, self.reserved] if exceeds_reserve else [self.others]


class ViewTable[V]:
    """Views by key.

    Any client can ask for endless names that do not exist. So empty results have a partition of
    their own, where they only displace each other.
    """

    def __init__(self, bytes_max: int, on_drop: Callable[[V], None]) -> None:
        """`on_drop` is called for each view that leaves the table."""
        self._on_drop = on_drop
        self._entries: dict[ViewKey, _Entry[V]] = {}
        self._empty = _Partition(bytes_max // _EMPTY_SHARE)
        self._filled = _Partition(bytes_max - self._empty.cost_max)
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
        return self._empty.cost + self._filled.cost

    @property
    def is_half_full(self) -> bool:
        """Whether either partition (empty or other results) uses half of its memory limit."""
        return any(2 * each.cost >= each.cost_max for each in (self._empty, self._filled))

    def get(self, key: ViewKey) -> V | None:
        entry = self._entries.get(key)
        return None if entry is None else entry.view

    def use(self, key: ViewKey, now_s: float) -> None:
        entry = self._entries[key]
        entry.used_at_s = now_s
        entry.queue.move_to_end(key)

    def used_at_s(self, key: ViewKey) -> float:
        return self._entries[key].used_at_s

    def put(
        self,
        key: ViewKey,
        view: V,
        size: int,
        now_s: float,
        *,
        is_reserved: bool,
        is_empty: bool = False,
    ) -> None:
        """Add a view, or update its size. This may evict any view, including this one.

        An update does not count as a use. Otherwise the unread view of a service that changes often
        would never be evicted.
        """
        partition = self._empty if is_empty else self._filled
        cost = max(self._cost_min, _VIEW_BYTES + _OBJECT_FACTOR * (size + sum(map(len, key))))
        queue = partition.reserved if is_reserved else partition.others
        entry = self._entries.setdefault(key, _Entry(view, queue, now_s))
        assert entry.view is view, "a key has one view"
        if entry.queue is not queue:
            del entry.queue[key]
        entry.queue.cost -= entry.cost
        entry.queue = queue
        entry.cost = cost
        queue[key] = None
        queue.cost += cost
        if size > self.result_bytes_max or cost > partition.cost_max:
            self.drop(key)
        while partition.cost > partition.cost_max:
            self.drop(min(_first_keys(partition.unprotected()), key=self.used_at_s))

    def drop(self, key: ViewKey) -> None:
        entry = self._entries.pop(key)
        del entry.queue[key]
        entry.queue.cost -= entry.cost
        self._on_drop(entry.view)

    def oldest_unused(self, since_s: float) -> V | None:
        """Return a view that was last used before this time, if any."""
        queues = (
            self._empty.others,
            self._empty.reserved,
            self._filled.others,
            self._filled.reserved,
        )
        for key in _first_keys(queues):
            if self.used_at_s(key) < since_s:
                return self._entries[key].view
        return None


def _first_keys(queues: Iterable[_Queue]) -> list[ViewKey]:
    return [next(iter(queue)) for queue in queues if queue]
