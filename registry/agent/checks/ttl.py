"""TTL checks: the application reports its state, and the check is critical if no report arrives
within the TTL."""

from __future__ import annotations

from registry.agent.checks.base import CheckContext, Report
from registry.agent.clock import Wakeup
from registry.config import check_types
from registry.config.definitions import CheckDefinition
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL
from registry.values.durations import SECOND

_EXPIRED = "TTL expired"
_BEFORE_OUTPUT = " (last output before timeout follows): "


class TtlRunner:
    """Holds the deadline of one check; each `refresh` moves it.

    `refresh` only changes the number. `follow` wakes up at the old deadline and then reads the new
    one, so that frequent reports cost neither a timer nor a wake-up each.
    """

    def __init__(self, definition: CheckDefinition) -> None:
        self._ttl_s = definition.ttl_ns / SECOND
        self._deadline: float | None = None  # None: expired
        self._last_output = ""

    def bind(self, context: CheckContext) -> None:
        self._clock = context.clock
        self._refreshed = Wakeup(self._clock)
        self._deadline = self._clock.monotonic() + self._ttl_s

    def resume(self, began: float, output: str) -> CheckResult | None:
        """Go on with a TTL that began at this time. Returns the result if it has expired."""
        self._last_output = output.removeprefix(_EXPIRED + _BEFORE_OUTPUT)
        if output == _EXPIRED:
            self._last_output = ""
        self._deadline = began + self._ttl_s
        return self._expired() if self._deadline <= self._clock.monotonic() else None

    def refresh(self, output: str) -> None:
        """Restart the TTL after a report of the application."""
        self._last_output = output
        was_expired = self._deadline is None
        self._deadline = self._clock.monotonic() + self._ttl_s
        if was_expired:
            self._refreshed.set()

    async def follow(self, report: Report) -> None:
        while True:
            if self._deadline is None:
                await self._refreshed.wait()
            elif (left := self._deadline - self._clock.monotonic()) > 0:
                await self._refreshed.wait(left)
            else:
                self._deadline = None
                report(self._expired())

    async def run(self) -> CheckResult:
        """Return the result of an expired TTL, because a TTL check runs nothing itself."""
        return self._expired()

    def _expired(self) -> CheckResult:
        last = self._last_output and _BEFORE_OUTPUT + self._last_output
        return CheckResult(CRITICAL, _EXPIRED + last)


CHECK_TYPE = check_types.TTL.run_by(TtlRunner, type_name="ttl")
