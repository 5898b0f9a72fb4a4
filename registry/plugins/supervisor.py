"""The background tasks of a plugin. A supervised task that fails starts again after a pause."""

import asyncio
import random
import re
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from registry.errors import Unavailable
from registry.escapes import escape_bytes
from registry.plugins.record import PluginRecord, TaskStatus
from registry.redaction import MASK
from registry.runtime.backoff import Backoff
from registry.runtime.exceptions import in_own_task, result_of
from registry.runtime.supervisor import RECOVERY_S, current_supervisor

#: The pause before a restart doubles with each failure in a row.
PAUSE_S_FIRST = 1.0
PAUSE_S_MAX = 60.0

#: After a task has run this long without failing, its backoff is reset.
HEALTHY_AFTER_S = 60.0

#: The most characters of a reported problem. Client agents pass it on in a gossip tag.
PROBLEM_LENGTH_MAX = 60


class PluginSupervisor:
    """The `registry.hooks.PluginTasks` of one plugin.

    Create it on the agent's event loop, and use it on the plugin's.
    """

    def __init__(self, record: PluginRecord) -> None:
        self._record = record
        self._agent_loop = asyncio.get_running_loop()
        self._agent_supervisor = current_supervisor()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._problems: dict[asyncio.Task[Any], str] = {}

    def create_task(self, coroutine: Coroutine[Any, Any, Any], *, name: str = "") -> Any:
        loop = asyncio.get_running_loop()
        task = loop.create_task(coroutine, name=escape_bytes(name) or f"plugin-{self._record.name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def supervise(self, function: Callable[[], Awaitable[object]], *, name: str) -> Any:
        if not callable(function):
            raise TypeError("supervise needs a function, which it can call again: omit the ()")
        return self.create_task(self._keep_running(function, escape_bytes(name)), name=name)

    def report_attempt(self, problem: str | None) -> None:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("report_attempt must be called in a task")
        if not problem:
            self._clear_problem(task)
        elif problem != self._problems.get(task):
            if task not in self._problems:
                task.add_done_callback(self._clear_problem)
            self._problems[task] = problem
            # Any part of a URL can be a secret, such as the path of a webhook.
            problem = re.sub(r"://\S+", f"://{MASK}", escape_bytes(problem))
            self._note_failing(task, problem[:PROBLEM_LENGTH_MAX])
            self._on_agent_loop(self._record.failed, f"task {task.get_name()}", problem)

    def _clear_problem(self, task: asyncio.Task[Any]) -> None:
        if self._problems.pop(task, None):
            task.remove_done_callback(self._clear_problem)
            self._on_agent_loop(self._agent_supervisor.forget, task)

    async def cancel(self, limit_s: float) -> None:
        """Cancel all tasks, and wait at most `limit_s` until they have ended."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=limit_s)

    async def _keep_running(self, function: Callable[[], Awaitable[object]], name: str) -> None:
        loop = asyncio.get_running_loop()
        backoff = Backoff(PAUSE_S_FIRST, PAUSE_S_MAX)
        rng = random.Random()
        retries = 0
        status = TaskStatus(name)
        self._record.tasks.append(status)
        forget = partial(self._on_agent_loop, self._agent_supervisor.forget, status)
        recovery: asyncio.TimerHandle | None = None
        try:
            while True:
                began_s = loop.time()
                if (error := await _error_of(function, name)) is None:
                    return
                if recovery is not None:
                    recovery.cancel()
                if (ran_s := loop.time() - began_s) >= HEALTHY_AFTER_S:
                    retries = 0
                # Plugins may leave it to a restart to get over a lost connection or an outage.
                if retries and not isinstance(error, Unavailable):
                    self._note_failing(status, type(error).__name__)
                status.is_running = False
                self._on_agent_loop(self._record.task_failed, status, error)
                await asyncio.sleep(backoff.pause_s(retries, rng))
                retries += 1
                status.is_running = True
                recovery = loop.call_later(max(RECOVERY_S, 2 * ran_s), forget)
        finally:
            if recovery is not None:
                recovery.cancel()
            forget()
            self._record.tasks.remove(status)

    def _note_failing(self, task: object, problem: str) -> None:
        # Anybody may read this, and a task's own name can come from the plugin's settings.
        name = f"plugin {self._record.name}"
        self._on_agent_loop(self._agent_supervisor.note_failing, task, name, problem)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if task.cancelled() and task.cancelling():
            return
        try:
            result_of(task)
        except Exception as error:
            self._on_agent_loop(self._record.failed, f"task {task.get_name()}", error)

    def _on_agent_loop(self, function: Callable[..., object], *arguments: object) -> None:
        """Run a function on the agent's event loop, because the metrics are not thread-safe."""
        with suppress(RuntimeError):  # the agent's event loop is closed
            self._agent_loop.call_soon_threadsafe(function, *arguments)


async def _error_of(function: Callable[[], Awaitable[object]], name: str) -> Exception | None:
    try:
        await in_own_task(function, name=name)
    except Exception as error:
        return error
    return None
