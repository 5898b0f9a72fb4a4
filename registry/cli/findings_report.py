"""Prints the findings of `registry validate`: one section per verdict, and a summary."""

import sys
import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from registry.cli.output import say_styled, table
from registry.config.validation_report import KeyReport, KeyStatus, file_and_line, warning_lines
from registry.errors import ConfigError

_WIDTH = 100


class _Section(NamedTuple):
    title: str
    counted: str  # the words after the number in the summary
    style: str  # the parameters of an ANSI escape sequence


#: In the order of the report: the most urgent is last, where a terminal leaves it in view.
_SECTIONS = {
    KeyStatus.WORKS: _Section("Works", "working", "1;32"),
    KeyStatus.NO_EFFECT: _Section("No effect", "without effect", "1;33"),
    KeyStatus.WARNING: _Section("Warnings", "with a warning", "1;33"),
    KeyStatus.FAILS_HERE: _Section("Will fail on this host", "failing on this host", "1;35"),
    KeyStatus.FAILS: _Section("Will fail", "failing", "1;31"),
}


def json_report(findings: Sequence[KeyReport], errors: Sequence[ConfigError]) -> dict[str, object]:
    """Return the report for -format=json. `Line` is 0 if it is unknown."""
    return {
        "Valid": not errors,
        "Problems": [_view(each.file or "", each.field or "", each.reason) for each in errors],
        "Warnings": warning_lines(each for each in findings if each.verdict is not KeyStatus.FAILS),
        "Findings": [
            {"Verdict": each.verdict.value} | _view(each.place, each.subject, each.reason)
            for each in findings
        ],
    }


def _view(place: str, key: str, reason: str) -> dict[str, str | int]:
    file, line = file_and_line(place)
    return {"File": file, "Line": line, "Key": key, "Reason": reason}


def print_report(findings: Sequence[KeyReport]) -> None:
    """Print the report.

    If the output is a pipe and all findings are `WORKS`, or all are `FAILS`, nothing is printed.
    The command's result already says that, and scripts expect only the result.
    """
    counts = Counter(each.verdict for each in findings)
    if not sys.stdout.isatty() and set(counts) in (set(), {KeyStatus.WORKS}, {KeyStatus.FAILS}):
        return
    in_order = sorted(findings, key=lambda each: file_and_line(each.place))
    for verdict, (title, _, style) in _SECTIONS.items():
        if section := [each for each in in_order if each.verdict is verdict]:
            say_styled(f"{title}:", style)
            lines = _by_file(section) if verdict is KeyStatus.WORKS else _by_line(section)
            print(textwrap.indent("\n".join(lines), "  "), end="\n\n")
    parts = [f"{counts[each]} {_SECTIONS[each].counted}" for each in KeyStatus if counts[each]]
    print("Summary:", ", ".join(parts) or "no keys and no definitions")


def _by_file(findings: Sequence[KeyReport]) -> Iterator[str]:
    """Yield each file name, then its findings as "subject (line 3), ...", wrapped to `_WIDTH`."""
    for file, group in groupby(findings, key=lambda each: file_and_line(each.place)[0]):
        yield file
        line = " "
        for each in group:
            number = file_and_line(each.place)[1]
            item = f" {each.subject} (line {number})," if number else f" {each.subject},"
            if len(line + item) > _WIDTH and line.strip():
                yield line
                line = " "
            line += item
        yield line.removesuffix(",")


def _by_line(findings: Sequence[KeyReport]) -> list[str]:
    return [table([(each.place or "-", _text(each)) for each in findings])]


def _text(finding: KeyReport) -> str:
    if finding.verdict is KeyStatus.NO_EFFECT:
        return f"{finding.subject}: {finding.reason}"
    return finding.reason  # the reason already names its subject
