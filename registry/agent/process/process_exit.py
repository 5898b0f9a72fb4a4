"""Ends the agent's process after the agent has stopped, whatever its plugins have left running.

At exit, Python joins all threads, then calls the `atexit` handlers, and one of these handlers joins
the children of `multiprocessing`. None of these steps has a time limit, so this module adds them.
It also skips the interpreter's clean-up, which takes a tenth of a second or more, and which crashes
if a thread of a native library is still running.
"""

import atexit
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, NoReturn

if TYPE_CHECKING:
    from multiprocessing.process import BaseProcess

#: How long the process waits for threads, and then for `atexit` handlers. `plugins.md` names both.
THREADS_S, HANDLERS_S = 0.5, 1.0


def run_and_end(command: Callable[[], int]) -> int:
    """Run a command and return its exit status. The process ends soon afterwards."""
    agent = os.getpid()
    status = 1  # as Python sets it after an exception
    handlers_began = threading.Event()
    first_caller = threading.Lock()

    def end() -> None:
        if os.getpid() == agent:  # a fork inherits the `atexit` handlers
            _exit(status)

    def begin_handlers() -> None:
        if not first_caller.acquire(blocking=False):
            time.sleep(HANDLERS_S)  # another thread is calling the handlers, and none may run twice
            end()
        handlers_began.set()
        for child in _children():
            if not child.daemon:  # `multiprocessing` terminates only the others
                child.terminate()

    def skip_threads() -> None:
        if not handlers_began.wait(THREADS_S):
            atexit._run_exitfuncs()

    def skip_handlers() -> None:
        handlers_began.wait()
        time.sleep(HANDLERS_S)
        end()

    def set_limits() -> None:
        atexit.register(begin_handlers)
        try:
            for limit in (skip_handlers, skip_threads):
                threading.Thread(target=limit, name="ending", daemon=True).start()
        except RuntimeError:  # out of threads
            atexit._run_exitfuncs()

    # Exit handlers run in reverse order. So `end` runs last, and `set_limits` runs first, before
    # `concurrent.futures` joins its threads.
    atexit.register(end)
    try:
        status = command()
    finally:
        threading._register_atexit(set_limits)  # type: ignore[attr-defined]
    return status


def _children() -> list[BaseProcess]:
    module = sys.modules.get("multiprocessing.process")
    return module.active_children() if module else []


def _exit(status: int) -> NoReturn:
    try:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError, AttributeError):  # broken, closed or None
                stream.flush()
        # The workers of a pool would otherwise wait for their next task forever.
        for child in _children():
            child.kill()
    finally:
        os._exit(status)
