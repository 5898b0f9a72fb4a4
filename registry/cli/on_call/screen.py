"""Formats names, check output and times for a person.

Whoever registers a service chooses its names and output. So every such text passes `plain`, also on
its way into a pipe, which often ends in a terminal too. Colors are added afterwards.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from datetime import UTC, datetime

from registry.cli.output import table

#: Parameters of ANSI escape sequences.
BOLD, RED, GREEN, YELLOW, CYAN = "1", "31", "32", "33", "36"

#: Longest check output in a line. `-format=json` has all of it.
OUTPUT_CHARACTERS_MAX = 120

_UNITS = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


def plain(text: str) -> str:
    """Return the text as one line, with control and invisible characters escaped."""
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )


def excerpt(output: str) -> str:
    """Shorten an output to one line. Its end stays: the error usually follows a long URL."""
    text, half = " ".join(output.split()), OUTPUT_CHARACTERS_MAX // 2
    return text if len(text) <= OUTPUT_CHARACTERS_MAX else f"{text[: half - 1]}…{text[-half:]}"


def say(line: str, style: str = "") -> None:
    """Print a line as `plain` text; on a terminal in this style, unless NO_COLOR is set."""
    has_colors = sys.stdout.isatty() and "NO_COLOR" not in os.environ
    print(f"\033[{style}m{plain(line)}\033[0m" if style and has_colors else plain(line))


def say_table(rows: Sequence[tuple[str, Sequence[str]]], indent: str = "") -> None:
    """Print aligned columns. A row is a style and its cells."""
    lines = table([list(map(plain, cells)) for _, cells in rows]).split("\n")
    for (style, _), line in zip(rows, lines, strict=False):
        say(indent + line, style)


def span(seconds: float) -> str:
    """Return a duration in its two largest units, such as "11m5s"."""
    left = max(0, int(seconds))
    parts: list[str] = []
    for unit, size in _UNITS:
        count, left = divmod(left, size)
        if count or parts:
            parts.append(f"{count}{unit}" if count else "")
    return "".join(parts[:2]) or "0s"


def clock(time: datetime) -> str:
    """Return the local time of day, with the date unless it is today."""
    local = time.astimezone()
    is_today = local.date() == datetime.now(UTC).astimezone().date()
    return local.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M:%S")


def since(time: datetime | None) -> str:
    """Return a text such as "since 17:20:03 (11m5s)", or "" if the time is unknown."""
    if time is None:
        return ""
    return f"since {clock(time)} ({span((datetime.now(UTC) - time).total_seconds())})"


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"
