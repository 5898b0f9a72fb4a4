"""No agent logs a traceback, or blames an engine that has lost nothing."""

import logging

from simulation.checks.base import Check

_FALSE_ALARMS = ("restored from a backup", "the same database")


class Logs(Check):
    def logged(self, host: str, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.cluster.fail("exception", f"{host} logs {logging.Formatter().format(record)}")
        elif not self.cluster.engines.has_misled and any(
            text in record.getMessage() for text in _FALSE_ALARMS
        ):
            self.cluster.fail("false alarm", f"{host} logs {record.getMessage()}")
        elif record.levelno >= logging.ERROR:
            self.cluster.note(f"logged error: {record.msg}")
