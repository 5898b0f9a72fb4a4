"""Keeps the background tasks of an agent running: a task that raises starts again after a pause.

    group.create_task(supervise(part.run, on_failure=part.stop_answering))

Only the store, consensus, gossip and the listeners run without `supervise`. A supervised function
must be restartable: it finds its work again when it is called a second time. If its last results
would mislead while it is down, `on_failure` withdraws them.

Tasks inherit their agent's `Supervisor` through the context. Outside an agent, as in a test of one
part, `supervise` raises every error but `Unavailable`.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

from registry.errors import StorageError, Unavailable
from registry.runtime.backoff import Backoff
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.tasks import main_cause
from registry.values.telemetry.publisher import Publisher

logger = logging.getLogger("registry.tasks")

Work = Callable[[], Coroutine[Any, Any, object]]
OnFailure = Callable[[Exception], object]

#: The pauses before a restart.
BACKOFF = Backoff(1.0, 10.0)
#: A restarted task has recovered after this time without a failure. After failures in a row, it
#: must also last twice as long as before, because a periodic task fails only once per period.
RECOVERY_S = 10.0
#: Two failures count as "in a row" if the task ran at most this long between them.
IN_A_ROW_S = 150.0
#: Elections and overloads raise `Unavailable` on ordinary days. So that error makes a task count as
#: failing only if it comes this many times in a row.
UNAVAILABLE_MAX = 5
#: The most log lines per minute. Each kind of error of each task is logged once in that time.
_LINES_MAX = 100

#: The start of the log line for an unexpected error.
FAILED = "a background task failed"


@dataclass(slots=True, eq=False)
class _Task:
    name: str
    work: Work
    on_failure: OnFailure | None
    failures: int = 0  # in a row
    last_error: type[Exception] | None = None


_supervisor: ContextVar[Supervisor] = ContextVar("supervisor")
_on_success: ContextVar[Callable[[], None]] = ContextVar("on_success")


class Supervisor:
    """Restarts the failed tasks of one agent, and knows which tasks are failing."""

    def __init__(self, fatal_error: Callable[[Exception], Awaitable[Exception | None]]) -> None:
        """`fatal_error` examines a task's error. It returns an error to raise, or None to retry."""
        self._fatal_error = fatal_error
        self._failing: dict[Hashable, str] = {}
        self._log_limiter = LogLimiter(_LINES_MAX)
        #: Publishes when `failing` may have changed.
        self.changed = Publisher[None]()

    @contextmanager
    def as_current(self) -> Iterator[None]:
        """Let `supervise` use this supervisor in all tasks that are created during the block."""
        token = _supervisor.set(self)
        try:
            yield
        finally:
            _supervisor.reset(token)

    def failing(self) -> list[str]:
        """Name each failing task and its kind of error, the latest first.

        The error's text is left out, because it might quote a secret.
        """
        return list(dict.fromkeys(reversed(self._failing.values())))

    async def supervise(
        self, work: Work, on_failure: OnFailure | None = None, *, name: str = ""
    ) -> None:
        """Call `work` until it returns or this task is cancelled. Raises only fatal errors.

        `on_failure` is called before each pause. The default `name` is that of the function.
        """
        task = _Task(name or task_name(work), work, on_failure)
        loop = asyncio.get_running_loop()
        recovery: asyncio.TimerHandle | None = None
        try:
            while True:
                began_s = loop.time()
                if (error := await self._attempt(task)) is None:
                    return
                if recovery is not None:
                    recovery.cancel()
                ran_s = loop.time() - began_s
                task.failures = task.failures + 1 if ran_s <= IN_A_ROW_S else 1
                await self._handle_failure(task, error)
                await asyncio.sleep(BACKOFF.pause_s(task.failures - 1))
                recovery_s = max(RECOVERY_S, 2 * ran_s if task.failures > 1 else 0)
                recovery = loop.call_later(recovery_s, self._recovered, task)
        finally:
            if recovery is not None:
                recovery.cancel()
            self.forget(task)

    async def _attempt(self, task: _Task) -> Exception | None:
        """Run the work once and return its error. Raises only if the caller was cancelled."""
        owner = asyncio.current_task()
        assert owner is not None, "a coroutine runs in a task"
        try:
            # In a task of its own, the work can neither fake nor hide the owner's cancellation.
            await owner.get_loop().create_task(self._call(task), name=task.name)
        except asyncio.CancelledError:
            if owner.cancelling():
                raise
            return RuntimeError("the task has awaited something that was cancelled")
        except Exception as raised:
            error = main_cause(raised)
            if not owner.cancelling():
                return error
            if isinstance(error, StorageError):
                raise  # a cancellation must not hide it
            if not isinstance(error, Unavailable):
                self._log(task, error)
            raise asyncio.CancelledError from error
        return None

    async def _call(self, task: _Task) -> None:
        _on_success.set(partial(self._recovered, task))
        await task.work()

    async def _handle_failure(self, task: _Task, error: Exception) -> None:
        # Examine a repeated error only once, because that may read the whole state.
        is_repeated = task in self._failing and task.last_error is type(error)
        if not is_repeated and (fatal := await self._fatal_error(error)) is not None:
            raise fatal
        task.last_error = type(error)
        self._log(task, error)
        if not isinstance(error, Unavailable) or task.failures >= UNAVAILABLE_MAX:
            self.note_failing(task, task.name, type(error).__name__)
        if task.on_failure is not None:
            try:
                task.on_failure(error)
            except Exception as second:  # it may run into the same bug as the task
                self._log(task, second)

    def _log(self, task: _Task, error: Exception) -> None:
        if not self._log_limiter.allows((task.name, type(error).__name__)):
            return
        if isinstance(error, Unavailable):
            logger.warning("a background task must try again: task=%s error=%s", task.name, error)
        else:
            logger.error("%s: task=%s error=%s", FAILED, task.name, error, exc_info=error)

    def _recovered(self, task: _Task) -> None:
        if task in self._failing:
            logger.info("a background task has recovered: task=%s", task.name)
            self.forget(task)

    def note_failing(self, task: Hashable, name: str, problem: str) -> None:
        """List a task in `failing`. Plugins call this, because their tasks run on other loops."""
        text = f"{name} ({problem})"
        if self._failing.get(task) != text:
            self._failing[task] = text
            self.changed.publish(None)

    def forget(self, task: Hashable) -> None:
        """Remove a task from `failing`, if it is listed."""
        if self._failing.pop(task, None) is not None:
            self.changed.publish(None)


def current_supervisor() -> Supervisor:
    """Return the supervisor of the agent that runs this task."""
    return _supervisor.get(None) or Supervisor(_unless_unavailable)


async def _unless_unavailable(error: Exception) -> Exception | None:
    return None if isinstance(error, Unavailable) else error


async def supervise(work: Work, on_failure: OnFailure | None = None, *, name: str = "") -> None:
    """Run `work` under the current supervisor. See `Supervisor.supervise`."""
    await current_supervisor().supervise(work, on_failure, name=name)


def note_success() -> None:
    """Report that the current task has done all of its work once, so it is no longer failing."""
    if (on_success := _on_success.get(None)) is not None:
        on_success()


def task_name(work: Callable[..., object]) -> str:
    """Return the module and name of a function, such as "server.digests.comparer.lead"."""
    while isinstance(work, partial):
        work = work.func
    name = getattr(work, "__name__", type(work).__name__)
    return f"{work.__module__.removeprefix('registry.')}.{name.lstrip('_')}"
