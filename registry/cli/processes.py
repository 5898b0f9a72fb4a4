"""Signals and child programs, for commands that run until they are stopped."""

from __future__ import annotations

import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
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


@contextmanager
def woken_by_signals(wake: Callable[[], None]) -> Iterator[None]:
    """Call `wake` in a thread after each handled signal inside the `with` block.

    Python runs handlers only in the main thread. If the kernel gives a signal to another thread, as
    it may for two signals in a row, a waiting main thread would not notice it.
    """
    receiving, sending = socket.socketpair()
    sending.setblocking(False)

    def listen() -> None:
        with receiving:
            while receiving.recv(64):
                wake()

    threading.Thread(target=listen, name="signals", daemon=True).start()
    with sending:
        before = signal.set_wakeup_fd(sending.fileno(), warn_on_full_buffer=False)
        try:
            yield
        finally:
            signal.set_wakeup_fd(before)


def signals_named(*names: str) -> list[signal.Signals]:
    """Return the named signals that this platform has. Windows has few."""
    return [number for name in names if (number := getattr(signal, f"SIG{name}", None))]


def ending_signals() -> list[signal.Signals]:
    """Return the signals that end a command, except an ignored SIGHUP or SIGQUIT (`nohup`)."""
    optional = signals_named("HUP", "QUIT")
    heeded = [number for number in optional if signal.getsignal(number) is not signal.SIG_IGN]
    return [signal.SIGTERM, *heeded]


#: The delay before a `KeyboardInterrupt` that Python has swallowed is raised again.
_AGAIN_S = 0.01


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """Raise `KeyboardInterrupt` in the block for SIGTERM, SIGHUP and SIGQUIT, as for Ctrl-C.

    If a signal arrives while Python finalizes an object, Python drops the exception. The interrupt
    is then raised again a moment later.
    """
    if sys.platform == "win32":  # only Ctrl-C can be caught there
        yield
        return

    def dropped(what: Any) -> None:
        if what.exc_type is KeyboardInterrupt:
            signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)
        else:
            report(what)

    report, sys.unraisablehook = sys.unraisablehook, dropped
    try:
        with handled_by(signal.default_int_handler, *ending_signals(), signal.SIGALRM):
            try:
                yield
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
    finally:
        sys.unraisablehook = report


def exit_text(status: int) -> str:
    """How a failed program ended. A negative status is the number of a signal."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal: {signal.strsignal(-status) or -status}".lower()
