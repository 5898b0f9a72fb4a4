"""A lock whose holder also does the work of those that wait."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

from registry.runtime.shares import expire


class GroupLock(asyncio.Lock):
    """A plain lock lets one waiter go in each iteration of the loop: too few on a busy agent."""

    def __init__(self) -> None:
        super().__init__()
        self._waits: OrderedDict[asyncio.Timeout, Callable[[], bool]] = OrderedDict()

    @asynccontextmanager
    async def unless(self, is_done: Callable[[], bool]) -> AsyncIterator[None]:
        """Hold the lock. Once `is_done`, the block may run without it, and must do nothing."""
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
