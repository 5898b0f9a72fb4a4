"""Runs one probe of a check, as an agent does."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from registry.agent.checks.base import CheckContext, NeedsContext
from registry.agent.checks.probes import Probes
from registry.agent.clock import LoopClock
from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.scripts import Scripts
from registry.agent.telemetry.metrics import Metrics
from registry.hooks import CheckResult, CheckRunner
from registry.values.text.durations import SECOND
from support.agents.local_agent import make_local
from support.timing.manual_clock import ManualClock


def bound[R](runner: R, dialer: Dialer, scripts: Scripts | None = None) -> R:
    """Return the runner, after it has received its context."""
    if isinstance(runner, NeedsContext):
        local = make_local(ManualClock())
        scripts = scripts or local.runs.scripts
        runner.bind(CheckContext("c", "n1", 4096, local, None, LoopClock(), dialer, scripts))
    return runner


@contextmanager
def with_runner[R](runner: R) -> Iterator[R]:
    """Like `bound`, for a runner of programs. The runner ends with the block."""
    with closing(Dialer()) as dialer, closing(Scripts()) as scripts:
        yield bound(runner, dialer, scripts)


async def run_once(runner: CheckRunner, timeout_ns: int = 30 * SECOND) -> CheckResult:
    result, _ = await Probes(Metrics(), LoopClock()).run(runner, "c", timeout_ns)
    assert result is not None, "the run was blamed on the agent"
    return result
