"""The record of one plugin: calls it with a time limit, and keeps counts and errors."""

from __future__ import annotations

import asyncio
import inspect
import logging
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from types import FrameType, TracebackType
from typing import Any, NamedTuple

import msgspec

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.errors import Overloaded, PluginError, RegistryError, Unavailable
from registry.hooks import PluginContext
from registry.plugins.threads import OUTSTANDING_MAX, WAITING_MAX, PluginThreads
from registry.plugins.workers import WORKERS_MAX, Call, WorkerPool
from registry.redaction import redact_urls
from registry.runtime.exceptions import exception_text, message_of, result_of, with_message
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

#: A function is paused after this many timeouts in a row, so that its callers need not wait.
TIMEOUTS_MAX = 2
#: How long the pause lasts. It is short, because a paused validator refuses writes.
PAUSE_S = 5.0

#: How many of a plugin's open calls are kept free of clients' requests, for its other hooks.
RESERVED_CALLS = OUTSTANDING_MAX // 4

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


class NoAnswer(PluginError):
    """A function has timed out, or was not called because it is paused."""


class Breaker(msgspec.Struct):
    """A circuit breaker: pauses one function that keeps timing out.

    `TIMEOUTS_MAX` timeouts in a row open it for `PAUSE_S`. Then one call passes as a trial. Any
    answer closes the breaker. An exception is an answer too, because a caller's input can cause it,
    and must not affect other callers. Times come from `time.monotonic` and are passed in.
    """

    timeouts: int = 0
    open_until: float = 0.0

    def admit(self, now: float, limit_s: float) -> bool:
        """Return whether a call may start. A trial keeps further calls out for its `limit_s`."""
        if now < self.open_until:
            return False
        if self.timeouts >= TIMEOUTS_MAX:
            self.open_until = now + limit_s
        return True

    def answered(self) -> None:
        self.timeouts = 0
        self.open_until = 0.0

    def timed_out(self, now: float) -> None:
        self.timeouts += 1
        if self.timeouts >= TIMEOUTS_MAX:
            self.open_until = now + PAUSE_S

    def was_open_since(self, since: float) -> bool:
        """Whether the function was paused after this time, and has not answered again."""
        return self.timeouts >= TIMEOUTS_MAX and self.open_until > since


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
    #: By the hook and the name of the function.
    breakers: dict[tuple[str, str], Breaker] = field(default_factory=dict)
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
    #: Like `breakers`. A function has one slot for each of its worker threads.
    _slots: defaultdict[tuple[str, str], asyncio.Semaphore] = field(
        default_factory=lambda: defaultdict(partial(asyncio.Semaphore, WORKERS_MAX))
    )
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

    def _counted(self, hook: str) -> ExitStack[None]:
        """Count and time one call. Not a `contextmanager`, which fails on immutable exceptions."""
        self.calls += 1
        self._count("plugin.calls", hook)
        begin = time.perf_counter()

        def end() -> None:
            self.seconds += time.perf_counter() - begin

        stack: ExitStack[None] = ExitStack()
        stack.callback(end)
        return stack

    def _result(
        self,
        hook: str,
        call: Call,
        limit_s: float | None,
        allowed_errors: _ErrorTypes,
        redact: Callable[[str], str] | None,
    ) -> Any:
        """Return the result of a call, or raise its error. A call that still runs has timed out."""
        if call.cancel() or not call.done():
            timeout = TimeoutError(timeout_text(limit_s or 0.0))
            raise self.failed(hook, timeout) from timeout
        try:
            return result_of(call)
        except allowed_errors:
            raise
        except Exception as raised:
            error = with_message(raised, redact(message_of(raised))) if redact else raised
        raise self.failed(hook, error) from error

    def call_now(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
    ) -> Any:
        """Like `call`, but it blocks: for code without an event loop, or in a thread that may wait.

        Built-in features run in the calling thread.
        """
        with self._counted(hook):
            if self.source == BUILTIN:
                try:
                    return function(*arguments)
                except RegistryError:
                    raise
                except Exception as error:
                    raise self.failed(hook, error) from error
            call = self.threads.submit(function, *arguments, pool=self.threads.pool_of(hook))
            wait((call,), limit_s)
            return self._result(hook, call, limit_s, allowed_errors, redact)

    async def call(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        limit_s: float | None,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
        waits: bool = False,
        pool: WorkerPool | None = None,
    ) -> Any:
        """Run a function of the plugin and await its result on the agent's event loop.

        An async function runs on the plugin's event loop, any other one in a worker thread. If that
        returns a coroutine, as a lambda around an async function does, the coroutine then runs on
        the plugin's event loop, with a time limit of its own.

        Whatever the function raises is recorded, and raised as a `PluginError`, except for the
        `allowed_errors` of the hook's contract. `redact` removes secrets from the message of a
        failure. Raises `Overloaded` if the plugin has too many calls.

        With `limit_s` None, the caller sets the time limit by cancelling. An async function that
        `waits` counts towards `WAITING_MAX` instead of `OUTSTANDING_MAX`. Without `pool`, the call
        shares the worker threads of its hook.
        """

        async def result_within(call: Call) -> Any:
            try:
                await asyncio.wait((asyncio.wrap_future(call.ended),), timeout=limit_s)
            except asyncio.CancelledError:
                call.cancel()
                raise
            return self._result(hook, call, limit_s, allowed_errors, redact)

        with self._counted(hook):
            pool = pool or self.threads.pool_of(hook)
            on_loop = partial(self.threads.submit_async, waits=waits, pool=pool)
            submit = on_loop if _is_async(function) else partial(self.threads.submit, pool=pool)
            result = await result_within(submit(function, *arguments))
            if inspect.iscoroutine(result):
                return await result_within(on_loop(lambda: result))
            return result

    async def call_for_client(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        waits: bool = False,
        **options: Any,
    ) -> Any:
        """Like `call`, for a client's request. Raises `Overloaded` if the client has too many."""
        call = partial(self.call, hook, function, *arguments, waits=waits, **options)
        if waits:
            return await self._waiting.run(current_caller.get(), 1, call)
        # Cancelled requests may still be running. Refuse new requests early enough to leave room
        # for the plugin's other hooks.
        if self.threads.outstanding >= OUTSTANDING_MAX - RESERVED_CALLS:
            raise Overloaded(f"plugin {self.name} is busy; retry later")
        return await self._requests.run(current_caller.get(), 1, call)

    async def call_isolated(
        self,
        hook: str,
        function: Callable[..., Any],
        *arguments: Any,
        name: str,
        limit_s: float,
        allowed_errors: _ErrorTypes = (),
        redact: Callable[[str], str] | None = None,
        result_error: Callable[[Any], str | None] = lambda result: None,
    ) -> Any:
        """Like `call`, with a circuit breaker and worker threads for this function alone.

        `name` tells the function from the others of its hook. Raises `NoAnswer` after `limit_s`,
        and at once while the breaker is open. Raises `PluginError` if `result_error` returns a text
        for the result.

        `limit_s` starts when the call gets a slot, so a burst of calls cannot pause a function that
        works. Nobody waits long behind calls that hang, because those open the breaker.
        """
        breaker = self.breaker(hook, name)
        pool = self.threads.pool_of(f"{hook} {name}")
        call = partial(
            self.call, hook, limit_s=None, allowed_errors=allowed_errors, redact=redact, pool=pool
        )
        async with self._slots[hook, name]:
            if not breaker.admit(time.monotonic(), limit_s):
                raise NoAnswer(self.name, hook, "it keeps timing out and is paused for a while")
            try:
                async with asyncio.timeout(limit_s):
                    result = await call(function, *arguments)
            except TimeoutError:  # `call` turns the function's own TimeoutError into a PluginError
                raise self._timed_out(hook, name, limit_s) from None
            except Overloaded as error:  # usually the function has not run, so it is no answer
                self.failed(hook, str(error))
                raise
            except Exception:
                breaker.answered()
                raise
        breaker.answered()
        if reason := result_error(result):
            raise self.failed(hook, reason)
        return result

    def breaker(self, hook: str, name: str) -> Breaker:
        """The circuit breaker of a function that `call_isolated` calls."""
        return self.breakers.setdefault((hook, name), Breaker())

    def _timed_out(self, hook: str, name: str, limit_s: float) -> NoAnswer:
        failure = self.failed(hook, TimeoutError(timeout_text(limit_s)))
        breaker = self.breaker(hook, name)
        breaker.timed_out(time.monotonic())
        if breaker.timeouts == TIMEOUTS_MAX:
            text = "plugin function keeps timing out and is paused plugin=%s hook=%s name=%s"
            logger.warning(text, self.name, hook, name)
            self._count("plugin.breaker_opened", hook)
        return NoAnswer(self.name, hook, failure.reason)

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
            "LoadError": next(iter(self.load_errors.copy().values()), ""),
            "ErrorCount": self.errors_total,
            "Calls": self.calls,
            "TimeMs": round(self.seconds * 1000, 3),
            "Outstanding": self.threads.outstanding,
            "LeftAlone": {
                hook: round(breaker.open_until - now, 1)
                for (hook, _), breaker in self.breakers.items()
                if breaker.was_open_since(now)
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


def hidden(message: str) -> str:
    """The `redact` of a function that receives secrets."""
    return "(its text is hidden, because it may quote a secret)"


def timeout_text(limit_s: float) -> str:
    return f"took longer than {limit_s:g} s"
