"""Marks log lines with their level for systemd's journal (systemd.exec(5), sd-daemon(3))."""

import logging
import os
from typing import TextIO

from registry.runtime import start_state

#: Lowest logging level -> syslog priority.
_PRIORITIES = {logging.ERROR: 3, logging.WARNING: 4, logging.INFO: 6}
_DEBUG = 7


def with_priority(text: str, level: int, stream: TextIO) -> str:
    """Prefix each line with its priority if `stream` is the journal, which removes the prefix."""
    if not _is_journal(stream):
        return text
    priority = next((each for lowest, each in _PRIORITIES.items() if level >= lowest), _DEBUG)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def _is_journal(stream: TextIO) -> bool:
    """Whether `stream` goes to the journal.

    `JOURNAL_STREAM` being set is not enough, because a process with redirected output inherits it
    too.
    """
    if not (journal := start_state.environment().get("JOURNAL_STREAM")):
        return False
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return journal == f"{found.st_dev}:{found.st_ino}"
