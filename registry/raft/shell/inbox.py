"""The input that waits for the loop's next step: ticks of the clock, messages and requests.

The core receives messages and requests only within a step, never inside a callback.

All due ticks are counted before any other input, so that the core never takes an old contact for a
recent one. After a gap of many ticks (the process or the machine was paused) the core ends its
leases before it answers any read (R-37).

Ticks are counted, not awaited: one timer wakes the loop at the first tick that has work.
"""

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from registry.errors import Rejected, Unavailable
from registry.raft.core import RaftCore
from registry.raft.messages import AnyMessage, AppendRequest
from registry.raft.shell.requests import fail
from registry.raft.shell.settings import RaftSettings

logger = logging.getLogger("registry.raft")

#: Clock jumps shorter than this are logged only as DEBUG. With the short timeouts of `-dev`, even
#: normal pauses count as jumps.
_PAUSE_WARNING_MS = 200

#: How many pauses of the process `Ticks.time_of` remembers.
_PAUSES_MAX = 64

#: Timers of the event loop count whole milliseconds, and may fire that much too early.
_TIMER_MARGIN_S = 0.001

_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", None)

#: Seconds of a monotonic clock, including time in suspend if the platform allows (R-37).
_steady_clock = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)


class Inbox:
    """Messages from peers and requests of this server, in order of arrival.

    Holds at most `messages_max` messages; further ones are dropped and counted in `dropped` (R-5).
    """

    def __init__(self, messages_max: int) -> None:
        self.dropped = 0
        self._messages_max = messages_max
        self._messages: list[AnyMessage] = []
        self._requests: list[Callable[[], object]] = []
        self._is_due = False
        self._sleep: asyncio.Future[None] | None = None

    def receive(self, message: AnyMessage) -> None:
        if len(self._messages) >= self._messages_max:
            self.dropped += 1
            return
        self._messages.append(message)
        self.wake()

    def submit(self, request: Callable[[], object]) -> None:
        """Call `request` in the Raft loop's next step."""
        self._requests.append(request)
        self.wake()

    async def call(self, begin: Callable[[asyncio.Future[Any]], None]) -> None:
        """Run `begin(future)` in the next step, and wait for the future. If `begin` raises
        `Rejected` or `Unavailable`, the error is raised here."""
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        def attempt() -> None:
            if future.done():
                return  # the caller was cancelled before the step
            try:
                begin(future)
            except (Rejected, Unavailable) as error:
                fail(future, error)

        self.submit(attempt)
        await future

    def wake(self) -> None:
        """Make the Raft loop take another step."""
        self._is_due = True
        if self._sleep is not None and not self._sleep.done():
            self._sleep.set_result(None)

    async def wait(self) -> None:
        """Wait until the Raft loop has work for another step."""
        if self._is_due:
            await asyncio.sleep(0)  # there is work left; let other tasks run first
        else:
            self._sleep = asyncio.get_running_loop().create_future()
            await self._sleep
        self._is_due = False

    def take_messages(self, entries_max: int) -> list[AnyMessage]:
        """Remove and return the oldest messages, until they contain `entries_max` log entries. The
        rest stays for the next step."""
        if not self._messages:
            return []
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

    def take_requests(self) -> list[Callable[[], object]]:
        requests, self._requests = self._requests, []
        return requests


class Ticks:
    """Turns clock time into ticks for the core, and calls `wake` when a tick has work.

    `clock` returns seconds. Ticking stops on a leader without peers, which has no timeouts.
    """

    def __init__(
        self, settings: RaftSettings, clock: Callable[[], float] | None, wake: Callable[[], None]
    ) -> None:
        self.clock = clock or _steady_clock
        self._wake = wake
        self._tick_s = settings.tick_ms / 1000
        self._late_ticks_max = max(1, settings.election_ticks // 2)
        # Wake at least this often. After a longer sleep, a follower could not tell whether it was
        # paused itself or the leader was silent.
        self._sleep_ticks_max = max(1, settings.election_ticks // 4)
        #: The time of the next tick; infinite while ticking is stopped.
        self.next_at_s = math.inf
        self._count = 0  # ticks passed to the core
        self._wakes_at = 0  # the tick count at which the timer fires
        self._timer: asyncio.TimerHandle | None = None
        # For each pause: the tick count at that time, and how many ticks were skipped.
        self._pauses: deque[tuple[int, int]] = deque(maxlen=_PAUSES_MAX)

    def advance(self, core: RaftCore) -> bool:
        """Pass all due ticks to the core. Returns whether there were any."""
        late_s = self.clock() - self.next_at_s
        if late_s < 0:
            return False
        ticks = 1 + int(late_s / self._tick_s)
        self.next_at_s += ticks * self._tick_s
        ticks_max = self._late_ticks_max + max(0, self._wakes_at - self._count - 1)
        if ticks > ticks_max:
            jump_ms = ticks * self._tick_s * 1000
            logger.log(
                logging.DEBUG if jump_ms < _PAUSE_WARNING_MS else logging.WARNING,
                "the clock jumped by %d ms: the process or the machine was paused",
                jump_ms,
            )
            # Messages that arrived during the pause are not handled yet. So the jump ends all
            # leases, but must not make the timeouts expire by itself.
            core.clock_jumped()
            self._pauses.append((self._count, ticks - self._late_ticks_max))
            ticks = self._late_ticks_max
        self._count += ticks
        core.tick(ticks)
        return True

    def start(self) -> None:
        """Start ticking, if it was stopped."""
        if self.next_at_s == math.inf:
            self.next_at_s = self.clock() + self._tick_s

    def sleep(self, ticks: int | None) -> None:
        """Wake the loop when `ticks` more ticks are due. None stops ticking."""
        if ticks is None:
            self.next_at_s = math.inf
            self._cancel_timer()
            return
        ticks = min(ticks, self._sleep_ticks_max)
        # Keep the current timer if it fires at the wanted tick or at the next tick. A busy leader
        # would otherwise reset the timer for every write.
        if self._timer is not None and self._wakes_at - self._count in (1, ticks):
            return
        self._cancel_timer()
        self._wakes_at = self._count + ticks
        delay_s = self.next_at_s + (ticks - 1) * self._tick_s - self.clock() + _TIMER_MARGIN_S
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def time_of(self, ticks_ago: int) -> float:
        """Return the `clock` time, in seconds, of the tick that was `ticks_ago` ticks ago."""
        left_out = sum(ticks for at, ticks in self._pauses if at >= self._count - ticks_ago)
        return self.next_at_s - (1 + ticks_ago + left_out) * self._tick_s

    def _on_timer(self) -> None:
        self._timer = None
        self._wake()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
