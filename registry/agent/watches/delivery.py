"""Passes the latest data of one watch to its handler, and tries again after a failure."""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from registry.agent.clock import Clock, Wakeup, pause
from registry.agent.watches.calls import HandlerCalls
from registry.agent.watches.failures import FAILING_S_MIN, FailureStreak
from registry.agent.watches.status import HandlerFailed, WatchStatus
from registry.errors import RegistryError
from registry.plugins.instances import StillHangs
from registry.plugins.isolation import IsolatedHandler
from registry.runtime.backoff import Backoff
from registry.runtime.tasks import task_group
from registry.runtime.wall_clock import now_ms
from registry.values.definitions import WatchDefinition
from registry.values.telemetry.log_fields import LogFields, Quoted

logger = logging.getLogger("registry.agent")

#: The pauses before a handler gets the same data again.
RETRIES = Backoff(1.0, 30.0)

_HANGS = f"the handler has not ended after {FAILING_S_MIN:g} s, and later changes wait for it"


class Delivery:
    """Calls one handler, never twice at once. Await `run` in a task; it may be restarted."""

    def __init__(
        self,
        definition: WatchDefinition,
        handle: Callable[[int, bytes], Awaitable[None]],
        clock: Clock,
        streak: FailureStreak,
    ) -> None:
        self.streak = streak
        self._clock = clock
        self._definition = definition
        self.handle = handle
        self.status = WatchStatus()
        #: The data of the latest `offer`.
        self.data: bytes | None = None
        #: Set while the watch should look for newer data.
        self.wants_data = asyncio.Event()
        self.wants_data.set()
        self._index = 0
        self._is_replaceable = True
        self._offered = Wakeup(clock)
        self._failures = 0  # in a row; 0 unless a retry is due

    async def offer(self, index: int, data: bytes, *, is_replaceable: bool = True) -> None:
        """Have the handler called with this data, and return when newer data is wanted.

        If the call is retried, replaceable data gives way to the next offer.
        """
        self._index = index
        self.data = data
        self._is_replaceable = is_replaceable
        self._offered.set()
        if not (self._failures and is_replaceable):
            self.wants_data.clear()
            await self.wants_data.wait()

    def replace_handler(self, handle: Callable[[int, bytes], Awaitable[None]]) -> None:
        """Close the handler, and use `handle` once the handler's last call has ended."""
        if isinstance(handle, IsolatedHandler) and isinstance(self.handle, IsolatedHandler):
            handle.continue_from(self.handle)
        self.close_handler()
        self.handle = handle

    def close_handler(self) -> None:
        """Let a plugin close what it has created for this watch."""
        if isinstance(self.handle, IsolatedHandler):
            self.handle.close()

    @property
    def has_failed(self) -> bool:
        return self.status.result in ("failed", "retrying")

    def rerun_if_failed(self) -> None:
        """Have the handler called with the latest state if its last run failed. Not for events."""
        if self.has_failed and self._definition.type != "event":
            self._offered.set()

    async def run(self, calls: HandlerCalls, rng: random.Random) -> None:
        """Call the handler after each offer and for each retry, until cancelled."""
        while True:
            pause_s = RETRIES.pause_s(self._failures - 1, rng) if self._failures else None
            is_new = await self._offered.wait(pause_s)
            assert self.data is not None, "a call follows an offer"
            async with self.reporting_a_hang():
                await calls.finish(self._definition, self._call(self._index, self.data, is_new))

    @asynccontextmanager
    async def reporting_a_hang(self) -> AsyncIterator[None]:
        """Report the watch while the block waits too long for the handler.

        The handler is not stopped, because it may be in the middle of its work.
        """

        async def report() -> None:
            await pause(self._clock, FAILING_S_MIN)
            self.status.error = _HANGS
            logger.error("watch handler hangs: watch=%r error=%r", self._definition.label, _HANGS)
            self.streak.set_hanging(True)

        try:
            async with task_group() as group:
                timer = group.create_task(report())
                yield
                timer.cancel()
        finally:
            self.streak.set_hanging(False)

    async def _call(self, index: int, data: bytes, is_new: bool) -> None:
        self.status.runs += 1
        self.status.last_run_ms = now_ms()
        self.status.result = "running"
        try:
            await self.handle(index, data)
        except Exception as error:  # a plugin's failure must not stop the watch
            self._note_failure(error, is_new=is_new)
            self.streak.failed()
        else:
            self.streak.succeeded()
            self._note_success()
        if self._is_replaceable or (data is self.data and not self._failures):
            self.wants_data.set()

    def _note_success(self) -> None:
        if self.status.error:
            logger.info("watch handler has recovered: watch=%r", self._definition.label)
        self._failures = 0
        self.status.result = "ok"
        self.status.error = ""

    def _note_failure(self, error: Exception, *, is_new: bool) -> None:
        watch = self._definition
        if isinstance(error, HandlerFailed):
            failure = error
        elif isinstance(error, StillHangs):
            failure = HandlerFailed(str(error))
        else:  # the text of a plugin's error might quote a secret
            failure = HandlerFailed("error in the plugin", LogFields(cause=Quoted(error)))
        will_retry = watch.always_retry or (failure.is_transient and watch.type != "event")
        will_retry |= isinstance(error, StillHangs)  # the handler has not seen this data
        needs_reload = not will_retry and watch.type != "event"
        if is_new or str(failure) != self.status.error:
            logger.log(
                logging.WARNING if will_retry else logging.ERROR,
                "watch handler failed: watch=%r error=%r will_retry=%s %s; `registry reload` runs "
                "the handler again"
                if needs_reload
                else "watch handler failed: watch=%r error=%r will_retry=%s %s",
                watch.label,
                str(failure),
                will_retry,
                failure.details,
                exc_info=None if isinstance(error, HandlerFailed | RegistryError) else error,
            )
        self._failures = self._failures + 1 if will_retry else 0
        self.status.result = "retrying" if will_retry else "failed"
        self.status.error = str(failure)
