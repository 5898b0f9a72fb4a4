"""A clock that only tests advance; implements `registry.agent.clock.Clock`."""

import asyncio
import heapq
import itertools
from collections.abc import Callable

#: Turns of the event loop after which a woken task has reached its next wait, even through many
#: awaits. An idle turn costs microseconds.
SETTLE_TURNS = 50


class ManualTimer:
    """A scheduled call that can be cancelled."""

    __slots__ = ("callback",)

    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class ManualClock:
    """Time in seconds. Timers fire during `advance`, in the order of their deadlines."""

    def __init__(self, start: float = 1000.0, wall: float = 1_700_000_000.0) -> None:
        self._now = start
        self._wall_offset = wall - start
        self._timers: list[tuple[float, int, ManualTimer]] = []
        self._numbers = itertools.count()

    def monotonic(self) -> float:
        return self._now

    def wall(self) -> float:
        return self._now + self._wall_offset

    def call_later(self, seconds: float, callback: Callable[[], None]) -> ManualTimer:
        timer = ManualTimer(callback)
        heapq.heappush(self._timers, (self._now + max(0.0, seconds), next(self._numbers), timer))
        return timer

    async def settle(self) -> None:
        """Run all tasks until each of them waits."""
        for _ in range(SETTLE_TURNS):
            await asyncio.sleep(0)

    async def advance(self, seconds: float) -> None:
        """Advance the time.

        At each deadline on the way, the tasks run before the next timer fires.
        """
        await self.settle()
        until = self._now + seconds
        while self._timers and self._timers[0][0] <= until:
            due, _, timer = heapq.heappop(self._timers)
            self._now = max(self._now, due)
            if timer.callback is not None:
                timer.callback()
                await self.settle()
        self._now = until
        await self.settle()

    def stall(self, seconds: float) -> None:
        """Let time pass while nothing runs. The timers that are due fire at the next `advance`."""
        self._now += seconds

    def pending(self) -> int:
        """Return the number of active timers."""
        return sum(timer.callback is not None for _, _, timer in self._timers)
