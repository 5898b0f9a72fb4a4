"""A shell script with descendants that are hard to end, for tests that nothing is left behind."""

import os
import shlex
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from registry.testing.process import wait_until

_DETACH = "import os, sys; os.setsid(); os.execv(sys.argv[1], sys.argv[1:])"


def is_running(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


class Family:
    """`script` starts a child, and an orphan in a session of its own. Then it runs `then`."""

    def __init__(self, directory: Path, *, ignores_sigterm: bool, then: str) -> None:
        self._directory = directory
        trap = "trap '' TERM HUP; " if ignores_sigterm else ""
        member = f"/bin/sh -c 'echo $$ > {directory}/%s; exec sleep 300' >/dev/null 2>&1"
        self.script = directory / "script"
        self.script.write_text(
            f"#!/bin/sh\necho $$ > {directory}/program\n"
            f"({trap}{member % 'child'} &)\n"
            f"({trap}{shlex.quote(sys.executable)} -IS -c '{_DETACH}' {member % 'daemon'} &)\n"
            f"until [ -s {directory}/child -a -s {directory}/daemon ]; do sleep 0.02; done\n"
            f"{then}\n"
        )
        self.script.chmod(0o755)

    def pids(self) -> dict[str, int]:
        files = [self._directory / name for name in ("program", "child", "daemon")]
        texts = {file.name: file.read_text() for file in files if file.exists()}
        return {name: int(text) for name, text in texts.items() if text}

    def running(self) -> set[str]:
        return {name for name, pid in self.pids().items() if is_running(pid)}

    def left_behind(self) -> set[str]:
        """Return the running processes that a guardian can end. Only on Linux it adopts daemons."""
        return self.running() if sys.platform == "linux" else self.running() - {"daemon"}

    def wait_for_start(self) -> None:
        wait_until(lambda: len(self.pids()) == 3, "three processes")

    def wait_for_end(self) -> None:
        wait_until(lambda: not self.left_behind(), lambda: f"the end of {self.left_behind()}")


@contextmanager
def family(
    directory: Path, *, ignores_sigterm: bool = True, then: str = "exec sleep 300"
) -> Iterator[Family]:
    """Yield a `Family`, and kill what a failed test leaves of it."""
    directory.mkdir(exist_ok=True)
    made = Family(directory, ignores_sigterm=ignores_sigterm, then=then)
    try:
        yield made
    finally:
        for name in made.running():
            with suppress(ProcessLookupError):
                os.kill(made.pids()[name], signal.SIGKILL)


@contextmanager
def gate(directory: Path) -> Iterator[str]:
    """Yield a shell command that waits until the block has ended."""
    path = directory / "gate"
    path.touch()
    try:
        yield f"while [ -e {path} ]; do sleep 0.02; done"
    finally:
        path.unlink()
