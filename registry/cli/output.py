"""Prints results, messages and tables."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence

from registry.urls import with_shown_urls


def write_utf8() -> None:
    """Print UTF-8 in every locale. Arguments that are not valid UTF-8 are printed byte for byte."""
    if vars(sys)["stdout"] is None:  # it is closed, and `print` would silently do nothing
        sys.stdout = open(os.open(os.devnull, os.O_RDONLY), "w")  # noqa: SIM115 - writes fail
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")


def say_now(text: str) -> None:
    """Print and flush, so that a program reading a pipe sees the line at once."""
    print(text, flush=True)


def say_outline(text: str) -> None:
    """Print what the command is doing, as opposed to its results."""
    say_now(f"==> {text}")


def say_bytes(data: bytes) -> None:
    """Print a value unchanged, followed by a line end. It need not be text."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    # Unbuffered output may have taken only a part. The next write then raises the error.
    sys.stdout.buffer.write(b"\n")
    sys.stdout.buffer.flush()


def drop_output() -> None:
    """Discard unwritten output, so that the interpreter does not try to write it at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def warn(text: str) -> None:
    """Print a message on standard error; in red on a terminal, unless NO_COLOR is set."""
    text = with_shown_urls(text)
    if sys.stderr.isatty() and "NO_COLOR" not in os.environ:
        text = f"\033[31m{text}\033[0m"
    print(text, file=sys.stderr)


def table(rows: Sequence[Sequence[str]], *, gap: int = 2) -> str:
    """Format rows as aligned columns, without spaces at line ends."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        (" " * gap)
        .join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        .rstrip()
        for row in rows
    )
