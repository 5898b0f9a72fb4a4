"""A queue without duplicates, from which a worker takes a few items per event loop iteration."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from typing import NoReturn


class Backlog[T]:
    """Calls `handle` for each added item, while `run` is running.

    Each owner has a queue, and the queues take turns. So a long queue delays only its own items.
    """

    def __init__(self, handle: Callable[[T], object], per_iteration: int) -> None:
        self._handle = handle
        self._per_iteration = per_iteration
        self._queues: OrderedDict[Hashable, OrderedDict[T, None]] = OrderedDict()
        self._owners: dict[T, Hashable] = {}
        self._added = asyncio.Event()

    def add(self, item: T, owners: Iterable[Hashable] = ()) -> None:
        """Add an item to the shortest of its owners' queues, unless it is already waiting."""
        if item in self._owners:
            return
        owner = self._owners[item] = self._least_busy(owners)
        self._queues.setdefault(owner, OrderedDict())[item] = None
        self._added.set()

    def _least_busy(self, owners: Iterable[Hashable]) -> Hashable:
        lengths: dict[Hashable, int] = {}
        for owner in owners:
            if owner not in self._queues:
                return owner
            lengths[owner] = len(self._queues[owner])
        return min(lengths, key=lengths.__getitem__, default=None)

    def discard(self, item: T) -> None:
        if item in self._owners:
            owner = self._owners.pop(item)
            del self._queues[owner][item]
            if not self._queues[owner]:
                del self._queues[owner]

    def _take(self) -> T:
        owner, queue = next(iter(self._queues.items()))
        self._queues.move_to_end(owner)
        self.discard(item := next(iter(queue)))
        return item

    async def run(self) -> NoReturn:
        while True:
            await self._added.wait()
            for _ in range(min(len(self._owners), self._per_iteration)):
                self._handle(self._take())
            if not self._owners:
                self._added.clear()
            await asyncio.sleep(0)
