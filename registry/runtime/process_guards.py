"""Stops plugins from making those changes to the process that the agent cannot ignore.

Most guards act on calls outside the main thread, where plugins are imported and called. So they do
not restrict a plugin's forked child. They prevent accidents, and are no defence against a hostile
plugin. `start_state` has the changes that the agent can ignore.
"""

import logging
import os
import sys
import threading
from collections.abc import Callable, Sequence
from functools import cache, partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any, cast, override


def guard_process() -> None:
    """Install the guards that commands need too. Call it once, before any other thread runs."""
    set_mask = os.umask
    start_mask = set_mask(0o077)
    set_mask(start_mask)
    # RocksDB and other libraries create the agent's files, so we cannot choose each file's mode.
    # Private directories keep readers out, but the mask decides who may write to a Unix socket.
    _guard(os, "umask", lambda mask: set_mask((mask & 0o077) | (start_mask & 0o022)))
    _guard(sys, "setrecursionlimit", _keep_recursion_limit)
    sys.meta_path[:0] = _PatcherFinder(), _UnloadedFinder()


def guard_loop_policy() -> None:
    """Ignore a plugin's policy, which would choose the event loops of logins and other plugins."""
    import asyncio  # not at the top: most commands start without it

    _guard(asyncio, "set_event_loop_policy", lambda policy: None)


def _guard(module: ModuleType, name: str, substitute: Callable[..., object]) -> None:
    original = getattr(module, name)

    @wraps(original)
    def guarded(*arguments: Any, **options: Any) -> object:
        is_main = threading.current_thread() is threading.main_thread()
        return (original if is_main else substitute)(*arguments, **options)

    setattr(module, name, guarded)


def _keep_recursion_limit(limit: int) -> None:
    """Ignore the call: with a high limit, a deeply nested request would overflow the stack."""
    if limit != sys.getrecursionlimit():
        _warn_of_recursion_limit(threading.current_thread().name.rstrip("0123456789").rstrip("-"))


@cache
def _warn_of_recursion_limit(thread: str) -> None:
    logging.getLogger("registry.agent").warning(
        "sys.setrecursionlimit has no effect in a plugin; "
        "run code that needs deeper recursion in a child process: thread=%s",
        thread,
    )


def _refuse_patch(name: str, /, *arguments: object, **options: object) -> None:
    raise RuntimeError(
        f"{name}() would patch Python for the whole agent. Remove the call and write plain "
        "functions, which may block, or run this library in a child process"
    )


def _refuse_patches(module: ModuleType, prefix: str) -> None:
    for name in [name for name in vars(module) if name.startswith(prefix)]:
        _guard(module, name, partial(_refuse_patch, f"{module.__name__}.{name}"))


def _limit_sentry(sentry_sdk: ModuleType) -> None:
    """Let Sentry upload only a plugin's own reports, also from the main thread.

    Its integrations would add the requests and commands of the whole agent.
    """
    init = sentry_sdk.Client.__init__

    def limited_init(client: Any, *arguments: object, **options: Any) -> None:
        if options.get("integrations") or options.get("default_integrations"):
            logging.getLogger("registry.agent").warning(
                "Sentry's integrations have no effect in a plugin, because they would upload the "
                "agent's secrets; report errors with sentry_sdk.capture_exception()"
            )
        flush_at_exit = import_module("sentry_sdk.integrations.atexit").AtexitIntegration()
        options.update(default_integrations=False, integrations=[flush_at_exit])
        init(client, *arguments, **options)
        for name in {"before_send", "before_send_transaction"} & {*client.options}:
            client.options[name] = partial(_without_tokens, client.options[name])

    sentry_sdk.Client.__init__ = limited_init


def _without_tokens(before_send: Callable[..., Any] | None, event: Any, hint: object) -> object:
    """Apply the plugin's own filter to a Sentry event, then remove its request and variables."""
    if before_send and (event := before_send(event, hint)) is None:
        return None
    event.pop("request", None)
    for kind in ("exception", "threads"):
        for each in event.get(kind, {}).get("values", ()):
            for frame in (each.get("stacktrace") or {}).get("frames", ()):
                frame.pop("vars", None)
    return event


#: The modules that patch Python or our libraries, each with what installs its guard.
#: A patch cannot be undone, so it must be stopped before it begins.
_PATCHERS: dict[str, Callable[[ModuleType], None]] = {
    "gevent.monkey": partial(_refuse_patches, prefix="patch_"),
    "eventlet.patcher": partial(_refuse_patches, prefix="monkey_patch"),
    "nest_asyncio": partial(_refuse_patches, prefix="apply"),
    "sentry_sdk": _limit_sentry,
}


class _UnloadedFinder:
    """Gives back a module of the standard library that a plugin has removed from `sys.modules`.

    Tracers remove modules to get fresh copies. But with two copies of `concurrent.futures`, asyncio
    rejects the futures of our threads.
    """

    def __init__(self) -> None:
        import_module("concurrent.futures")
        self._modules = {
            name: module
            for name, module in sys.modules.items()
            if name.partition(".")[0] in sys.stdlib_module_names
        }

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in sys.modules or name not in self._modules:
            return None
        return ModuleSpec(name, cast("Any", self), loader_state=self._modules[name].__spec__)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return self._modules[spec.name]

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__, "the import has replaced it with the result of `find_spec`"
        module.__spec__ = module.__spec__.loader_state


class _PatcherLoader(SourceFileLoader):
    @override
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _PATCHERS[self.name](module)


class _PatcherFinder:
    """Guards the modules of `_PATCHERS` when they are imported."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in _PATCHERS else None
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _PatcherLoader(name, spec.loader.path)
        return spec
