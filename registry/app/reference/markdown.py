"""Helpers for the reference pages: they write Markdown, and extract `#:` comments from source."""

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile


def blocks(parts: Iterable[str]) -> str:
    """Join headings, paragraphs and tables. Empty parts are left out."""
    return "\n\n".join(filter(None, parts))


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or "" without rows."""
    lines = [f"| {' | '.join(map(_cell, row))} |" for row in rows]
    head = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]
    return "\n".join(head + lines) if lines else ""


def _cell(text: str) -> str:
    return outside_code(" ".join(text.split()), lambda prose: prose.replace("|", r"\|"))


def code_block(language: str, text: str) -> str:
    return f"```{language}\n{text}\n```"


def outside_code(text: str, change: Callable[[str], str]) -> str:
    """Apply `change` to the parts of `text` that are not in backticks."""
    parts = re.split(r"(`[^`]+`)", text)
    return "".join(part if at % 2 else change(part) for at, part in enumerate(parts))


def escaped(text: str) -> str:
    """Escape plain text for Markdown, leaving `code spans` as they are."""
    return outside_code(text, lambda prose: re.sub(r"([*\\])", r"\\\1", prose).replace("<", "&lt;"))


def link(heading: str, text: str = "") -> str:
    """Return a link to a heading of the same page."""
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{text or f'`{heading}`'}](#{anchor})"


def comment_above(lines: Sequence[str], number: int) -> str:
    """Return the `#:` comment above the line with this number (from 1) as one line, or ""."""
    above = (line.strip() for line in reversed(lines[: number - 1]))
    comment = list(takewhile(lambda line: line.startswith("#:"), above))
    return " ".join(line.removeprefix("#:").strip() for line in reversed(comment))
