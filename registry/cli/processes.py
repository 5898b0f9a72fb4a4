"""Signals and child programs, for commands that run until they are stopped."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import FrameType
from typing import Any


@contextmanager
def handled_by(
    handler: Callable[[int, FrameType | None], Any] | signal.Handlers, *numbers: signal.Signals
) -> Iterator[None]:
    """Use `handler` for these signals inside the `with` block."""
    before = [(number, signal.signal(number, handler)) for number in numbers]
    try:
        yield
    finally:
        for number, previous in before:
            signal.signal(number, previous)


#: A dropped interrupt is raised again after this time.
_AGAIN_S = 0.01


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """Treat SIGTERM like SIGINT, as a `KeyboardInterrupt`, and make sure that none is lost.

    If a signal arrives while Python finalizes an object, Python drops the exception. The interrupt
    is then raised again a moment later.
    """

    def dropped(what: Any) -> None:
        if what.exc_type is KeyboardInterrupt:
            signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)
        else:
            report(what)

    report, sys.unraisablehook = sys.unraisablehook, dropped
    try:
        with handled_by(signal.default_int_handler, signal.SIGTERM, signal.SIGALRM):
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        sys.unraisablehook = report


def start_error(words: Sequence[str], problem: OSError) -> str:
    """Why a program cannot be started, in the wording that existing scripts expect."""
    if "/" not in words[0] and isinstance(problem, FileNotFoundError):
        return f'exec: "{words[0]}": executable file not found in $PATH'
    return f"fork/exec {words[0]}: {(problem.strerror or str(problem)).lower()}"


def exit_text(status: int) -> str:
    """How a failed program ended. A negative status is the number of a signal."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {signal.strsignal(-status) or -status}".lower()
