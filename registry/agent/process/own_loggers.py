"""Separates the agent's loggers from those that a plugin's libraries configure.

`logging.config.dictConfig`, which Django calls, and `fileConfig`, which Alembic calls, disable all
loggers that they find. `logging.disable` silences them too. All three work on one
`logging.Manager`, so the loggers `registry.*` get a manager of their own. A logger with the
name of a plugin's module, as in `getLogger(__name__)`, is one of them.
"""

import logging
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, override

from registry.runtime import plugin_logs

ROOT = "registry"

_EARLY_RECORDS_MAX = 1000

_LEVEL_NAMES = {level: logging.getLevelName(level) for level in range(10, 60, 10)}


class _OwnLogger(logging.Logger):
    @override
    def callHandlers(self, record: logging.LogRecord) -> None:
        """Like the method of `Logger`, which monitoring libraries replace to upload records.

        The agent's log takes the place of a plugin's handler for the console, or each line would be
        printed twice.
        """
        handlers: list[logging.Handler | None] = []
        logger: logging.Logger | None = self
        while logger:
            kept = [each for each in logger.handlers if not _is_console(each)]
            handlers += kept
            logger = logger.parent if logger.propagate or kept != logger.handlers else None
        for handler in handlers or [logging.lastResort]:
            if handler and record.levelno >= handler.level:
                handler.handle(record)

    @override
    def makeRecord(
        self,
        name: str,
        level: int,
        fn: str,
        lno: int,
        msg: object,
        args: Any,
        exc_info: Any,
        func: str | None = None,
        extra: Mapping[str, object] | None = None,
        sinfo: str | None = None,
    ) -> logging.LogRecord:
        """Return a record that `setLogRecordFactory` and `addLevelName` have not changed."""
        record = logging.LogRecord(name, level, fn, lno, msg, args, exc_info, func, sinfo)
        record.levelname = _LEVEL_NAMES.get(record.levelno, record.levelname)
        for key, value in (extra or {}).items():
            vars(record).setdefault(key, value)
        return record


def _is_console(handler: logging.Handler) -> bool:
    """The agent's own handler does not count, because it writes to a duplicate of the stream."""
    streams = (sys.stdout, sys.stderr)
    return isinstance(handler, logging.StreamHandler) and handler.stream in streams


class _EarlyRecords(logging.Handler):
    """Keeps the records from before the log is configured, as when plugins are imported."""

    def __init__(self) -> None:
        super().__init__()
        self.records = deque[logging.LogRecord](maxlen=_EARLY_RECORDS_MAX)

    @override
    def emit(self, record: logging.LogRecord) -> None:
        self.records.append(record)


def take_early_records() -> list[logging.LogRecord]:
    """Return the records that wait for the agent's log, and stop keeping records."""
    logging.getLogger(plugin_logs.PARENT).setLevel(logging.NOTSET)
    root = root_logger()
    for early in root.handlers:
        if isinstance(early, _EarlyRecords):
            root.removeHandler(early)
            return list(early.records.copy())  # a plugin's thread may still add a record
    return []


def release(records: Iterable[logging.LogRecord]) -> None:
    """Pass records to the agent's log, or to standard error if the start has failed before it."""
    for record in records:
        root_logger().handle(record)


def root_logger() -> logging.Logger:
    """Return the parent of all the agent's loggers."""
    return logging.getLogger(f"{ROOT}.agent").manager.getLogger(ROOT)


def separate_loggers() -> None:
    """Move our present and future loggers to their own manager. Call it once.

    A library that asks for the logger `registry` itself then gets an unrelated logger.
    """
    shared = logging.Logger.manager
    own = logging.Manager(logging.RootLogger(logging.WARNING))
    own.setLoggerClass(_OwnLogger)
    shared.getLogger(ROOT).parent = own.root
    for name in [name for name in shared.loggerDict if name.partition(".")[0] == ROOT]:
        logger = own.loggerDict[name] = shared.loggerDict.pop(name)
        if isinstance(logger, logging.Logger):
            logger.manager = own
            logger.__class__ = _OwnLogger
    get_shared = shared.getLogger

    def get_logger(name: str) -> logging.Logger:
        if isinstance(name, str) and (of_plugin := plugin_logs.logger_of(name)):
            return _with_chosen_class(own.getLogger(of_plugin))
        return own.getLogger(name) if str(name).startswith(f"{ROOT}.") else get_shared(name)

    shared.getLogger = get_logger  # type: ignore[method-assign]
    own.getLogger(plugin_logs.PARENT).setLevel(logging.DEBUG)
    own.getLogger(ROOT).addHandler(_EarlyRecords())


def _with_chosen_class(logger: logging.Logger) -> logging.Logger:
    """Give a plugin's logger the methods of the class that was passed to `setLoggerClass`."""
    if not isinstance(logger, chosen := logging.getLoggerClass()):
        logger.__class__ = type(chosen.__name__, (_OwnLogger, chosen), {})
    return logger


def keep_open(handler: logging.Handler) -> None:
    """Hide a handler from `logging.shutdown`, with which `dictConfig` closes all handlers."""
    known = logging._handlerList  # type: ignore[attr-defined]
    known[:] = [each for each in known if each() is not handler]
