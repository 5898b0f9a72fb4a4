"""Keeps track of what agent processes log during a test, for the report of a failure.

An agent in the test's own process needs none of this, because pytest captures its log.
"""

import os
import subprocess
import weakref
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

#: A report shows this much of the end of each log, for at most this many agents.
SHOWN_BYTES_MAX = 8000
SHOWN_AGENTS_MAX = 10


@dataclass(slots=True)
class _Log:
    agent: str
    #: A weak reference, so that Python still warns of a process that a test has left running.
    process: weakref.ref[subprocess.Popen[bytes]]
    #: The offset at which the lines of the present test begin.
    start: int


_logs: dict[Path, _Log] = {}


def note_start(agent: str, path: Path, process: subprocess.Popen[bytes], offset: int) -> None:
    """Record that an agent logs to `path`, from `offset`. A restart keeps the earlier lines."""
    start = min(offset, _logs[path].start) if path in _logs else offset
    _logs[path] = _Log(agent, weakref.ref(process), start)


def begin_test() -> None:
    """Forget all that was logged so far, and the agents that have ended."""
    for path, log in list(_logs.items()):
        process = log.process()
        if process is None or process.returncode is not None:
            del _logs[path]
        else:
            with suppress(OSError):
                log.start = path.stat().st_size


def report_sections() -> Iterator[tuple[str, str]]:
    """Yield a title and a text for each agent that has logged since `begin_test`."""
    tails = ((log.agent, path, _tail(path, log.start)) for path, log in list(_logs.items()))
    written = [(agent, path, text) for agent, path, text in tails if text]
    if left_out := len(written[:-SHOWN_AGENTS_MAX]):
        yield "Captured logs of agents", f"Left out: the {left_out} agents that started first."
    for agent, path, text in written[-SHOWN_AGENTS_MAX:]:
        yield f"Captured log of the agent {agent}", f"[from {path}]\n{text}"


def _tail(path: Path, start: int) -> str:
    with suppress(OSError), path.open("rb") as log:  # the test may have deleted the file
        skipped = max(0, log.seek(0, os.SEEK_END) - start - SHOWN_BYTES_MAX)
        log.seek(start + skipped)
        text = log.read(SHOWN_BYTES_MAX).decode(errors="replace")
        return f"[{skipped} earlier bytes are left out]\n{text}" if skipped else text
    return ""
