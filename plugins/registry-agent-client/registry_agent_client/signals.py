"""Delays the signal that stops a web server until its instances are deregistered.

A web server closes its port before it tells the application that it is stopping. So the client
intercepts the signal, and sends it again later. It uses a thread, since the event loop may be
stuck.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import NamedTuple

from . import threads, uwsgi_server
from .timing import now

#: The signals besides SIGTERM that ask a server to stop.
_OTHER_STOPS: list[int] = [each for each in signal.Signals if each.name in ("SIGINT", "SIGQUIT")]


class Leaver(NamedTuple):
    """The shutdown step of one service instance.

    `start` begins the deregistration, from any thread. SIGTERM is delayed by at most `limit_s`.
    """

    start: Callable[[], threads.Call[None] | None]
    limit_s: float


def is_under_server() -> bool:
    """Guess whether the application runs in a real web server, and not under a test client.

    A web server runs it in the main thread, and installs a SIGTERM handler.
    """
    return _is_main_thread() and callable(server_handler())


def server_handler() -> object:
    """Return the program's own handler of SIGTERM."""
    handler = signal.getsignal(signal.SIGTERM)
    return handler.former if isinstance(handler, _Handler) else handler


@contextmanager
def noting_stops() -> Iterator[None]:
    """Note SIGINT and SIGQUIT during the block, for `ends_unasked`. They take effect as before."""
    noted: dict[int, _Noting] = {}
    if _is_main_thread() and isinstance(signal.getsignal(signal.SIGTERM), _Handler):
        for number in _OTHER_STOPS:
            former = signal.getsignal(number)
            if callable(former) and not isinstance(former, _Handler | _Noting):
                noted[number] = _Noting(former)
                signal.signal(number, noted[number])
    try:
        yield
    finally:
        for number, handler in noted.items():
            if _is_main_thread() and isinstance(signal.getsignal(number), _Noting):
                signal.signal(number, handler.former)


def ends_unasked() -> bool:
    """Whether no signal has asked this process to stop. False if the client may have missed one."""
    handlers = [signal.getsignal(signal.SIGTERM)]
    handlers += filter(callable, map(signal.getsignal, _OTHER_STOPS))
    return all(isinstance(each, _Handler | _Noting) and not each.was_called for each in handlers)


class _Noting:
    """A signal handler that remembers the signal, and passes it on at once."""

    def __init__(self, former: Callable[[int, FrameType | None], object]) -> None:
        self.former = former
        self.was_called = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.was_called = True
        self.former(number, frame)


@contextmanager
def leaving_first(leaver: Leaver) -> Iterator[None]:
    """Run `leaver` before SIGTERM takes effect.

    It does nothing outside the main thread, nor under uWSGI, which runs no handler of Python.
    """
    found = signal.getsignal(signal.SIGTERM)
    if not _is_main_thread() or found in (None, signal.SIG_IGN) or uwsgi_server.is_running():
        yield
        return
    handler = found if isinstance(found, _Handler) else _Handler()
    handler.leavers.append(leaver)
    try:
        yield
    finally:
        handler.leavers.remove(leaver)
        if not handler.leavers and _is_main_thread():
            handler.uninstall()


class _Handler:
    """The one signal handler that all instances of this process share."""

    def __init__(self) -> None:
        self.leavers: list[Leaver] = []
        self.pid = os.getpid()
        self.former = signal.getsignal(signal.SIGTERM)
        self._held: int | None = None
        self.was_called = False
        # Handle SIGINT only if it has the same handler as SIGTERM. Some programs go on after
        # Ctrl-C.
        is_same = signal.getsignal(signal.SIGINT) == self.former
        self._numbers = [signal.SIGTERM, signal.SIGINT] if is_same else [signal.SIGTERM]
        for number in self._numbers:
            signal.signal(number, self)

    def uninstall(self) -> None:
        for number in self._numbers:
            if isinstance(signal.getsignal(number), _Handler):
                signal.signal(number, self.former)
        if self.pid == os.getpid():
            self._release()

    def __call__(self, number: int, frame: FrameType | None) -> None:
        is_own = self.pid == os.getpid()
        if is_own and not self.was_called:
            self.was_called = True
            can_hold = not _is_event_loop(self.former)
            self._held = number if can_hold else None
            threads.start(self._leave)
            if can_hold:
                return
        elif is_own and self._held and number == signal.SIGTERM:
            # Ignore the repeat: a worker gets SIGTERM with its process group and from its parent.
            return
        self._held = None
        self._pass_on(number, frame)

    def _leave(self) -> None:
        try:
            if leavers := list(self.leavers):
                deadline = now() + max(each.limit_s for each in leavers)
                for call in [call for each in leavers if (call := each.start())]:
                    call.ended.block(deadline - now())
        finally:
            self._release()

    def _release(self) -> None:
        number, self._held = self._held, None
        if number and os.name == "posix":
            os.kill(self.pid, number)
        elif number:  # on Windows, `kill` would end the process
            signal.raise_signal(number)

    def _pass_on(self, number: int, frame: FrameType | None) -> None:
        if callable(self.former):
            self.former(number, frame)
        else:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)


def _is_event_loop(handler: object) -> bool:
    """Whether `handler` belongs to asyncio or uvloop.

    These learn of a signal through a wakeup pipe, so the signal cannot be delayed.
    """
    is_uvloop = isinstance(getattr(handler, "__self__", None), asyncio.AbstractEventLoop)
    return is_uvloop or getattr(handler, "__module__", "") == "asyncio.unix_events"


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _after_fork() -> None:
    """Restore the former signal handlers in a child, since the instances belong to the parent."""
    if isinstance(handler := signal.getsignal(signal.SIGTERM), _Handler):
        handler.uninstall()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
