"""Formats names, check output and times for a person.

Names and check output are untrusted and may contain escape sequences. So `plain` escapes them, even
for a pipe, which often ends in a terminal too. Colors are added afterwards.
"""

import re
import shutil
import sys
import textwrap
from collections.abc import Sequence
from datetime import UTC, datetime

from registry.cli.output import say_styled, table

#: Parameters of ANSI escape sequences.
BOLD, RED, GREEN, YELLOW, CYAN = "1", "31", "32", "33", "36"

#: Longest check output in a line. `-format=json` has all of it.
OUTPUT_CHARACTERS_MAX = 120

#: Continuation lines are aligned with a table's last column if that leaves `_COLUMN_WIDTH_MIN`
#: characters. Otherwise they are indented by `_HANG` spaces.
_COLUMN_WIDTH_MIN, _HANG = 40, 6

_UNITS = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


def plain(text: str) -> str:
    """Return the text as one line, with control and invisible characters escaped."""
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )


def excerpt(output: str) -> str:
    """Shorten an output to one line. Keep its end, since the error often follows a long URL."""
    text = " ".join(output.split())
    half = OUTPUT_CHARACTERS_MAX // 2
    return text if len(text) <= OUTPUT_CHARACTERS_MAX else f"{text[: half - 1]}…{text[-half:]}"


def check_title(name: str, check_id: str) -> str:
    """Return the name of a check, or its id if the name is the default for its service."""
    return check_id if not name or re.fullmatch(r"Service '.*' check", name) else name


def say(line: str, style: str = "", last_column: int = _HANG) -> None:
    """Print a line as `plain` text. On a terminal it has this style, and is wrapped at spaces."""
    parts = [plain(line)]
    if not sys.stdout.isatty():
        sys.stdout.write(f"{parts[0]}\n")
        return
    if len(parts[0]) > (width := shutil.get_terminal_size().columns):
        hang = " " * (last_column if width - last_column >= _COLUMN_WIDTH_MIN else _HANG)
        parts = textwrap.wrap(
            parts[0], width, subsequent_indent=hang, break_long_words=False, break_on_hyphens=False
        )
    for part in parts:
        if style:
            say_styled(part, style)
        else:
            print(part)


def say_table(rows: Sequence[tuple[str, Sequence[str]]], indent: str = "") -> None:
    """Print aligned columns. A row is a style and its cells."""
    texts = [list(map(plain, cells)) for _, cells in rows]
    for (style, _), cells, line in zip(rows, texts, table(texts).split("\n"), strict=False):
        say(indent + line, style, len(indent + line) - len(cells[-1]))


def say_section(
    title: str, rows: Sequence[tuple[str, Sequence[str]]], rows_max: int | None = None
) -> None:
    """Print a table under its title, unless it is empty."""
    if not rows:
        return
    print()
    say(f"{title}:", BOLD)
    say_table(shown := rows[:rows_max], "  ")
    if more := len(rows) - len(shown):
        say(f"  and {more} more: -all shows them")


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
