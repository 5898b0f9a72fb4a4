"""A queue in which each item waits once, and from which a worker takes a few per loop iteration."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, NoReturn, TypeVar

T = TypeVar("T")


class Backlog(Generic[T]):
    """Calls `handle` for each added item, in order, while `run` is running."""

    def __init__(self, handle: Callable[[T], object], per_iteration: int) -> None:
        self._handle, self._per_iteration = handle, per_iteration
        self._items: OrderedDict[T, None] = OrderedDict()
        self._added = asyncio.Event()

    def add(self, item: T) -> None:
        """Add an item. One that is waiting keeps its place."""
        self._items[item] = None
        self._added.set()

    def discard(self, item: T) -> None:
        self._items.pop(item, None)

    async def run(self) -> NoReturn:
        while True:
            await self._added.wait()
            for _ in range(min(len(self._items), self._per_iteration)):
                self._handle(self._items.popitem(last=False)[0])
            if not self._items:
                self._added.clear()
            await asyncio.sleep(0)
