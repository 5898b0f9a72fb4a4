"""The agent's signals, from the first line of the program to its end.

    until the command is imported    `registry.__main__` blocks them
    imports and configuration        `EarlySignals`: a stop exits at once, others wait
    from the opening of the store    `EarlySignals`: all wait
    while the event loop runs        `handle_signals`
    in a forked child                `reset_signals_in_forks`: Python's defaults

This module imports little, because it is needed first.
"""

import contextlib
import os
import signal
import socket
import threading
from collections.abc import Callable, Mapping, Sequence

#: The signals that stop the agent. SIGUSR2 also announces a restart.
STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGUSR2)
#: SIGALRM is caught and dropped, because the timer of a plugin's library would end the agent.
HANDLED = (*STOPPING, signal.SIGHUP, signal.SIGUSR1, signal.SIGALRM)


class EarlySignals:
    """Receives signals during a `with` block, until `handle_signals` takes over."""

    def __init__(self) -> None:
        #: The signals that the agent must still handle, each once.
        self.pending: list[int] = []
        #: If True, a stop signal is queued instead of exiting at once. Set it before opening the
        #: store.
        self.defers_stop = False

    def _receive(self, number: int, frame: object) -> None:
        if number in STOPPING and not self.defers_stop:
            os._exit(0)
        if number in STOPPING and any(each in STOPPING for each in self.pending):
            os._exit(1)  # a second signal means that the user does not want to wait
        if number not in self.pending:
            self.pending.append(number)

    def __enter__(self) -> EarlySignals:
        self._before = {number: signal.signal(number, self._receive) for number in HANDLED}
        self._mask = signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED)
        return self

    def __exit__(self, *error: object) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._mask)
        for number, handler in self._before.items():
            if signal.getsignal(number) == self._receive:
                signal.signal(number, handler)


def reset_signals_in_forks() -> None:
    """Give each later fork of this process Python's default handling of signals. Call it once.

    A fork inherits our handlers and the wake-up socket. So it would ignore SIGTERM, and the agent
    would take that signal for its own. A signal may arrive before the child has run its first line,
    so the forking thread blocks the signals until the reset is done.
    """
    agent = os.getpid()
    forking = threading.local()

    def block() -> None:
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED)
        forking.is_agent = os.getpid() == agent

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        if forking.is_agent:  # a child's own forks keep what that child has chosen
            signal.set_wakeup_fd(-1)
            for number in HANDLED:
                if getattr(signal.getsignal(number), "__module__", "") == __name__:
                    is_interrupt = number == signal.SIGINT
                    default = signal.default_int_handler if is_interrupt else signal.SIG_DFL
                    signal.signal(number, default)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


def handle_signals(
    handlers: Mapping[int, Callable[[], object]], pending: Sequence[int] = ()
) -> None:
    """Start a thread that calls these handlers, for the `pending` signals and all later ones.

    The thread works even while the event loop hangs. Call this in the main thread while the loop
    runs. It replaces the loop's own wake-up file for signals until the loop ends.
    """
    receiving, sending = socket.socketpair()
    receiving.setblocking(True)  # a plugin may have called `socket.setdefaulttimeout`
    sending.setblocking(False)
    wakeup = sending.detach()
    signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
    for number in handlers:
        # Python writes a signal's number to the wake-up socket only if the signal has a handler.
        signal.signal(number, lambda number, frame: None)
        signal.siginterrupt(number, False)
    os.write(wakeup, bytes(pending))

    def listen() -> None:
        while numbers := receiving.recv(64):
            for number in numbers:
                if number in handlers:
                    with contextlib.suppress(RuntimeError):  # the loop is closed
                        handlers[number]()

    threading.Thread(target=listen, name="signals", daemon=True).start()
