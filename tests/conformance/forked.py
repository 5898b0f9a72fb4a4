"""Starts the processes of a replay as forks of a process that has done their imports.

A replay starts hundreds of commands, and a new interpreter would spend most of its time
on imports. The runners name the modules with `multiprocessing.set_forkserver_preload`.
"""

import multiprocessing.connection
import os
import runpy
import signal
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress

#: Starting a process reads the exit statuses of all others, and only one thread may read a status.
_STATUSES = threading.Lock()


class Process:
    """A running command. `files` are the paths of its standard input, output and error."""

    def __init__(self, argv: list[str], cwd: str, env: Mapping[str, str], files: list[str]) -> None:
        self.files = files
        context = multiprocessing.get_context("forkserver")
        self._child = context.Process(target=_run, args=(argv, cwd, dict(env), files), daemon=True)
        with _STATUSES:
            self._child.start()

    def wait(self, seconds: float) -> int | None:
        """Return the exit status, or None if the process still runs after this time."""
        multiprocessing.connection.wait([self._child.sentinel], seconds)
        with _STATUSES:
            return self._child.exitcode

    def send_signal(self, number: int) -> None:
        if self._child.pid and self.wait(0) is None:
            with suppress(ProcessLookupError):
                os.kill(self._child.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
        self.wait(10)


def _run(argv: list[str], cwd: str, env: dict[str, str], files: list[str]) -> None:
    """Run a program of this interpreter directly in the fork, and any other program by `exec`."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job would ignore it
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    for number, path in enumerate(files):
        os.dup2(os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND), number)
    sys.stdin, sys.argv = os.fdopen(0), argv[2:]
    match argv:
        case [sys.executable, "-m", module, *_]:
            runpy.run_module(module, run_name="__main__")
        case _:
            os.execvp(argv[0], argv)
