"""Script checks: the exit status of a program is the state, its output is the check's output."""

import signal

from registry.agent.checks.base import BoundRunner, builtin_type, timed_out_text
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart
from registry.config import check_types
from registry.errors import Overloaded
from registry.hooks import CheckResult, CheckStatus
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.definitions import CheckDefinition

#: States by exit status; any other status, or an exit by a signal, is critical.
EXIT_STATUSES: dict[int, CheckStatus] = {0: PASSING, 1: WARNING}
#: How long a check keeps its status while the agent lacks the processes or files to run it.
BLOCKED_S_MAX = 30.0

_STILL_OPEN = (
    "The script was killed, but a process that it started still has its output open. "
    "The check runs again when that process has ended."
)


class ScriptRunner(BoundRunner):
    """Runs the program without a shell."""

    def __init__(self, definition: CheckDefinition) -> None:
        if not definition.args:
            raise ValueError("a script check needs args")
        super().__init__(definition)
        self._args = definition.args
        self._output = OutputTail(definition.output_max_size)
        self._is_waiting = False
        self._blocked_until: float | None = None  # set while each run ends with `Overloaded`

    async def run(self) -> CheckResult:
        """Run the program. Cancelling this call kills its process group."""
        self._is_waiting = True
        await self.context.scripts.wait_for_killed_run(self._args, self.definition.id)
        self._is_waiting = False
        self._output = OutputTail(self.context.output_bytes_max)
        deadline = self._blocked_until
        self._blocked_until = None
        try:
            status = await self.context.scripts.run(self._args, self._output, self.definition.id)
        except CannotStart as error:
            return CheckResult(CRITICAL, str(error))
        except Overloaded as error:
            now = self.context.clock.monotonic()
            self._blocked_until = deadline or now + BLOCKED_S_MAX
            if now < self._blocked_until:
                raise
            return CheckResult(CRITICAL, f"The agent cannot run the script: {error}")
        if status < 0:
            ending = f"The script was ended by signal {-status} ({signal.strsignal(-status)})"
            return CheckResult(CRITICAL, f"{ending}\n\n{self._output.marked_text()}".rstrip())
        return result_of_exit(status, self._output)

    def timed_out(self, timeout_ns: int) -> CheckResult:
        """Include the output up to the timeout: it usually shows where the script hangs."""
        parts = [timed_out_text(timeout_ns), self._output.marked_text()]
        if self._is_waiting:
            parts.insert(1, _STILL_OPEN)
        return CheckResult(CRITICAL, "\n\n".join(filter(None, parts)))


def result_of_exit(status: int, output: OutputTail) -> CheckResult:
    """Return the result of a check whose program has exited with this status."""
    text = output.marked_text()
    if status != 0 and not text.strip():
        text = f"The script exited with status {status} and printed nothing"
    return CheckResult(EXIT_STATUSES.get(status, CRITICAL), text)


CHECK_TYPE = builtin_type(check_types.SCRIPT, ScriptRunner, type_name="script")
