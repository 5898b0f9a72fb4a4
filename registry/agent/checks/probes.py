"""Runs health probes so that an overloaded agent does not report healthy targets as failed.

Overload should only make a check late. So a probe's timeout starts after it has got a slot, and
does not count stalls of the agent (`registry.agent.outbound.overload`). A probe that finds no free
file descriptor or port has no result.

Three limits apply, each first come, first served:

* All running probes share the file descriptors that are reserved for checks.
* Checks whose previous run was slow may take only three quarters of these slots, so that hanging
  targets leave room for the others.
* Only a few probes may be starting at once: begun a moment ago, and not yet finished. So checks
  that are due together flood neither the event loop nor a target's backlog.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable
from contextlib import nullcontext
from typing import cast

from registry.agent.checks.base import TellsTimeout, timed_out_text
from registry.agent.clock import Clock
from registry.agent.outbound.networks import AddressNotAllowed
from registry.agent.outbound.overload import TargetTimeout, raise_if_exhausted
from registry.agent.telemetry.metrics import Metrics
from registry.config.definition_rules import STATUSES
from registry.errors import Overloaded, RegistryError
from registry.hooks import CheckResult, CheckRunner
from registry.runtime import open_files
from registry.values.catalog import CRITICAL
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: At most `STARTING_MAX` running probes may have started within the last `STARTING_S`.
STARTING_MAX = 64
STARTING_S = 0.025
#: A run that takes this long, or its whole timeout, is slow.
SLOW_S = 1.0
#: A result that is delayed by more than this indicates that the agent is overloaded.
LATE_S = 1.0
#: After this time without a late check, the overload is over. The next overload is logged again.
CALM_S = 300.0

_NO_BOUND = nullcontext()


class Probes:
    """The probes of all checks of one agent."""

    def __init__(self, metrics: Metrics, clock: Clock) -> None:
        self._clock = clock
        in_flight_max = open_files.outgoing_max("checks")
        self._slow = asyncio.Semaphore(in_flight_max * 3 // 4)
        self._in_flight = asyncio.Semaphore(in_flight_max)
        self._start_slots = asyncio.Semaphore(STARTING_MAX)
        metrics.declare(["agent.checks.late"])
        self._late = metrics.counter("agent.checks.late")
        self._last_late_at = -math.inf

    async def run(
        self,
        runner: CheckRunner,
        check_id: str,
        timeout_ns: int,
        late_s: float = 0.0,
        was_slow: bool = False,
        *,
        has_failed: bool = False,
    ) -> tuple[CheckResult | None, bool]:
        """Run a check once, as soon as a slot is free. The run is already `late_s` overdue.

        Returns the result (None if the agent is overloaded) and whether the run was slow.
        `was_slow` and `has_failed` describe the previous run; after a failed run, tracebacks are
        logged only at DEBUG.
        """
        clock = self._clock
        due = clock.monotonic() - late_s
        async with self._slow if was_slow else _NO_BOUND, self._in_flight:
            # Try a second time if the check failed while the agent was stalled. The stall may be
            # the cause: the target drops an idle connection, or a library's own timeout fires.
            for _ in range(2):
                await self._start_slots.acquire()
                began, slot = clock.monotonic(), _StartSlot(self._start_slots, clock)
                timeout = TargetTimeout(timeout_ns / SECOND, clock)
                try:
                    result = await _run_once(runner, check_id, timeout_ns, timeout, has_failed)
                except Overloaded as error:
                    self._note_late(check_id, str(error))
                    return None, was_slow
                finally:
                    slot.end()
                if result.status != CRITICAL or timeout.lost_s <= LATE_S or timeout.has_expired:
                    break
        if (late_s := began - due + timeout.lost_s) > LATE_S:
            self._note_late(check_id, f"delayed by {late_s:.1f}s")
        return result, timeout.has_expired or clock.monotonic() - began - timeout.lost_s >= SLOW_S

    def _note_late(self, check_id: str, reason: str) -> None:
        self._late.add(1)
        now = self._clock.monotonic()
        if now - self._last_late_at > CALM_S:
            text = "checks are late because this agent is overloaded: check=%s reason=%s"
            logger.warning(text, check_id, reason)
        self._last_late_at = now


class _StartSlot:
    """Counts a probe towards `STARTING_MAX`, until `STARTING_S` has passed or `end` is called."""

    def __init__(self, slots: asyncio.Semaphore, clock: Clock) -> None:
        self._slots = slots
        self._has_ended = False
        self._timer = clock.call_later(STARTING_S, self.end)

    def end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._timer.cancel()
            self._slots.release()


class NotProbed(CheckResult, frozen=True):
    """The result of a check whose target this agent may not connect to."""


async def _run_once(
    runner: CheckRunner, check_id: str, timeout_ns: int, timeout: TargetTimeout, has_failed: bool
) -> CheckResult:
    """Run the check once. Every error but `Overloaded` becomes a critical result."""
    try:
        async with timeout:
            # Only a plugin's `run` may be plain, and an `IsolatedRunner` wraps it.
            result = await cast("Awaitable[CheckResult]", runner.run())
    except TimeoutError:
        if isinstance(runner, TellsTimeout):
            return runner.timed_out(timeout_ns)
        return CheckResult(CRITICAL, timed_out_text(timeout_ns))
    except Overloaded:
        raise
    except AddressNotAllowed as error:
        return NotProbed(CRITICAL, str(error))
    except Exception as error:
        raise_if_exhausted(error)
        if not isinstance(error, RegistryError):  # a `RegistryError` needs no traceback
            level = logging.DEBUG if has_failed else logging.ERROR
            logger.log(level, "check failed to run: check=%s", check_id, exc_info=True)
        return CheckResult(CRITICAL, str(error) or type(error).__name__)
    if not isinstance(result, CheckResult) or result.status not in STATUSES:
        return CheckResult(CRITICAL, f"the check's kind returned no valid result: {result!r}")
    return result
