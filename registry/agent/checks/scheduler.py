"""Runs checks at their intervals, and decides which results count.

Each check has its own task in one task group. A check therefore never overlaps itself, a slow check
does not delay others, and no check outlives the agent. If a check raises an exception, it becomes
critical with the exception's text, and the others continue.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine
from typing import cast

from registry.agent.checks.base import Follower, Report, TellsTimeout, timed_out_text, timeout_of
from registry.agent.clock import Clock, pause
from registry.config.definition_rules import STATUSES
from registry.config.definitions import CheckDefinition
from registry.errors import RegistryError
from registry.hooks import CheckResult, CheckRunner
from registry.values.catalog import CRITICAL, WARNING
from registry.values.durations import SECOND

logger = logging.getLogger("registry.agent")

#: The first run starts after a random part of the interval (at least this part), so that checks
#: that were registered together do not always run together. The minimum lets the registration be
#: answered first.
FIRST_RUN_MIN = 0.05
#: Pause before a `Follower` that failed is started again.
FOLLOW_RETRY_SECONDS = 10.0

Job = Callable[[], Coroutine[None, None, None]]


class Threshold:
    """Accepts a result after enough successes or failures in a row.

    The first result is always accepted.
    """

    def __init__(self, check_id: str, definition: CheckDefinition) -> None:
        self._check_id = check_id
        self._needed = {
            True: definition.success_before_passing,
            False: definition.failures_before_critical,
        }
        self._seen = dict(self._needed)
        self._before_warning = definition.failures_before_warning

    def accepted(self, result: CheckResult) -> CheckResult | None:
        """Return the result if it is accepted, a warning in its place, or None."""
        if self.accepts(result.status):
            return result
        if result.status == CRITICAL and 0 < self._before_warning <= self._seen[False]:
            return CheckResult(WARNING, result.output)
        return None

    def accepts(self, status: str) -> bool:
        success = status != CRITICAL
        self._seen[success] += 1
        self._seen[not success] = 0
        if self._seen[success] >= self._needed[success]:
            if success:
                logger.debug("Check status updated: check=%s status=%s", self._check_id, status)
            else:
                logger.warning("Check is now critical: check=%s", self._check_id)
            return True
        outcome, kind = ("passed", "success") if success else ("failed", "failure")
        logger.warning(
            "Check %s but has not reached %s threshold: check=%s status=%s count=%d threshold=%d",
            outcome, kind, self._check_id, status, self._seen[success], self._needed[success],
        )  # fmt: skip
        return False


async def run_once(runner: CheckRunner, check_id: str, timeout_ns: int) -> CheckResult:
    """Run the check once, with a time limit. Every error becomes a critical result."""
    try:
        async with asyncio.timeout(timeout_ns / SECOND):
            result = await runner.run()
    except TimeoutError:
        logger.warning("Timed out running check: check=%s", check_id)
        if isinstance(runner, TellsTimeout):
            return runner.timed_out(timeout_ns)
        return CheckResult(CRITICAL, timed_out_text(timeout_ns))
    except RegistryError as problem:  # its text already says in one line what is wrong
        logger.error("check failed to run: check=%s error=%s", check_id, problem)
        return CheckResult(CRITICAL, str(problem))
    except Exception as problem:
        logger.exception("check failed to run: check=%s", check_id)
        return CheckResult(CRITICAL, str(problem) or type(problem).__name__)
    if not isinstance(result, CheckResult) or result.status not in STATUSES:
        return CheckResult(CRITICAL, f"the check's kind returned no valid result: {result!r}")
    return result


async def run_check(
    runner: CheckRunner,
    definition: CheckDefinition,
    report: Report,
    *,
    clock: Clock,
    chance: random.Random,
) -> None:
    """Run a check until cancelled. `report` receives the accepted results.

    The check runs at its interval, or decides itself when to report (`Follower`).
    """
    if hasattr(runner, "follow"):  # `isinstance` is slow with protocols
        await _follow(cast("Follower", runner), definition.id, report, clock)
        return
    threshold = Threshold(definition.id, definition)
    interval_s = definition.interval_ns / SECOND
    await pause(clock, interval_s * chance.uniform(FIRST_RUN_MIN, 1.0))
    while True:
        result = await run_once(runner, definition.id, timeout_of(definition))
        if (counted := threshold.accepted(result)) is not None:
            report(counted)
        await pause(clock, interval_s)


async def _follow(runner: Follower, check_id: str, report: Report, clock: Clock) -> None:
    while True:
        try:
            await runner.follow(report)
        except Exception as problem:
            logger.exception("check failed: check=%s", check_id)
            report(CheckResult(CRITICAL, str(problem) or type(problem).__name__))
        await pause(clock, FOLLOW_RETRY_SECONDS)


class CheckScheduler:
    """Starts and stops the tasks of checks, in one task group.

    Jobs that are started before `run` begin with it. `stop` cancels a job, which kills its
    processes, and does not wait for it.
    """

    def __init__(self) -> None:
        self._jobs: dict[str, Job] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._group: asyncio.TaskGroup | None = None

    def __len__(self) -> int:
        return len(self._jobs)

    def start(self, check_id: str, job: Job) -> None:
        """Run `job` under this id; replaces an earlier job with the same id."""
        self.stop(check_id)
        self._jobs[check_id] = job
        if self._group is not None:
            self._tasks[check_id] = self._group.create_task(job())

    def stop(self, check_id: str) -> None:
        self._jobs.pop(check_id, None)
        if (task := self._tasks.pop(check_id, None)) is not None:
            task.cancel()

    async def run(self) -> None:
        """Run the jobs until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                self._tasks = {key: group.create_task(job()) for key, job in self._jobs.items()}
                await asyncio.Event().wait()
        finally:
            self._group = None
            self._tasks.clear()
