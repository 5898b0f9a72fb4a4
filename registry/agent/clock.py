"""The clock of the agent's services: a protocol, the event loop's clock, and a wake-up flag.

Code that waits for time takes a `Clock`, so that tests can move time by hand (`tests/support`)
and never sleep. Seconds are floats; `monotonic` has no fixed origin.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Protocol


class ScheduledCall(Protocol):
    """A scheduled call that can be cancelled."""

    def cancel(self) -> None: ...


class Clock(Protocol):
    """A source of time."""

    def monotonic(self) -> float:
        """Return seconds that never decrease; for intervals and deadlines."""
        ...

    def wall(self) -> float:
        """Return seconds since 1970; for times that are written to disk."""
        ...

    def call_later(self, seconds: float, callback: Callable[[], None]) -> ScheduledCall:
        """Call `callback` on the event loop after this many seconds."""
        ...


class LoopClock:
    """The clock of the running event loop."""

    def monotonic(self) -> float:
        return time.monotonic()

    def wall(self) -> float:
        return time.time()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> ScheduledCall:
        return asyncio.get_running_loop().call_later(seconds, callback)


class Wakeup:
    """A flag that one task waits for. `wait` clears it.

    If it is set several times before the next `wait`, that `wait` returns once: changes are merged.
    """

    __slots__ = ("_clock", "_set", "_sleeper")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._set = False
        self._sleeper: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._set = True
        self._rouse()

    def _rouse(self) -> None:
        if self._sleeper is not None and not self._sleeper.done():
            self._sleeper.set_result(None)

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set (returns True) or `seconds` have passed (returns False)."""
        if not self._set:
            assert self._sleeper is None, "a wakeup has one sleeper"
            self._sleeper = asyncio.get_running_loop().create_future()
            timer = None if seconds is None else self._clock.call_later(seconds, self._rouse)
            try:
                await self._sleeper
            finally:
                self._sleeper = None
                if timer is not None:
                    timer.cancel()
        was_set, self._set = self._set, False
        return was_set


async def pause(clock: Clock, seconds: float) -> None:
    """Sleep on `clock`."""
    await Wakeup(clock).wait(seconds)
