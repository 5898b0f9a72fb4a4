"""TTL checks: the application reports its state, and the check is critical if no report arrives
within the TTL."""

from registry.agent.checks.base import CheckContext, Report, builtin_type
from registry.agent.clock import Wakeup
from registry.config import check_types
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND

_EXPIRED = "TTL expired"
_BEFORE_OUTPUT = " (last output before timeout follows): "

#: If a timer fires more than this late, the agent was stalled.
STALL_S = 0.02
#: If the agent was stalled at a TTL's deadline, it extends the deadline by at least `GRACE_S_MIN`
#: to read the heartbeats that are waiting. It does so at most `GRACES_MAX` times in a row.
GRACE_S_MIN, GRACES_MAX = 0.25, 4


class TtlRunner:
    """Holds the deadline of one check; each `refresh` moves it.

    `refresh` only stores the new deadline. `follow` wakes up at the old deadline and then reads the
    new one, so that frequent reports cost neither a timer nor a wake-up each.

    If the agent is stalled at the deadline, a report may wait in a socket. The application then
    gets the lost time again, up to one TTL.
    """

    def __init__(self, definition: CheckDefinition) -> None:
        self._ttl_s = definition.ttl_ns / SECOND
        self._deadline: float | None = None  # None: expired
        self._expiry = _expiry_after("")
        self._graces = 0

    def bind(self, context: CheckContext) -> None:
        self._clock = context.clock
        self._refreshed = Wakeup(self._clock)
        self._deadline = self._clock.monotonic() + self._ttl_s

    def resume(self, began: float, output: str, has_expired: bool | None) -> CheckResult | None:
        """Continue a TTL that started at `began`. Returns the result if it has already expired."""
        if has_expired is None:  # Consul and version 0.11 say it only in the output
            has_expired = output == _EXPIRED or output.startswith(_EXPIRED + _BEFORE_OUTPUT)
        self._expiry = CheckResult(CRITICAL, output) if has_expired else _expiry_after(output)
        self._deadline = began + self._ttl_s
        if self._deadline > self._clock.monotonic():
            return None
        self._deadline = None
        return self._expiry

    def refresh(self, output: str) -> None:
        """Restart the TTL after a report of the application."""
        self._expiry = _expiry_after(output)
        self._graces = 0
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
            elif -left > STALL_S and self._graces < GRACES_MAX:
                self._graces += 1
                self._deadline += -left + min(max(-left, GRACE_S_MIN), self._ttl_s)
            else:
                self._deadline = None
                report(self._expiry)

    async def run(self) -> CheckResult:
        """Return the result of an expired TTL, because a TTL check runs nothing itself."""
        return self._expiry


def _expiry_after(output: str) -> CheckResult:
    return CheckResult(CRITICAL, _EXPIRED + (output and _BEFORE_OUTPUT + output))


CHECK_TYPE = builtin_type(check_types.TTL, TtlRunner, type_name="ttl")
