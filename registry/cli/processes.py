"""Signals and child programs, for commands that run until they are stopped."""

import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

#: The delay before we repeat an interruption that Python has missed.
_AGAIN_S = 0.01


@contextmanager
def handled_by(
    handler: Callable[[int, FrameType | None], Any] | signal.Handlers, *numbers: signal.Signals
) -> Iterator[None]:
    """Use `handler` for these signals inside the `with` block. SIGURG must not be among them."""
    with _main_thread_woken():
        before = [(number, signal.signal(number, handler)) for number in numbers]
        try:
            yield
        finally:
            for number, previous in before:
                signal.signal(number, previous)


@contextmanager
def _main_thread_woken() -> Iterator[None]:
    """After each signal, interrupt the main thread with SIGURG, which has no other effect.

    Python runs handlers only in the main thread, and does not end its wait for them. But the kernel
    may choose another thread, as it does after Ctrl-Z and `kill`, or for two signals in a row.
    """
    if sys.platform == "win32" or callable(signal.getsignal(signal.SIGURG)):  # an outer block
        yield
        return
    main_thread = threading.get_ident()
    receiving, sending = socket.socketpair()
    sending.setblocking(False)
    has_woken = is_over = False

    def note_waking(number: int, frame: FrameType | None) -> None:
        nonlocal has_woken
        has_woken = True

    def listen() -> None:
        nonlocal has_woken
        with receiving:
            while numbers := receiving.recv(64):
                has_woken = set(numbers) == {signal.SIGURG}
                # A signal that arrives just before a wait begins does not end that wait.
                while not (has_woken or is_over):
                    signal.pthread_kill(main_thread, signal.SIGURG)
                    time.sleep(_AGAIN_S)

    threading.Thread(target=listen, name="signals", daemon=True).start()
    with sending:
        old_handler = signal.signal(signal.SIGURG, note_waking)
        old_file = signal.set_wakeup_fd(sending.fileno(), warn_on_full_buffer=False)
        try:
            yield
        finally:
            is_over = True
            signal.set_wakeup_fd(old_file)
            signal.signal(signal.SIGURG, old_handler)


def signals_named(*names: str) -> list[signal.Signals]:
    """Return the named signals that this platform has. Windows has few."""
    return [number for name in names if (number := getattr(signal, f"SIG{name}", None))]


def ending_signals() -> list[signal.Signals]:
    """Return the signals that end a command, except an ignored SIGHUP or SIGQUIT (`nohup`)."""
    optional = signals_named("HUP", "QUIT")
    heeded = [number for number in optional if signal.getsignal(number) is not signal.SIG_IGN]
    return [signal.SIGTERM, *heeded]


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
