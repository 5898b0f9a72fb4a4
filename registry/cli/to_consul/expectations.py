"""Which differences between our answers and Consul's are intended."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from registry.values.consul_report import ConsulReport

#: A kind of records in the report -> how the lines of the comparison about them begin.
_LOST = {"prepared queries": "query", "auth methods": "auth"}
_CHANGED = {"tokens": "token", "roles": "role", "nodes": "node", "services": "instance"}


def unexplained(differences: Iterable[str], read_report: Callable[[], ConsulReport]) -> list[str]:
    """Return the differences, except of the kinds for which the report announces as many.

    The report counts all records that are lost or changed, but names only the first ones.
    """
    lines = [line for line in differences if not line.endswith("/serfHealth is missing")]
    if not lines:
        return []
    report, excess = read_report(), Counter(map(_kind, lines))
    for nouns, records, is_lost in (
        (_LOST, report.skipped, True),
        (_CHANGED, report.warnings, False),
    ):
        for each in records:
            excess[nouns.get(each.kind, ""), is_lost] -= each.count
    if any(each.kind == "auth methods" for each in report.skipped):
        del excess["binding", True]  # the rules go with their method
    return [line for line in lines if excess[_kind(line)] > 0]


def _kind(line: str) -> tuple[str, bool]:
    return line.split()[0], line.endswith(" is missing")
