"""What the agent does with each key and definition of a configuration.

`registry validate` prints all findings. The agent logs those that need attention at its start.
"""

import enum
import re
from collections.abc import Iterable
from typing import NamedTuple


class KeyStatus(enum.Enum):
    WORKS = "works"
    NO_EFFECT = "no effect"
    WARNING = "warning"  # it works, but may be unwise
    FAILS_HERE = "fails here"  # because of this host; it may work on another
    FAILS = "fails"


class KeyReport(NamedTuple):
    """The verdict on a key or definition."""

    verdict: KeyStatus
    subject: str
    reason: str = ""
    place: str = ""  # "FILE:LINE", a file or a flag; "" if no source sets the subject


def of_warning(warning: str | KeyReport, subject: str = "", place: str = "") -> KeyReport:
    """Turn a rule's warning into a finding. The subject defaults to the warning's first word."""
    if isinstance(warning, KeyReport):
        return warning._replace(place=place)
    # Take the warning's first word as the key, turning "BootstrapExpect" into "bootstrap_expect".
    key = re.sub(r"\B(?=[A-Z])", "_", re.split("[ :]", warning)[0]).lower()
    return KeyReport(KeyStatus.WARNING, subject or key, warning, place)


def file_and_line(place: str) -> tuple[str, int]:
    """Split "FILE:LINE" or "FILE:LINE:COLUMN". The line is 0 if there is none."""
    parts = re.fullmatch(r"(?s)(.*?)(?::(\d+))?(?::\d+)?", place)
    assert parts is not None, "each part may be empty"
    return parts[1], int(parts[2] or 0)


def warning_lines(findings: Iterable[KeyReport]) -> list[str]:
    """Return the lines for the log. Ignored keys with the same file and reason share a line."""
    groups: dict[object, list[KeyReport]] = {}
    for each in (each for each in findings if each.verdict is not KeyStatus.WORKS):
        is_shared = each.verdict is KeyStatus.NO_EFFECT
        shared = (file_and_line(each.place)[0], each.reason)
        groups.setdefault(shared if is_shared else each, []).append(each)
    return list(dict.fromkeys(map(_line, groups.values())))


def _line(group: list[KeyReport]) -> str:
    verdict, _, text, place = group[0]
    if verdict is KeyStatus.NO_EFFECT:
        text = f"without effect: {', '.join(each.subject for each in group)}: {text}"
    return f"{place}: {text}" if place else text
