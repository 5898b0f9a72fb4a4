"""Intervals of checks, and thresholds for their results; the tests move time by hand."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from registry.agent.checks.base import Report
from registry.agent.checks.probes import Probes
from registry.agent.checks.scheduler import (
    CheckScheduler,
    StartQueue,
    counted_result,
    run_check,
)
from registry.agent.clock import LoopClock
from registry.agent.records import LocalCheck
from registry.agent.telemetry.metrics import Metrics
from registry.errors import RegistryError
from registry.hooks import CheckResult
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND
from support.agents.probes import run_once
from support.timing.manual_clock import ManualClock

PASS, WARN, FAIL = (CheckResult(each, each) for each in ("passing", "warning", "critical"))


class Scripted:
    """A check that returns the given results in order, then repeats the last one."""

    def __init__(self, *results: CheckResult | Exception) -> None:
        self.results = list(results)
        self.runs = 0
        self.running = 0
        self.most_at_once = 0
        self.gate: asyncio.Event | None = None

    async def run(self) -> CheckResult:
        self.runs += 1
        self.running += 1
        self.most_at_once = max(self.most_at_once, self.running)
        try:
            if self.gate is not None:
                await self.gate.wait()
        finally:
            self.running -= 1
        result = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(result, Exception):
            raise result
        return result


@asynccontextmanager
async def running(
    runner: object, definition: CheckDefinition, clock: ManualClock, report: Report
) -> AsyncIterator[None]:
    check, rng = LocalCheck(definition, "", "api", runner), random.Random(1)  # type: ignore[arg-type]
    starts = StartQueue(clock, rng)
    probes = Probes(Metrics(), LoopClock())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(
            run_check(
                check, report, lambda _: None, clock=clock, rng=rng, starts=starts, probes=probes
            )
        )
        yield
        task.cancel()


async def test_runs_at_its_interval() -> None:
    clock = ManualClock()
    runner = Scripted(PASS)
    reported = []
    async with running(
        runner, CheckDefinition(id="c", interval_ns=10 * SECOND), clock, reported.append
    ):
        await clock.advance(0.4)
        assert runner.runs == 0
        await clock.advance(9.6)
        assert runner.runs == 1
        await clock.advance(30)
        assert runner.runs == 4
    assert reported == [PASS] * 4


@pytest.mark.parametrize(("interval_s", "wakeups_a_second"), [(1, 16), (4, 16), (5, 2), (10, 2)])
async def test_checks_share_their_wakeups_and_keep_their_interval(
    interval_s: int, wakeups_a_second: int
) -> None:
    clock = ManualClock()
    definition = CheckDefinition(id="c", interval_ns=interval_s * SECOND)
    times: list[list[float]] = [[] for _ in range(16)]
    async with AsyncExitStack() as stack:
        for own in times:
            await clock.advance(1 / 16)
            await stack.enter_async_context(
                running(
                    Scripted(PASS),
                    definition,
                    clock,
                    lambda _, own=own: own.append(clock.monotonic()),
                )
            )
        await clock.advance(5 * interval_s)
    assert len({time % 1 for own in times for time in own[1:]}) == wakeups_a_second
    assert {own[3] - own[2] for own in times} == {interval_s}


async def test_never_overlaps_itself() -> None:
    clock = ManualClock()
    runner = Scripted(PASS)
    runner.gate = asyncio.Event()
    async with running(
        runner, CheckDefinition(id="c", interval_ns=SECOND), clock, lambda result: None
    ):
        await clock.advance(20)
        assert (runner.runs, runner.most_at_once) == (1, 1)
        runner.gate.set()
        await clock.advance(2)
        assert runner.runs > 1
    assert runner.most_at_once == 1


@pytest.mark.parametrize(
    ("thresholds", "results", "statuses"),
    [
        ((0, 0, 0), "cpcwp", "pcwp"),
        ((3, 0, 0), "cpppp", "ccpp"),
        ((3, 0, 0), "cppcppp", "cccccp"),
        ((3, 0, 0), "cwpw", "ccw"),  # a warning counts as a success
        ((0, 0, 3), "pcccc", "ppcc"),
        ((0, 0, 3), "pccpccc", "pppppc"),
        ((0, 2, 3), "pcccc", "pwcc"),
        ((0, 1, 3), "cccc", "ccc"),  # a failure never improves the status
    ],
)
def test_thresholds(thresholds: tuple[int, int, int], results: str, statuses: str) -> None:
    """`results` starts with the first status of the check."""
    definition = CheckDefinition(
        success_before_passing=thresholds[0],
        failures_before_warning=thresholds[1],
        failures_before_critical=thresholds[2],
    )
    first, *others = ({"p": PASS, "w": WARN, "c": FAIL}[letter] for letter in results)
    check = LocalCheck(definition, "", "api", status=first.status)
    found = ""
    for result in others:
        if counted := counted_result(check, result):
            check.status = counted.status
        found += check.status[0]
    assert found == statuses


async def test_results_below_the_threshold_are_not_reported() -> None:
    clock = ManualClock()
    runner = Scripted(FAIL, PASS, PASS, PASS)
    reported = []
    definition = CheckDefinition(id="c", interval_ns=SECOND, success_before_passing=3)
    async with running(runner, definition, clock, reported.append):
        await clock.advance(1)
        await clock.advance(2)
        assert reported == [FAIL]
        await clock.advance(1)
    assert reported == [FAIL, PASS]


@pytest.mark.parametrize(
    ("error", "output"),
    [(ValueError("no such record"), "no such record"), (KeyError(), "KeyError")],
)
async def test_a_check_that_raises_is_critical(error: Exception, output: str) -> None:
    assert await run_once(Scripted(error), SECOND) == CheckResult("critical", output)


@pytest.mark.parametrize("result", [None, "passing", CheckResult("odd", "")])
async def test_an_invalid_result_is_critical(result: object) -> None:
    found = await run_once(Scripted(result), SECOND)  # type: ignore[arg-type]
    assert found.status == "critical"
    assert "no valid result" in found.output


async def test_a_check_without_timed_out_is_cancelled_at_its_timeout() -> None:
    runner = Scripted(PASS)
    runner.gate = asyncio.Event()
    found = await run_once(runner, SECOND // 20)
    assert found == CheckResult("critical", "Timed out (50ms) running check")
    assert runner.running == 0


class Following:
    """A check that reports by itself, and fails once."""

    def __init__(self) -> None:
        self.starts = 0

    async def run(self) -> CheckResult:
        raise NotImplementedError

    async def follow(self, report: Callable[[CheckResult], None]) -> None:
        self.starts += 1
        if self.starts == 1:
            raise RegistryError("lost it")
        report(PASS)
        await asyncio.Event().wait()


async def test_a_follower_is_restarted_after_it_fails() -> None:
    clock = ManualClock()
    runner = Following()
    reported = []
    async with running(runner, CheckDefinition(id="c"), clock, reported.append):
        await clock.settle()
        assert reported == [CheckResult("critical", "lost it")]
        await clock.advance(10)
    assert reported[1:] == [PASS]


async def test_scheduler_replaces_and_stops_jobs() -> None:
    scheduler = CheckScheduler()
    log = []

    def job(name: str) -> Callable[[], object]:
        async def work() -> None:
            log.append(f"{name} starts")
            try:
                await asyncio.Event().wait()
            finally:
                log.append(f"{name} ends")

        return work

    scheduler.start("early", job("early"))  # type: ignore[arg-type]
    async with asyncio.TaskGroup() as group:
        task = group.create_task(scheduler.run())
        await ManualClock().settle()
        scheduler.start("a", job("a1"))  # type: ignore[arg-type]
        await ManualClock().settle()
        scheduler.start("a", job("a2"))  # type: ignore[arg-type]
        await ManualClock().settle()
        scheduler.stop("early")
        scheduler.stop("unknown")
        await ManualClock().settle()
        assert log == ["early starts", "a1 starts", "a1 ends", "a2 starts", "early ends"]
        assert len(scheduler) == 1
        task.cancel()
    assert log[-1] == "a2 ends"
