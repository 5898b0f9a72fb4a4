"""Handles signals in a separate thread, so that they work while the event loop hangs."""

from __future__ import annotations

import contextlib
import signal
import socket
import threading
from collections.abc import Callable, Mapping


def handle_signals(handlers: Mapping[int, Callable[[], object]]) -> None:
    """Start a thread that calls these handlers, by the number of their signal.

    Call this in the main thread while the event loop runs. It replaces the loop's own wake-up file
    for signals until the loop ends.
    """
    receiving, sending = socket.socketpair()
    sending.setblocking(False)
    for number in handlers:
        # The interpreter writes the number of a signal to the socket only if it has a handler.
        signal.signal(number, lambda number, frame: None)
        signal.siginterrupt(number, False)
    signal.set_wakeup_fd(sending.detach(), warn_on_full_buffer=False)

    def listen() -> None:
        while numbers := receiving.recv(64):
            for number in numbers:
                if number in handlers:
                    with contextlib.suppress(RuntimeError):  # the loop is closed
                        handlers[number]()

    threading.Thread(target=listen, name="signals", daemon=True).start()
