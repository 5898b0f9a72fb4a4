"""Prints the progress of a command, also after its terminal has died."""

import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast


def say_now(text: str) -> None:
    print(text, flush=True)


def say_outline(step: str) -> None:
    say_now(f"==> {step}")


@contextmanager
def outliving_the_terminal() -> Iterator[None]:
    """Ignore SIGHUP, and drop output that cannot be written: for work that must not end halfway.

    Enter it before `ended_by_signals`.
    """
    out, errors = (cast("TextIO", _Droppable(each)) for each in (sys.stdout, sys.stderr))
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with redirect_stdout(out), redirect_stderr(errors):
        try:
            yield
        finally:
            out.flush()
            signal.signal(signal.SIGHUP, before)


class _Droppable:
    """An output stream that discards everything after its first error."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        self._try(self._stream.write, text)
        return len(text)

    def flush(self) -> None:
        self._try(self._stream.flush)

    def _try(self, method: Callable[..., object], *arguments: str) -> None:
        try:
            method(*arguments)
        except OSError:
            with open(os.devnull, "wb") as null:
                os.dup2(null.fileno(), self._stream.fileno())
