"""Separates the agent's loggers from those that a plugin's libraries configure.

`logging.config.dictConfig`, which Django calls, and `fileConfig`, which Alembic calls, disable all
loggers that they find. `logging.disable` silences them too. All three work on one
`logging.Manager`, so the loggers `registry.*` get a manager of their own.
"""

from __future__ import annotations

import logging
from typing import Any

ROOT = "registry"

_LEVEL_NAMES = {level: logging.getLevelName(level) for level in range(10, 60, 10)}


class _OwnLogger(logging.Logger):
    # Monitoring libraries replace this method of `Logger`, and would upload our records.
    callHandlers = logging.Logger.callHandlers

    def makeRecord(self, *arguments: Any) -> logging.LogRecord:
        """Return a record that `setLogRecordFactory` and `addLevelName` have not changed."""
        record = logging.LogRecord(*arguments[:8])
        record.levelname = _LEVEL_NAMES.get(record.levelno, record.levelname)
        vars(record).update(arguments[8] or {})  # `extra`
        return record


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
        return own.getLogger(name) if str(name).startswith(f"{ROOT}.") else get_shared(name)

    shared.getLogger = get_logger  # type: ignore[method-assign]


def keep_open(handler: logging.Handler) -> None:
    """Hide a handler from `logging.shutdown`, with which `dictConfig` closes all handlers."""
    known = logging._handlerList  # type: ignore[attr-defined]
    known[:] = [each for each in known if each() is not handler]
