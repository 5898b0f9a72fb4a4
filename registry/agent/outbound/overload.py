"""Keeps the agent from blaming a check's target when the agent itself is overloaded.

`TargetTimeout` does not count the time that the agent loses. `raise_if_exhausted` recognizes the
errors that mean that this machine has run out of something.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import TracebackType

from registry.agent.clock import Clock, ScheduledCall
from registry.errors import Overloaded
from registry.runtime.fairness.budget import expire

#: `TargetTimeout` splits its time limit into this many consecutive timers.
STEPS = 20
#: Extra short steps at the end of a timeout, to read a response that has already arrived.
LAST_STEPS, LAST_STEP_S = 5, 0.005
#: A probe that waits longer than this for the agent itself (`own_time`) raises `Overloaded`.
OWN_TIME_S_MAX = 60.0

_EXHAUSTED = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})

_current: ContextVar[TargetTimeout | None] = ContextVar("target_timeout", default=None)


class TargetTimeout:
    """Like `asyncio.timeout`, but the time runs only while the agent could notice a response.

    The timeout is split into `STEPS` timers, each started when the previous timer fires. So a stall
    of the event loop or of the process, however long, uses up one step at most, and a busy loop
    gets at least one turn for each step. A target that hangs still runs out of steps.

    Raises `TimeoutError`, or `Overloaded` if a wait in `own_time` does not end.
    """

    _timer: ScheduledCall

    def __init__(self, seconds: float, clock: Clock) -> None:
        #: Seconds that did not count towards the timeout, because the agent caused the delay.
        self.lost_s = 0.0
        self._step_s = seconds / STEPS
        self._clock = clock
        self._steps = 0
        self._is_paused = False
        self._limit = asyncio.timeout(None)

    @property
    def has_expired(self) -> bool:
        return self._limit.expired()

    async def __aenter__(self) -> None:
        await self._limit.__aenter__()
        self._token = _current.set(self)
        self._begin_step()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._timer.cancel()
        del self._timer  # break the reference cycle through the timer's context
        _current.reset(self._token)
        self.lost_s += max(0.0, self._clock.monotonic() - self._due)
        try:
            await self._limit.__aexit__(kind, error, traceback)
        except TimeoutError:
            if self._is_paused:
                raise Overloaded("the agent could not start the check") from None
            raise

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._timer.cancel()
        self._is_paused, self._due = True, self._clock.monotonic()
        self._timer = self._clock.call_later(OWN_TIME_S_MAX, lambda: expire(self._limit))
        try:
            yield
        finally:
            if not self.has_expired:
                self._timer.cancel()
                self._is_paused = False
                self.lost_s += self._clock.monotonic() - self._due
                self._begin_step()

    def restart(self) -> None:
        self._steps = 0

    def _begin_step(self) -> None:
        step_s = self._step_s if self._steps < STEPS else LAST_STEP_S
        self._due = self._clock.monotonic() + step_s
        self._timer = self._clock.call_later(step_s, self._end_step)

    def _end_step(self) -> None:
        self._steps += 1
        if self._steps < STEPS + LAST_STEPS:
            self.lost_s += max(0.0, self._clock.monotonic() - self._due)
            self._begin_step()
        else:
            expire(self._limit)


@contextmanager
def own_time() -> Iterator[None]:
    """Pause the task's `TargetTimeout`, if any, for a wait that is the agent's own fault."""
    if (timeout := _current.get()) is None:
        yield
    else:
        with timeout.paused():
            yield


def restart_timeout() -> None:
    """Give the task's `TargetTimeout`, if any, all its steps again."""
    if (timeout := _current.get()) is not None:
        timeout.restart()


def raise_if_exhausted(error: BaseException | None) -> None:
    """Raise `Overloaded` if the error or its cause is a lack of files or memory."""
    while error is not None:
        if isinstance(error, OSError) and error.errno in _EXHAUSTED:
            raise Overloaded(os.strerror(error.errno).lower()) from error
        error = error.__cause__


def raise_if_out_of_files() -> None:
    """Raise `Overloaded` if no socket can be opened. Some libraries misreport this condition."""
    try:
        socket.socket().close()
    except OSError as error:
        raise_if_exhausted(error)
