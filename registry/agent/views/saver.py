"""Decides when the views are written to their file. It limits the bytes per second."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from registry.runtime.tasks import is_set_within


class Pace(NamedTuple):
    """How often the views file may be written: a minimum pause, and a maximum average byte rate."""

    pause_s_min: float
    bytes_per_s: int


#: The pace of writing after a token has changed or an outage has begun.
URGENT: Final = Pace(0.1, 1 << 20)
CHANGED: Final = Pace(1.0, 32 << 10)
#: The pace of writing if only the ages of the views have changed.
CONFIRMED: Final = Pace(60.0, 4 << 10)

#: Time limit of the last write. A disk that hangs must not delay the stop.
_STOP_WAIT_S: Final = 2.0


class Saver:
    def __init__(self, write: Callable[[], Awaitable[int]]) -> None:
        """`write` saves the views, and returns the number of bytes written."""
        self._write = write
        self._written_at_s = -math.inf
        self._size = 0
        self._pace: Pace | None = None
        self._wakeup = asyncio.Event()
        self._writing = asyncio.Lock()

    def request(self, pace: Pace) -> None:
        if self._pace is None or pace < self._pace:
            self._pace = pace
            self._wakeup.set()

    async def run(self) -> None:
        while True:
            self._wakeup.clear()
            if (pace := self._pace) is None:
                await self._wakeup.wait()
                continue
            due_s = self._written_at_s + max(pace.pause_s_min, self._size / pace.bytes_per_s)
            if not await is_set_within(self._wakeup, max(0, due_s - time.monotonic())):
                await self._save()

    async def stop(self) -> None:
        """Save the views one last time, and block all later writes."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_STOP_WAIT_S):
                await self._save()
                await self._writing.acquire()

    async def _save(self) -> None:
        async with self._writing:
            self._pace = None
            self._size = await self._write()
            self._written_at_s = time.monotonic()
