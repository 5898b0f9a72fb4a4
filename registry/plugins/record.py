"""The record of one plugin: calls it with a time limit, and keeps counts and errors."""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from types import FrameType, TracebackType
from typing import Any, NamedTuple

import msgspec

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.errors import Overloaded, PluginError, RegistryError, Unavailable
from registry.hooks import PluginContext
from registry.plugins.threads import OUTSTANDING_MAX, WAITING_MAX, PluginThreads
from registry.plugins.workers import WorkerPool
from registry.redaction import redact_urls
from registry.runtime.backoff import Backoff
from registry.runtime.shares import Budget, current_caller
from registry.runtime.tasks import is_set_within

logger = logging.getLogger("registry.plugins")

#: The name and the source of the built-in features.
BUILTIN = "builtin"

#: How long a request waits for the start of its plugin.
START_WAIT_S = 10.0

#: How many errors are kept per plugin. The first ones tell the most, and a check that fails every
#: second must not fill the memory.
ERRORS_MAX = 20

#: A hook is paused after this many failures in a row.
FAILURES_MAX = 5
#: A call that timed out counts as several failures, because its caller had to wait.
HANG_WEIGHT = 3
#: The first pause of a failing hook. It doubles with each further failure, up to `PAUSE_S_MAX`.
PAUSE_S = 30.0
PAUSE_S_MAX = 600.0


#: How many `call_isolated` calls of one plugin run at once; further calls wait for a slot. Without
#: this limit, many writers at once would exceed the limit of the plugin's threads. That would count
#: as a failure of a validator, and their writes could pass unchecked.
ISOLATED_CALLS_MAX = OUTSTANDING_MAX // 8

#: How many requests the routes of one plugin serve at once. The limit is shared fairly among
#: clients.
REQUESTS_MAX = OUTSTANDING_MAX // 2
#: How many long polls the routes of one plugin serve at once, at about 80 KiB each. The other half
#: of `WAITING_MAX` is for cancelled calls that the plugin has not ended yet.
POLLS_MAX = WAITING_MAX // 2


#: Frames of these packages are cut from the start of a plugin's traceback.
_CALLERS = {"registry", "pluggy", "concurrent", "asyncio", "importlib", "_frozen_importlib"}

_ErrorTypes = tuple[type[Exception], ...]
_ExcInfo = tuple[type[BaseException], BaseException, TracebackType]


class HookEvent(NamedTuple):
    """A call of a plugin's hook, its failure, or the start of its pause."""

    metric: str  # the name of the counter
    plugin: str
    hook: str


class Breaker(msgspec.Struct):
    """A circuit breaker: pauses a hook that keeps failing.

    While it is closed, all calls pass. `FAILURES_MAX` failures in a row open it: no calls pass
    until the pause is over. The next call is a trial. If it succeeds, the breaker closes; if it
    fails, the breaker opens again for twice as long. Times come from `time.monotonic` and are
    passed in.
    """

    failures: int = 0
    open_until: float = 0.0
    _trials: int = 0

    def allows(self, now: float) -> bool:
        return now >= self.open_until

    def succeeded(self) -> None:
        self.failures = 0
        self.open_until = 0.0
        self._trials = 0

    def failed(self, now: float, weight: int = 1) -> float:
        """Count a failure. Returns how many seconds the hook is paused now, or 0."""
        self.failures += weight
        if self.failures < FAILURES_MAX:
            return 0.0
        pause = Backoff(PAUSE_S, PAUSE_S_MAX).pause_s(self._trials)
        self._trials += 1
        self.open_until = now + pause
        return pause


class TaskStatus(msgspec.Struct, eq=False):
    """A supervised task, for the report."""

    name: str
    is_running: bool = True  # False while it waits to be restarted
    failures: int = 0
    last_error: str = ""


@dataclass(slots=True, eq=False)
class PluginRecord:
    """The state, errors and call statistics of one plugin, even if it failed to load."""

    name: str
    source: str  # "builtin", "entry point" or the file
    version: str = ""
    hooks: list[str] = field(default_factory=list)
    #: Hooks that take effect only after a restart, because a reload added the settings too late.
    needs_restart: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    errors_total: int = 0
    #: Why the import ("load") or a hook that says what the plugin provides has failed, by hook.
    load_errors: dict[str, str] = field(default_factory=dict)
    calls: int = 0
    seconds: float = 0.0
    breakers: dict[str, Breaker] = field(default_factory=dict)
    #: The supervised tasks that have not ended. The plugin's thread changes the list.
    tasks: list[TaskStatus] = field(default_factory=list)
    #: What the plugin declares in `registry_permissions`.
    permissions: Permissions = NO_PERMISSIONS
    on_event: Callable[[HookEvent], None] = field(kw_only=True)
    threads: PluginThreads = field(init=False)
    #: None unless the plugin is started. Change it with `set_context`.
    context: PluginContext | None = field(default=None, init=False)
    _started: asyncio.Event = field(default_factory=asyncio.Event)
    #: The context of the latest start (None unless that start succeeded), and an event that is set
    #: when the start has finished.
    _last_context: PluginContext | None = None
    _start_ended: asyncio.Event = field(default_factory=asyncio.Event)
    _slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(ISOLATED_CALLS_MAX))
    _requests: Budget = field(default_factory=lambda: Budget(REQUESTS_MAX, "requests to a plugin"))
    _waiting: Budget = field(default_factory=lambda: Budget(POLLS_MAX, "waiting requests"))

    def __post_init__(self) -> None:
        self.threads = PluginThreads(self.name)

    def begin_start(self) -> None:
        """Mark the plugin as starting, so that requests wait instead of using an old context."""
        self._last_context = None
        self._start_ended.clear()

    def set_context(self, context: PluginContext | None) -> None:
        """Set the context once the plugin has started, or None if it stops or failed to start."""
        self.context, self._last_context = context, context or self._last_context
        self._start_ended.set()
        if context is None:
            self._started.clear()
        else:
            self._started.set()

    async def started_context(self) -> PluginContext:
        """Wait on the agent's event loop until the plugin is started, and return its context."""
        while self.context is None:
            await self._started.wait()
        return self.context

    async def context_for_request(self) -> PluginContext:
        """Return the context for a route or panel. Raises `Unavailable` unless a start succeeded.

        Requests can arrive before the plugin starts (they wait) and after it stops (they get the
        last context).
        """
        if self._last_context is None:
            await is_set_within(self._start_ended, START_WAIT_S)
        if self._last_context is None:
            raise Unavailable(f"plugin {self.name} is not started; see `registry plugins info`")
        return self._last_context

    def failed(self, hook: str, error: BaseException | str) -> PluginError:
        """Record and log a failure. Returns it as an error that the caller may raise.

        The traceback is logged only the first time.
        """
        if isinstance(error, str):
            reason = redact_urls(error)
            traceback = None
        else:
            reason = exception_text(error)
            traceback = _own_traceback(error)
        self.errors_total += 1
        line = f"{hook}: {reason}"
        if line in self.errors:
            traceback = None  # already in the log
        elif len(self.errors) < ERRORS_MAX:
            self.errors.append(line)
        self._count("plugin.errors", hook)
        # A plugin may fail all the time: later, only the 32nd, 64th, … failures are logged.
        if self.errors_total <= ERRORS_MAX or self.errors_total.bit_count() == 1:
            text = "plugin failed plugin=%s hook=%s reason=%s"
            logger.error(text, self.name, hook, reason, exc_info=traceback)
        return PluginError(self.name, hook, reason)

    def failed_to_load(self, hook: str, reason: str) -> None:
        """Record a failure because of which the agent lacks what this hook provides."""
        self.load_errors[hook] = self.failed(hook, reason).reason

    def task_failed(self, task: TaskStatus, error: BaseException) -> None:
        """Record the failure of a supervised task, which will be restarted."""
        hook = f"task {task.name}"
        task.failures += 1
        task.last_error = self.failed(hook, error).reason
        self._count("plugin.task_restarts", hook)

    @contextmanager
    def _recorded(self, hook: str, allowed_errors: _ErrorTypes = ()) -> Iterator[None]:
        """Count and time one call.

        Errors in `allowed_errors` belong to the hook's contract and are not failures. A
        `RegistryError` is raised unchanged. All other errors become a `PluginError`.
        """
        self.calls += 1
        self._count("plugin.calls", hook)
        begin = time.perf_counter()
        try:
            yield
        except allowed_errors:
            raise
        except RegistryError:
            raise
        except (Exception, SystemExit) as error:
            raise self.failed(hook, error) from error
        finally:
            self.seconds += time.perf_counter() - begin

    def call_now(
        self, hook: str, function: Callable[..., Any], *arguments: Any, limit_s: float
    ) -> Any:
        """Run a function in a thread of the plugin and block until it ends.

        For code without an event loop, or in a thread that may wait. Built-in features run in the
        calling thread.
        """
        with self._recorded(hook):
            if self.source == BUILTIN:
                return function(*arguments)
            future = self.threads.submit(function, *arguments, pool=self.threads.pool_of(hook))
            if wait((future,), limit_s).done:
                return future.result()
            future.cancel()
            raise TimeoutError(timeout_text(limit_s))

    async def call(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float | None,
        allowed_errors: _ErrorTypes = (),
        waits: bool = False,
        pool: WorkerPool | None = None,
    ) -> Any:
        """Run a function of the plugin and await its result on the agent's event loop.

        An async function runs on the plugin's event loop, any other one in a worker thread. If that
        returns a coroutine, as a lambda around an async function does, the coroutine then runs on
        the plugin's event loop, with a time limit of its own.

        With `limit_s` None, the caller sets the time limit by cancelling. An async function that
        `waits` counts towards `WAITING_MAX` instead of `OUTSTANDING_MAX`. Without `pool`, the call
        shares the worker threads of its hook.
        """
        with self._recorded(hook, allowed_errors):
            pool = pool or self.threads.pool_of(hook)
            on_loop = partial(self.threads.submit_async, waits=waits, pool=pool)
            submit = on_loop if _is_async(function) else partial(self.threads.submit, pool=pool)
            result = await _result_within(submit(function, *arguments), limit_s)
            if inspect.iscoroutine(result):
                return await _result_within(on_loop(lambda: result), limit_s)
            return result

    async def call_for_client(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float | None,
        waits: bool = False,
    ) -> Any:
        """Like `call`, for a client's request. Raises `Overloaded` if the client has too many."""
        call = partial(self.call, hook, function, *arguments, limit_s=limit_s, waits=waits)
        if waits:
            return await self._waiting.run(current_caller.get(), 1, call)
        # Cancelled requests may still be running. Refuse new requests early enough to leave room
        # for the plugin's other hooks.
        if self.threads.outstanding >= OUTSTANDING_MAX - 2 * ISOLATED_CALLS_MAX:
            raise Overloaded(f"plugin {self.name} is busy; retry later")
        return await self._requests.run(current_caller.get(), 1, call)

    async def call_isolated(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float,
        allowed_errors: _ErrorTypes = (),
        result_error: Callable[[Any], str | None] = lambda result: None,
    ) -> Any:
        """Like `call`, but through the hook's circuit breaker.

        Raises `PluginError` at once while the breaker is open. Also raises it if `result_error`
        returns a text for the result.

        `limit_s` starts when the call gets a slot. The wait for a slot is short, because calls that
        hang open the breaker.
        """
        async with self._slots:
            breaker = self.breakers.setdefault(hook, Breaker())
            if not breaker.allows(time.monotonic()):
                raise PluginError(self.name, hook, "it failed too often and is paused for a while")
            try:
                result = await self.call(
                    hook, function, *arguments, limit_s=limit_s, allowed_errors=allowed_errors
                )
            except allowed_errors:
                breaker.succeeded()
                raise
            except RegistryError as error:
                if isinstance(error, Overloaded):
                    self.failed(hook, str(error))
                hung = isinstance(error.__cause__, TimeoutError)
                self._count_failure(hook, weight=HANG_WEIGHT if hung else 1)
                raise
            if reason := result_error(result):
                failure = self.failed(hook, reason)
                self._count_failure(hook)
                raise failure
            breaker.succeeded()
            return result

    def _count_failure(self, hook: str, weight: int = 1) -> None:
        breaker = self.breakers.setdefault(hook, Breaker())
        if pause := breaker.failed(time.monotonic(), weight):
            text = "plugin hook is paused plugin=%s hook=%s failures=%d seconds=%.0f"
            logger.warning(text, self.name, hook, breaker.failures, pause)
            self._count("plugin.breaker_opened", hook)

    def _count(self, metric: str, hook: str) -> None:
        self.on_event(HookEvent(metric, self.name, hook))

    def report(self) -> dict[str, Any]:
        """The record as JSON data, for `GET /v1/agent/plugins`."""
        now = time.monotonic()
        return {
            "Name": self.name,
            "Version": self.version,
            "Source": self.source,
            "Hooks": list(self.hooks),
            "Permissions": [rule.text for rule in self.permissions.rules],
            "NeedsRestart": list(self.needs_restart),
            "Errors": list(self.errors),
            "ErrorCount": self.errors_total,
            "Calls": self.calls,
            "TimeMs": round(self.seconds * 1000, 3),
            "Outstanding": self.threads.outstanding,
            "LeftAlone": {
                hook: round(breaker.open_until - now, 1)
                for hook, breaker in self.breakers.items()
                if not breaker.allows(now)
            },
            "Tasks": [
                {
                    "Name": task.name,
                    "State": "running" if task.is_running else "restarting",
                    "Failures": task.failures,
                    "LastError": task.last_error,
                }
                for task in list(self.tasks)
            ],
        }


async def _result_within(future: Future[Any], limit_s: float | None) -> Any:
    waiting = asyncio.wrap_future(future)
    try:
        # Not asyncio.timeout: it would hide a TimeoutError that the function itself raised.
        done, _ = await asyncio.wait((waiting,), timeout=limit_s)
        if done:
            return waiting.result()
        raise TimeoutError(timeout_text(limit_s or 0.0))
    finally:
        waiting.cancel()


def _is_async(function: Any) -> bool:
    method = getattr(function, "__call__", None)  # noqa: B004 - gets the method itself
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(method)


def _own_traceback(error: BaseException) -> _ExcInfo | None:
    """The traceback for the log, starting in the plugin's code; None if no plugin code is in it."""
    traceback = error.__traceback__
    while traceback is not None and _is_calling(traceback.tb_frame):
        traceback = traceback.tb_next
    if traceback is not None:
        return type(error), error, traceback
    return None if error.__cause__ is None else _own_traceback(error.__cause__)


def _is_calling(frame: FrameType) -> bool:
    module = str(frame.f_globals.get("__name__", ""))
    return module.partition(".")[0] in _CALLERS


def exception_text(error: BaseException) -> str:
    """Return the type and the message of an exception as one line, without passwords of URLs."""
    return redact_urls(" ".join(f"{type(error).__name__}: {error}".split()))


def timeout_text(limit_s: float) -> str:
    return f"took longer than {limit_s:g} s"
