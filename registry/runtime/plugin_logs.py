"""Tells a plugin's log records from those that libraries write while they work for the agent.

A plugin may turn on the logging of all libraries, as with `logging.basicConfig`. But the agent and
our own plugins use the same libraries, which then log URLs, headers and bodies with secrets.
"""

import logging
import re
import sys
import threading
from collections.abc import Iterator
from traceback import walk_stack
from typing import NamedTuple

#: The parent of all plugins' loggers.
PARENT = "registry.plugin"

#: The package of a plugin directory has this name, followed by eight hexadecimal digits.
DIRECTORY_PACKAGE = "registry_plugin_"

_IN_DIRECTORY = re.compile(rf"{DIRECTORY_PACKAGE}[0-9a-f]{{8}}(\..+)")


class _Owner(NamedTuple):
    logger: str
    is_ours: bool


#: The installed plugins, by the names of their modules and of the packages above these modules.
_owners: dict[str, _Owner] = {}


def note_installed(plugin: str, module: str, *, is_ours: bool) -> None:
    """Record that `module`, and the package that contains it, is the code of this plugin."""
    owner = _owners[module] = _Owner(f"{PARENT}.{plugin}", is_ours)
    for package in _with_parents(module):
        _owners.setdefault(package, owner)


def logger_of(module: str) -> str | None:
    """Return the name of the agent's logger for a plugin's module, or None for other modules."""
    owner = _owner_of(module)
    return owner.logger if owner else None


def _owner_of(module: str) -> _Owner | None:
    if found := _IN_DIRECTORY.fullmatch(module):
        return _Owner(PARENT + found[1], is_ours=False)
    for name in _with_parents(module):
        # A namespace package, such as `google`, has no file. Libraries share it with the plugin.
        if name in _owners and getattr(sys.modules.get(name), "__file__", None):
            return _Owner(_owners[name].logger + module[len(name) :], _owners[name].is_ours)
    return None


def _with_parents(module: str) -> Iterator[str]:
    while module:
        yield module
        module = module.rpartition(".")[0]


def guard_library_logs() -> None:
    """Apply a plugin's logging setup only to the calls that such a plugin makes. Call it once."""
    handle = logging.Logger.handle

    def guarded(self: logging.Logger, record: logging.LogRecord) -> None:
        if _is_in(self.name, "registry"):
            handle(self, record)
            return
        modules = {str(it.f_globals.get("__name__")) for it, _ in walk_stack(sys._getframe(1))}
        owners = [owner for owner in map(_owner_of, modules) if owner]
        if any(not owner.is_ours for owner in owners) or (not owners and _is_late_error(record)):
            handle(self, record)
            return
        # A pool may work for us. Any other thread without our code is a library's own.
        may_be_ours = owners or any(_is_in(each, "registry", "concurrent") for each in modules)
        if (record.levelno >= logging.WARNING or not may_be_ours) and self.filter(record):
            _handle_without_root(self, record)

    logging.Logger.handle = guarded  # type: ignore[method-assign]


def _is_late_error(record: logging.LogRecord) -> bool:
    """A framework logs the exception of a plugin's view or job after that code has ended.

    The agent's loop is in the main thread, where no plugin runs.
    """
    is_main = threading.current_thread() is threading.main_thread()
    return record.levelno >= logging.ERROR and not is_main


def _is_in(module: str, *packages: str) -> bool:
    return module.partition(".")[0] in packages


def _handle_without_root(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Handle a record as if the root logger had no handlers: its library may have silenced it."""
    handlers: list[logging.Handler | None] = []
    while logger.parent:
        handlers += logger.handlers
        if not logger.propagate:
            break
        logger = logger.parent
    for handler in handlers or [logging.lastResort]:
        if handler and record.levelno >= handler.level:
            handler.handle(record)
