"""A lock whose holder can do the work of the waiting tasks too, as in a group commit."""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from registry.runtime.fairness.budget import expire


class GroupLock(asyncio.Lock):
    """A lock that releases all waiters at once when their work has been done.

    A plain lock wakes only one waiter per loop iteration, which is too slow on a busy agent.
    """

    def __init__(self) -> None:
        super().__init__()
        self._waits: OrderedDict[asyncio.Timeout, Callable[[], bool]] = OrderedDict()

    @asynccontextmanager
    async def unless(self, is_done: Callable[[], bool]) -> AsyncIterator[None]:
        """Hold the lock for the block, unless `is_done` becomes true while waiting.

        In that case the block runs without the lock, and must do nothing.
        """
        is_held = False
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as wait:
                self._waits[wait] = is_done
                try:
                    is_held = await self.acquire()
                finally:
                    self._waits.pop(wait, None)
        try:
            yield
        finally:
            if is_held:
                while self._waits and next(iter(self._waits.values()))():
                    expire(self._waits.popitem(last=False)[0])
                self.release()
