"""Runs a slow measurement when metrics are read, and never while nothing reads them."""

import asyncio
from collections.abc import Awaitable, Callable

from registry.runtime.supervisor import note_success
from registry.runtime.tasks import is_set_within

#: A reader of metrics waits at most this long for a measurement, and then gets the previous values.
WAIT_S = 1.0

#: The pause after a measurement is this many times its duration, however often metrics are read.
PAUSE_FACTOR = 10


class SlowCollector:
    """Runs `measure`, which sets gauges, when `refresh` asks for it. Needs `run` in a task."""

    def __init__(self, measure: Callable[[], Awaitable[None]]) -> None:
        self._measure = measure
        self._wanted = asyncio.Event()
        self._fresh = asyncio.Event()

    async def run(self) -> None:
        now_s = asyncio.get_running_loop().time
        while True:
            self._fresh.clear()
            await self._wanted.wait()
            began_s = now_s()
            try:
                await self._measure()
            finally:
                self._fresh.set()  # after a failure, readers must not wait for the restart
            self._wanted.clear()
            note_success()
            await asyncio.sleep((now_s() - began_s) * PAUSE_FACTOR)

    async def refresh(self) -> None:
        if not self._fresh.is_set():
            self._wanted.set()
            await is_set_within(self._fresh, WAIT_S)
