"""Runs checks at their intervals, and decides which results count.

Each check has its own task in one task group. A check therefore never overlaps itself, a slow check
does not delay others, and no check outlives the agent. If a check raises an exception, it becomes
critical with the exception's text, and the others continue.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from typing import cast

from msgspec.structs import replace

from registry.agent.checks.base import Follower, Report, timeout_of
from registry.agent.checks.probes import Probes
from registry.agent.clock import Clock, Wakeup, pause
from registry.agent.records import CheckProgress, LocalCheck
from registry.errors import RegistryError
from registry.hooks import CheckResult
from registry.redaction import redact_url
from registry.runtime.supervisor import OnFailure, current_supervisor
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")

#: The random delay before a new check's first run: `FIRST_RUN_S` seconds, or `FIRST_RUN_PART` of
#: its interval if that is shorter. A service that registers itself may not be listening yet.
FIRST_RUN_S = (1.0, 2.0)
FIRST_RUN_PART = (0.05, 1.0)
#: Checks that start together are spaced by `START_GAP_S`, but wait at most `START_WAIT_S_MAX`.
START_GAP_S, START_WAIT_S_MAX = 0.004, 10.0
#: Runs begin at multiples of this time, so that the process wakes once for several runs. A wake-up
#: costs as much as a probe.
TICK_S = 1 / 16
#: A pause between two runs of at least `LONG_PAUSE_S` has a coarser tick, and moves by up to 5 %.
#: First runs keep the fine tick, which preserves their spacing.
LONG_PAUSE_S, LONG_TICK_S = 5.0, 0.5
#: A check starts in a crowd if `CROWD_SIZE` other checks have started within `CROWD_S` before it.
CROWD_SIZE = 3
CROWD_S = 3.0
#: How often a check with neither an interval nor a TTL, such as an alias, records that its state is
#: still current. After a restart, this tells how old the stored state is.
CONFIRM_S = 30.0
#: Pause before a check's `follow` method is restarted after an error.
FOLLOW_RETRY_SECONDS = 10.0
#: Mean pause before retrying a probe that had no result because the agent was overloaded.
OVERLOAD_RETRY_S = 1.0
#: Shortest pause before a run ahead of schedule, so that the service has time to apply a change.
EARLY_RUN_S = 5.0
#: The pause before such a run while the service is out of discovery for a restart.
RESTART_RUN_S = 1.0

Job = Callable[[], Coroutine[None, None, None]]


def period_s(definition: CheckDefinition) -> float:
    """Return how long a result of the check stays valid, in seconds."""
    return (definition.ttl_ns or definition.interval_ns) / SECOND or CONFIRM_S


def counted_result(check: LocalCheck, result: CheckResult) -> CheckResult | None:
    """Apply the check's thresholds: a status changes only after enough equal results in a row.

    Returns the result if it is accepted, a warning in its place, or None to keep the status.
    """
    definition = check.definition
    progress = check.progress
    if result.status == CRITICAL:
        outcome = "failed"
        kind = "failure"
        needed = definition.failures_before_critical
        progress.successes = 0
        count = progress.failures = min(progress.failures + 1, needed)
    else:
        outcome = "passed"
        kind = "success"
        needed = definition.success_before_passing
        progress.failures = 0
        count = progress.successes = min(progress.successes + 1, needed)
    if count >= needed or result.status == check.status:
        return result
    logger.log(
        logging.WARNING if count == 1 else logging.DEBUG,
        "Check %s but has not reached %s threshold: check=%s status=%s count=%d threshold=%d",
        outcome, kind, check.check_id, result.status, count, needed,
    )  # fmt: skip
    if 0 < definition.failures_before_warning <= progress.failures:
        return replace(result, status=WARNING)
    return None


class StartQueue:
    """Spreads the first runs of checks that start together."""

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self._clock = clock
        self._rng = rng
        self._free_at = 0.0
        self._latest: deque[float] = deque(maxlen=CROWD_SIZE + 1)

    @property
    def is_crowded(self) -> bool:
        """Whether the check that called `wait_s` last starts in a crowd."""
        return len(self._latest) > CROWD_SIZE and self._latest[-1] - self._latest[0] < CROWD_S

    def wait_s(self) -> float:
        """Reserve the next start time, and return the seconds until then."""
        now = self._clock.monotonic()
        self._latest.append(now)
        wait_s = max(0.0, self._free_at - now)
        if wait_s > START_WAIT_S_MAX:
            return self._rng.uniform(0.0, START_WAIT_S_MAX)
        self._free_at = now + wait_s + START_GAP_S
        return wait_s


async def run_check(
    check: LocalCheck,
    report: Report,
    ran: Callable[[bool], None],
    *,
    clock: Clock,
    rng: random.Random,
    starts: StartQueue,
    probes: Probes,
    turn: asyncio.Semaphore | None = None,
) -> None:
    """Run a check at its interval until cancelled, or let it report by itself (`Follower`).

    The schedule resumes from `check.progress`. `report` receives each result that has passed the
    check's thresholds. `ran` is called after each update of `check.progress`, with True if the
    count of successes or failures has changed. Each run holds the semaphore `turn`, which a group
    of checks can share.
    """
    runner = check.runner
    definition = check.definition
    progress = check.progress
    assert runner is not None, "maintenance checks do not run"
    if hasattr(runner, "follow"):  # `isinstance` is slow with protocols
        following = _follow(cast("Follower", runner), definition.id, report, clock)
        if definition.ttl_ns:
            return await following
        async with asyncio.TaskGroup() as group:
            group.create_task(following)
            while True:
                await pause(clock, CONFIRM_S)
                progress.ran_at = clock.monotonic()
                ran(False)
    interval_s = period_s(definition)
    pause_s, head_start_s = _first_pause(progress, interval_s, clock.monotonic(), rng, starts)
    timeout_ns = timeout_of(definition)
    was_slow = False
    has_failed = False
    tick_s = TICK_S
    while True:
        due = await _until_due(check, pause_s, tick_s, clock)
        async with turn or nullcontext():
            began = clock.monotonic()
            result, was_slow = await probes.run(
                runner, definition.id, timeout_ns, began - due, was_slow, has_failed=has_failed
            )
        if result is None:
            pause_s, tick_s = OVERLOAD_RETRY_S * rng.uniform(0.5, 1.5), TICK_S
            continue
        result, has_failed = _without_credentials(result, definition), result.status == CRITICAL
        logger.debug("Check status updated: check=%s status=%s", definition.id, result.status)
        counters = progress.successes, progress.failures
        progress.passed_at = None if result.status == CRITICAL else began
        if (
            check.excuse
            and check.status != CRITICAL
            and result.status not in (PASSING, check.status)
        ):
            progress.passed_at = None
            check.excuse(result.output)
        elif (counted := counted_result(check, result)) is not None:
            report(counted)
        progress.ran_at = clock.monotonic() - head_start_s
        ran(counters != (progress.successes, progress.failures))
        pause_s = interval_s - head_start_s
        tick_s = LONG_TICK_S if pause_s >= LONG_PAUSE_S else TICK_S
        head_start_s = 0.0


async def _until_due(check: LocalCheck, pause_s: float, tick_s: float, clock: Clock) -> float:
    """Wait for the next run, and return the time at which it was due.

    If a run ahead of schedule was requested (`wanted_since`), it is repeated with growing pauses
    until it passes. Otherwise a run that hits a restart of the service would leave the check
    critical for a whole interval.
    """
    start = clock.monotonic()
    wakeup = check.wakeup = Wakeup(clock)
    while True:
        due = round((start + pause_s) / tick_s) * tick_s
        if (since := check.wanted_since) is not None:
            early_s = RESTART_RUN_S if check.excuse else max(EARLY_RUN_S, (start - since) / 4)
            due = min(due, round((max(start, since) + early_s) / TICK_S) * TICK_S)
        if not await wakeup.wait(max(0.0, due - clock.monotonic())):
            return due


def _without_credentials(result: CheckResult, definition: CheckDefinition) -> CheckResult:
    """Hide the output if the check's address contains credentials, which an error might quote."""
    settings = definition.plugin_settings
    for address in (definition.tcp, definition.grpc, settings.get("udp"), settings.get("h2ping")):
        if isinstance(address, str) and "@" in address and (safe := redact_url(address)) != address:
            return CheckResult(result.status, f"address {safe}: expected host:port without a user")
    return result


def _first_pause(
    progress: CheckProgress, interval_s: float, now: float, rng: random.Random, starts: StartQueue
) -> tuple[float, float]:
    """Return the delay of the first run, and an offset that moves the second run earlier.

    Without that offset, checks that start together would run together at every interval.
    """
    if progress.ran_at is not None and (left_s := progress.ran_at + interval_s - now) > 0:
        return left_s, 0.0
    wait_s = starts.wait_s()
    head_start_s = interval_s * rng.random() if starts.is_crowded else 0.0
    if progress.ran_at is None:
        wait_s += rng.uniform(*FIRST_RUN_S)
    return min(wait_s, interval_s * rng.uniform(*FIRST_RUN_PART)), head_start_s


async def _follow(runner: Follower, check_id: str, report: Report, clock: Clock) -> None:
    while True:
        try:
            await runner.follow(report)
        except RegistryError as error:  # includes every error of a plugin's check
            logger.debug("check failed: check=%s", check_id, exc_info=True)
            report(CheckResult(CRITICAL, str(error) or type(error).__name__))
        await pause(clock, FOLLOW_RETRY_SECONDS)


def failure_result(error: Exception) -> CheckResult:
    """Return the result of a check whose task has failed."""
    text = f"the agent could not run this check ({type(error).__name__}); its log has the cause"
    return CheckResult(CRITICAL, text)


class CheckScheduler:
    """Starts and stops the tasks of checks, in one task group.

    Jobs that are started before `run` begin with it. `stop` cancels a job, which kills its
    processes, and does not wait for it.
    """

    def __init__(self) -> None:
        self._jobs: dict[str, tuple[Job, OnFailure | None]] = {}
        # Kept here, because a plugin's call of `start` does not have the agent's context.
        self._supervise = current_supervisor().supervise
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._group: asyncio.TaskGroup | None = None

    def __len__(self) -> int:
        return len(self._jobs)

    def start(self, check_id: str, job: Job, on_failure: OnFailure | None = None) -> None:
        """Supervise `job` under this id; replaces an earlier job with the same id."""
        self.stop(check_id)
        self._jobs[check_id] = job, on_failure
        if self._group is not None:
            self._tasks[check_id] = self._group.create_task(self._supervise(job, on_failure))

    def stop(self, check_id: str) -> None:
        self._jobs.pop(check_id, None)
        if (task := self._tasks.pop(check_id, None)) is not None:
            task.cancel()

    async def run(self) -> None:
        """Run the jobs until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                self._tasks = {
                    key: group.create_task(self._supervise(*job)) for key, job in self._jobs.items()
                }
                await asyncio.Event().wait()
        finally:
            self._group = None
            self._tasks.clear()
