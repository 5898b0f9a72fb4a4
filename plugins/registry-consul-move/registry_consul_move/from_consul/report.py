"""Prints the findings of a check, and decides whether a switch may begin, in either direction."""

import textwrap
from collections.abc import Iterable, Sequence

import msgspec

from registry.cli.command import CommandError
from registry.cli.output import print_json

from ..command_line import Flag, Invocation
from ..terminal import say_now
from .preflight import Level, PreflightItem

ACCEPT = Flag(
    "accept",
    "Accept the warnings with these names, separated by commas. The check shows each name in "
    "brackets. Can be repeated.",
    action="append",
    default=[],
    metavar="names",
)

WIDTH = 100

_SECTIONS = {
    Level.NOTE: "Notes",
    Level.WARNING: "Warnings",
    Level.BLOCKER: "Blockers",
}


def report_findings(call: Invocation, findings: Sequence[PreflightItem]) -> int:
    """Print the findings, and return the exit status of a check."""
    return print_findings(call, with_accepted(findings, call["accept"]))


def print_findings(call: Invocation, findings: Sequence[PreflightItem]) -> int:
    """Like `report_findings`, for a command without -accept."""
    if call["format"] == "json":
        print_json({"Findings": msgspec.to_builtins(findings)})
    else:
        _print(findings)
    levels = {finding.level for finding in findings}
    return 3 if Level.BLOCKER in levels else 2 if Level.WARNING in levels else 0


def validate_findings(call: Invocation, findings: Sequence[PreflightItem]) -> None:
    """Print the findings. Raises `CommandError` for a blocker, or a warning not accepted."""
    findings = with_accepted(findings, call["accept"])
    _print(findings)
    if any(each.level is Level.BLOCKER for each in findings):
        raise CommandError("The switch cannot begin until the blockers are removed.")
    if names := sorted({each.topic for each in findings if each.level is Level.WARNING}):
        raise CommandError(
            f"The switch has not begun. To begin anyway, add -accept={','.join(names)}"
        )


def with_accepted(findings: Iterable[PreflightItem], values: Iterable[str]) -> list[PreflightItem]:
    """Turn the warnings that -accept names into notes."""
    names = {name.strip() for value in values for name in value.split(",")}
    return [
        PreflightItem(Level.NOTE, each.topic, f"Accepted: {each.text}", each.remedy)
        if each.level is Level.WARNING and each.topic in names
        else each
        for each in findings
    ]


def _print(findings: Sequence[PreflightItem]) -> None:
    wrapper = textwrap.TextWrapper(WIDTH, "  * ", "    ", break_on_hyphens=False)
    for level, title in _SECTIONS.items():
        if section := [finding for finding in findings if finding.level is level]:
            print(f"{title}:")
            for finding in section:
                name = f"[{finding.topic}] " if level is Level.WARNING else ""
                print(wrapper.fill(f"{name}{finding.text} {finding.remedy}"))
    warnings, blockers = (
        sum(each.level is level for each in findings) for level in (Level.WARNING, Level.BLOCKER)
    )
    say_now(f"Summary: warnings {warnings}, blockers {blockers}")
