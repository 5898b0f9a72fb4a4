"""What the agent does with each key and definition of a configuration.

`registry validate` prints all findings. The agent logs those that need attention at its start.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import NamedTuple


class Verdict(enum.Enum):
    WORKS = "works"
    TRANSLATED = "translated"
    NO_EFFECT = "no effect"
    WARNING = "warning"  # it works, but may be unwise
    FAILS_HERE = "fails here"  # because of this host; it may work on another
    FAILS = "fails"


class Finding(NamedTuple):
    """The verdict on a key or definition. For a translated key, `reason` is the key it sets."""

    verdict: Verdict
    subject: str
    reason: str = ""
    place: str = ""  # "FILE:LINE", a file, a flag; "" if no source has the subject


def warning_lines(findings: Iterable[Finding]) -> list[str]:
    """Return the lines for the log. Keys of one file without effect for one reason share a line."""
    groups: dict[object, list[Finding]] = {}
    for each in findings:
        is_shared = each.verdict is Verdict.NO_EFFECT
        shared = (each.place.rstrip("0123456789"), each.reason)
        groups.setdefault(shared if is_shared else each, []).append(each)
    return [_line(group) for group in groups.values() if group[0].verdict is not Verdict.WORKS]


def _line(group: list[Finding]) -> str:
    verdict, subject, text, place = group[0]
    if verdict is Verdict.NO_EFFECT:
        text = f"without effect: {', '.join(each.subject for each in group)}: {text}"
    elif verdict is Verdict.TRANSLATED:
        text = f"the key {subject} is a former name: write {text} instead"
    return f"{place}: {text}" if place else text
