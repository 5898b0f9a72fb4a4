"""Time limits for the calls that an agent sends to servers.

Most answers come within milliseconds, and a timer costs as much as the rest of a call. So calls get
their timers together, a moment later, if they still wait.
"""

import asyncio
from collections.abc import Awaitable

#: A call gets its timer only if it still waits after this time. So this is the shortest timeout.
_TIMERS_AFTER_S = 0.1


class CallTimeouts:
    """Enforces the timeouts of pending calls. Calls that are answered quickly need no timer."""

    def __init__(self) -> None:
        #: The time limit of each call, with its server.
        self._waiting: dict[asyncio.Timeout, str] = {}
        #: The calls that have no timer yet, with their deadlines.
        self._untimed: dict[asyncio.Timeout, float] = {}
        self._are_timers_due = False

    async def wait[T](self, server: str, answer: Awaitable[T], limit_s: float) -> T:
        """Return the answer of `server`. After `limit_s`, cancel it and raise `TimeoutError`."""
        loop = asyncio.get_running_loop()
        if not self._are_timers_due:
            self._are_timers_due = True
            loop.call_later(_TIMERS_AFTER_S, self._start_timers)
        async with asyncio.Timeout(None) as waiting:
            self._waiting[waiting] = server
            self._untimed[waiting] = loop.time() + limit_s
            try:
                return await answer
            finally:
                del self._waiting[waiting]
                self._untimed.pop(waiting, None)

    def shorten(self, limit_s: float, *, except_at: str) -> None:
        """Shorten all pending calls' timeouts to `limit_s`, except at the server `except_at`."""
        self._start_timers()
        deadline = asyncio.get_running_loop().time() + limit_s
        for waiting, server in self._waiting.items():
            when = waiting.when()
            if server != except_at and when is not None and when > deadline:
                waiting.reschedule(deadline)

    def _start_timers(self) -> None:
        self._are_timers_due = False
        for waiting, deadline in self._untimed.items():
            waiting.reschedule(deadline)
        self._untimed.clear()
