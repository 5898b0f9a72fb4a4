"""Prints results, messages and tables."""

import io
import os
import re
import sys
from collections.abc import Iterable, Sequence
from typing import override

from registry.redaction import redact_urls

#: The `Status` of a member in `/v1/agent/members`.
STATUS_NAMES = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}

#: Control characters, except tabs, line ends and the sequences that only set a color.
_CONTROL = r"(?!\r\n|\x1b\[(?:[012]|3[1-7])m)[\x00-\x08\x0b-\x1f\x7f-\x9f]"

#: A value has no colors of ours.
_CONTROL_IN_VALUE = r"(?!\r\n)[\x00-\x08\x0b-\x1f\x7f-\x9f]"
#: All that can end a line, move the cursor, or change the direction of a text.
_CONTROL_IN_LINE = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]"


def _harmless(text: str, control: str = _CONTROL) -> str:
    """Escape control characters, so that other users' names and values cannot drive a terminal."""
    return text if text.isprintable() else re.sub(control, _escape, text)


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def one_line(text: str) -> str:
    """Escape a name or a description, so that it cannot forge a line of a list, even in a pipe."""
    return _harmless(text.replace("\n", "\\n"), _CONTROL_IN_LINE)


class _Terminal(io.TextIOWrapper):
    @override
    def write(self, text: str) -> int:
        super().write(_harmless(text))
        return len(text)


def fill_closed_streams() -> None:
    """Open the null device in place of each closed standard stream, as after `2>&-`.

    Otherwise our next file or socket would take its number, and a child would use it as the stream.
    Our own use of stdin and stdout still fails, so that no input or result is silently lost.
    """
    closed = [name for name in ("stdin", "stdout", "stderr") if getattr(sys, name) is None]
    for _ in closed:
        os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # takes the lowest free number
    if "stdin" in closed:
        sys.stdin = os.fdopen(os.open(os.devnull, os.O_WRONLY))
    if "stdout" in closed:
        sys.stdout = os.fdopen(os.open(os.devnull, os.O_RDONLY), "w")
    if "stderr" in closed:
        sys.stderr = os.fdopen(2, "w")


def write_utf8() -> None:
    """Print UTF-8 in every locale. Arguments that are not valid UTF-8 are printed byte for byte."""
    if type(sys.stdout) is io.TextIOWrapper and sys.stdout.isatty():
        sys.stdout = _Terminal(sys.stdout.buffer, line_buffering=True)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")


def say_now(text: str) -> None:
    """Print and flush, so that a program reading a pipe sees the line at once."""
    print(text, flush=True)


def print_json(value: object) -> None:
    """Print the result of a command for -format=json: one indented document, or its bytes."""
    import json  # imported here: not every command needs it

    encoded = isinstance(value, bytes) and value
    text = encoded.decode() if encoded else json.dumps(value, indent=4, ensure_ascii=False)
    # Escape these control characters as JSON. Our escaping for terminals would make invalid JSON.
    print(re.sub(r"[\x7f-\x9f]", lambda found: f"\\u{ord(found[0]):04x}", text))


def say_styled(line: str, style: str) -> None:
    """Print a line; on a terminal with these ANSI parameters, unless NO_COLOR is set."""
    if not sys.stdout.isatty() or "NO_COLOR" in os.environ:
        print(line)
        return
    sys.stdout.flush()
    sys.stdout.buffer.write(f"\033[{style}m{_harmless(line)}\033[0m\n".encode())


def replace_line(text: str) -> None:
    """Overwrite the present line of a terminal. The text must fit into it."""
    sys.stdout.flush()
    sys.stdout.buffer.write(f"\r\033[K{_harmless(text)}".encode())
    sys.stdout.buffer.flush()


def say_outline(text: str) -> None:
    """Print a progress message, prefixed with "==>"."""
    say_now(f"==> {text}")


def say_lines(lines: Iterable[str]) -> None:
    """Print lines with one write. With PYTHONUNBUFFERED, each `print` makes two system calls."""
    if listed := list(lines):
        print("\n".join(listed))


def say_bytes(*values: bytes, end: bytes = b"\n") -> None:
    """Print values, unchanged except on a terminal, each followed by `end`."""
    if not values:
        return
    sys.stdout.flush()
    if sys.stdout.isatty():
        texts = (_harmless(it.decode(errors="surrogateescape"), _CONTROL_IN_VALUE) for it in values)
        values = tuple(text.encode(errors="surrogateescape") for text in texts)
    sys.stdout.buffer.write(end.join(values))
    # If the write above was silently cut short, this second write raises the error.
    sys.stdout.buffer.write(end)
    sys.stdout.buffer.flush()


def drop_output() -> None:
    """Discard unwritten output, so that the interpreter does not try to write it at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def warn(text: str) -> None:
    """Print a message on standard error; in red on a terminal, unless NO_COLOR is set."""
    text = redact_urls(text)
    if sys.stderr.isatty():
        text = _harmless(text) if "NO_COLOR" in os.environ else f"\033[31m{_harmless(text)}\033[0m"
    print(text, file=sys.stderr)


def say_aside(text: str) -> None:
    """Print a remark on standard error, without the color of a warning."""
    text = _harmless(text, _CONTROL_IN_VALUE) if sys.stderr.isatty() else text
    print(text, file=sys.stderr, flush=True)


def table(rows: Sequence[Sequence[str]], *, gap: int = 2) -> str:
    """Format rows as aligned columns, without spaces at line ends. Each row takes one line."""
    rows = [list(map(one_line, row)) for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        (" " * gap)
        .join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))
        .rstrip()
        for row in rows
    )
