"""Under systemd, the journal gets the level of each line of an agent."""

import logging
import os
import sys
from pathlib import Path
from typing import TextIO

import pytest

from registry.agent.process.logs import OutputHandler
from registry.testing.command_line import RunCommand


def connect(stream: TextIO, monkeypatch: pytest.MonkeyPatch) -> None:
    found = os.fstat(stream.fileno())
    monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino}")


@pytest.mark.parametrize(("level", "priority"), [(5, 7), (20, 6), (30, 4), (40, 3), (50, 3)])
def test_only_the_journal_gets_priorities(
    monkeypatch: pytest.MonkeyPatch, level: int, priority: int
) -> None:
    with open("journal", "w") as journal, open("file", "w") as file:
        connect(journal, monkeypatch)
        for stream in (journal, file):
            OutputHandler(stream).emit(logging.makeLogRecord({"msg": "a\nb", "levelno": level}))
    assert Path("journal").read_text() == f"<{priority}>a\n<{priority}>b\n"
    assert Path("file").read_text() == "a\nb\n"


def test_a_failed_start_is_an_error(cli: RunCommand, monkeypatch: pytest.MonkeyPatch) -> None:
    connect(sys.stderr, monkeypatch)
    assert cli("agent", "-no-such-flag").err.startswith("<3>==> ")
