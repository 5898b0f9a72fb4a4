"""The input that waits for the driver's next step: ticks of the clock, messages and requests.

The core receives messages and requests only within a step, never inside a callback.

All due ticks are counted before any other input, so that the core never takes an old contact for a
recent one. After a gap of many ticks (the process or the machine was paused) the core ends its
leases before it answers any read (R-37).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable

from registry.raft.core import RaftCore
from registry.raft.messages import AnyMessage, AppendRequest
from registry.raft.shell.settings import RaftSettings

logger = logging.getLogger("registry.raft")

#: Shorter pauses are normal and logged as DEBUG: with the short timeouts of `-dev` they already
#: count as clock jumps.
_PAUSE_WARNING_MS = 200

_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", None)


class Inbox:
    """Messages from peers and requests of this server, in order of arrival.

    Holds at most `messages_max` messages; further ones are dropped and counted in `dropped` (R-5).
    """

    def __init__(self, messages_max: int) -> None:
        self.dropped = 0
        self._messages_max = messages_max
        self._messages: list[AnyMessage] = []
        self._requests: list[Callable[[], None]] = []
        self._is_due = asyncio.Event()

    def receive(self, message: AnyMessage) -> None:
        if len(self._messages) >= self._messages_max:
            self.dropped += 1
            return
        self._messages.append(message)
        self.wake()

    def submit(self, request: Callable[[], None]) -> None:
        """Schedule `request` for the next step."""
        self._requests.append(request)
        self.wake()

    def wake(self) -> None:
        """Schedule the next step."""
        self._is_due.set()

    async def wait(self) -> None:
        """Return when the next step is due."""
        if self._is_due.is_set():
            await asyncio.sleep(0)  # there is work left; let other tasks run first
        else:
            await self._is_due.wait()
        self._is_due.clear()

    def take_messages(self, entries_max: int) -> list[AnyMessage]:
        """Remove and return the oldest messages, until they contain `entries_max` log entries. The
        rest stays for the next step."""
        entries = taken = 0
        while taken < len(self._messages) and entries < entries_max:
            message = self._messages[taken]
            taken += 1
            if isinstance(message, AppendRequest):
                entries += len(message.entries)
        messages = self._messages[:taken]
        del self._messages[:taken]
        if self._messages:
            self.wake()
        return messages

    def take_requests(self) -> list[Callable[[], None]]:
        requests, self._requests = self._requests, []
        return requests


class Ticks:
    """Counts ticks of `settings.tick_ms`; `clock` returns seconds."""

    def __init__(self, settings: RaftSettings, clock: Callable[[], float] | None) -> None:
        self._clock = clock or _steady_clock
        self._tick_ms = settings.tick_ms
        self._tick_s = settings.tick_ms / 1000
        self._ticks_max = max(1, settings.election_ticks // 2)
        self.restart()

    def restart(self) -> None:
        """Start counting from now."""
        self._ticked_at = self._clock()

    async def keep_waking(self, wake: Callable[[], None]) -> None:
        """Call `wake` about once per tick, until cancelled."""
        while True:
            await asyncio.sleep(self._tick_s)
            wake()

    def is_due(self) -> bool:
        return self._clock() - self._ticked_at >= self._tick_s

    def ms_since_last(self) -> float:
        return (self._clock() - self._ticked_at) * 1000

    def advance(self, core: RaftCore) -> None:
        """Pass all due ticks to the core."""
        ticks = int((self._clock() - self._ticked_at) / self._tick_s)
        if ticks <= 0:
            return
        self._ticked_at += ticks * self._tick_s
        if ticks > self._ticks_max:
            jump_ms = ticks * self._tick_ms
            logger.log(
                logging.DEBUG if jump_ms < _PAUSE_WARNING_MS else logging.WARNING,
                "the clock jumped by %d ms: the process or the machine was paused",
                jump_ms,
            )
            # Messages that arrived during the pause are not handled yet. So the jump ends all
            # leases, but must not make the timeouts expire by itself.
            core.clock_jumped()
            ticks = self._ticks_max
        core.tick(ticks)


def _steady_clock() -> float:
    """Seconds of a monotonic clock, including time in suspend if the platform allows (R-37)."""
    return time.clock_gettime(_CLOCK) if _CLOCK is not None else time.monotonic()
