"""A change of a check's status is logged once, with its output."""

from itertools import count

import pytest

from registry.agent.local.state import LocalState
from registry.config.values import AgentConfig
from registry.hooks import CheckResult, CheckType
from registry.values.definitions import CheckDefinition
from registry.values.telemetry.log_fields import log_line
from support.agents.local_agent import SECOND, running
from support.timing.manual_clock import ManualClock


@pytest.fixture(autouse=True)
def _info(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "registry")


async def test_reports_and_the_expiry_of_a_ttl(
    local: LocalState, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    async with running(local):
        await local.add_check(CheckDefinition(id="t", name="t", ttl_ns=10 * SECOND))
        for status in ("critical", "critical", "warning", "warning", "passing", "passing"):
            local.runs.update_ttl("t", status, 'a "b"\nc')
        await clock.advance(10)
        await clock.advance(60)
    lines = [(each.levelname, *log_line(each)[1:]) for each in caplog.records]
    fields = {"check": "t", "output": 'a "b"\nc'}
    assert lines[:3] == [
        ("WARNING", "Check is now critical", fields),
        ("WARNING", "Check is now warning", fields),
        ("INFO", "Check is now passing", fields),
    ]
    [(_, message, fields)] = lines[3:]
    assert (message, fields["output"][:11]) == ("Check is now critical", "TTL expired")


@pytest.mark.parametrize(
    ("error", "lines"),
    [
        (None, ['Check is now critical: check=c output="run 0"']),
        (TimeoutError, ["Check is now critical"]),
        (ValueError, ["check failed to run", 'Check is now critical: check=c output="run 0"']),
    ],
)
async def test_a_check_that_keeps_failing(
    clock: ManualClock,
    caplog: pytest.LogCaptureFixture,
    error: type[Exception] | None,
    lines: list[str],
) -> None:
    runs = count()

    class Runner:
        async def run(self) -> CheckResult:
            output = f"run {next(runs)}"
            if error:
                raise error(output)
            return CheckResult("critical", output)

    kind = CheckType(
        key="own", type_name="own", settings=object, create=lambda settings, definition: Runner()
    )
    local = LocalState(AgentConfig(), {"own": kind}.get, clock=clock)
    async with running(local):
        check = CheckDefinition(id="c", name="c", plugin_type="own", interval_ns=SECOND)
        await local.add_check(check)
        await clock.advance(10)
    assert next(runs) > 5
    found = zip(caplog.messages, lines, strict=True)
    assert [message[: len(line)] for message, line in found] == lines
