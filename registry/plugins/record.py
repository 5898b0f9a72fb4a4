"""The record of one plugin: its state, its counts and its latest errors. `invoker` calls it."""

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from traceback import walk_tb
from types import FrameType, TracebackType
from typing import Any, NamedTuple

import msgspec

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.errors import PluginError, Unavailable
from registry.hooks import PluginContext
from registry.plugins.invoker import Bulkhead, Invoker
from registry.redaction import redact_urls
from registry.runtime.exceptions import exception_text
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.tasks import is_set_within
from registry.values.text.times import time_text

logger = logging.getLogger("registry.plugins")

#: The name and the source of the built-in features.
BUILTIN = "builtin"

#: How long a request waits for the start of its plugin.
START_WAIT_S = 10.0

#: How many different errors of a plugin are kept, and how many are logged in a minute.
ERRORS_MAX = 20

#: Frames of these packages are cut from the start of a plugin's traceback.
_CALLERS = {"registry", "pluggy", "concurrent", "asyncio", "importlib", "_frozen_importlib"}

_ExcInfo = tuple[type[BaseException], BaseException, TracebackType]


class HookEvent(NamedTuple):
    """A call of a plugin's hook, its failure, or the start of its pause."""

    metric: str  # the name of the counter
    plugin: str
    hook: str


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
    #: The latest errors, oldest first, and when each last happened, in ms since 1970.
    error_times: dict[str, int] = field(default_factory=dict)
    errors_total: int = 0
    #: Exceptions from the runs of its checks. Their texts are output, for readers of the service.
    check_errors_total: int = 0
    last_check_error_type: str = ""
    #: Why the import ("load") or a hook that says what the plugin provides has failed, by hook.
    load_errors: dict[str, str] = field(default_factory=dict)
    calls: int = 0
    seconds: float = 0.0
    #: The supervised tasks that have not ended. The plugin's thread changes the list.
    tasks: list[TaskStatus] = field(default_factory=list)
    #: What the plugin declares in `registry_permissions`.
    permissions: Permissions = NO_PERMISSIONS
    on_event: Callable[[HookEvent], None] = field(kw_only=True)
    #: All plugins of an agent share this set; see `Bulkhead`.
    slow: set[Bulkhead] = field(default_factory=set, kw_only=True)
    invoker: Invoker = field(init=False)
    #: None unless the plugin is started. Change it with `set_context`.
    context: PluginContext | None = field(default=None, init=False)
    _started: asyncio.Event = field(default_factory=asyncio.Event)
    #: The context of the latest start (None unless that start succeeded), and an event that is set
    #: when the start has finished.
    _last_context: PluginContext | None = None
    _start_ended: asyncio.Event = field(default_factory=asyncio.Event)
    _errors_lock: threading.Lock = field(default_factory=threading.Lock)
    _logged_texts: LogLimiter = field(default_factory=lambda: LogLimiter(ERRORS_MAX))
    _logged_kinds: LogLimiter = field(default_factory=lambda: LogLimiter(ERRORS_MAX))

    def __post_init__(self) -> None:
        self.invoker = Invoker(self.name, self, self.slow, is_builtin=self.source == BUILTIN)

    @property
    def errors(self) -> list[str]:
        return list(self.error_times)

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

        Each text is logged once a minute. Callers can cause any number of texts, so an error of
        another type or from another line is logged even when the texts have reached their limit.
        """
        if isinstance(error, str):
            reason = redact_urls(error)
            traceback = None
        else:
            reason = exception_text(error)
            traceback = _own_traceback(error)
        line = f"{hook}: {reason}"
        lines = tuple(number for _, number in walk_tb(traceback[2])) if traceback else ()
        with self._errors_lock:
            self.errors_total += 1
            self.error_times.pop(line, None)
            self.error_times[line] = time.time_ns() // 1_000_000
            if len(self.error_times) > ERRORS_MAX:
                del self.error_times[self.errors[0]]
            is_new_text = self._logged_texts.allows(line)
            is_new_kind = self._logged_kinds.allows((hook, type(error).__name__, lines))
        self.count("plugin.errors", hook)
        if is_new_text or is_new_kind:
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
        self.count("plugin.task_restarts", hook)

    def counted(self, hook: str) -> ExitStack[None]:
        """Count and time one call. Not a `contextmanager`, which fails on immutable exceptions."""
        self.calls += 1
        self.count("plugin.calls", hook)
        begin = time.perf_counter()

        def end() -> None:
            self.seconds += time.perf_counter() - begin

        stack: ExitStack[None] = ExitStack()
        stack.callback(end)
        return stack

    def count(self, metric: str, hook: str) -> None:
        self.on_event(HookEvent(metric, self.name, hook))

    def report(self) -> dict[str, Any]:
        """The record as JSON data, for `GET /v1/agent/plugins`."""
        errors = self.error_times.copy()
        return {
            "Name": self.name,
            "Version": self.version,
            "Source": self.source,
            "Hooks": list(self.hooks),
            "Permissions": [rule.text for rule in self.permissions.rules],
            "NeedsRestart": list(self.needs_restart),
            "Errors": list(errors),
            "ErrorTimes": [time_text(each) for each in errors.values()],
            "LoadError": next(iter(self.load_errors.copy().values()), ""),
            "ErrorCount": self.errors_total,
            "CheckErrorCount": self.check_errors_total,
            "LastCheckError": self.last_check_error_type,
            "Calls": self.calls,
            "TimeMs": round(self.seconds * 1000, 3),
            **self.invoker.report(),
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
