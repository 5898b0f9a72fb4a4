"""Prints plans, and the difference between two releases.

What several applications have in common is printed once, so a change of a shared file stays short.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final

from registry.cli.on_call import screen
from registry.values.text.quote import first_few

#: A list of remarks about applications ends after this many lines.
GROUPS_MAX: Final = 10
#: The default repository name, for a directory without a given name or a git remote.
UNNAMED: Final = "default"

_NAMES_MAX: Final = 5
#: If a directory has more files than this, its plan lists only the changed files.
_FILES_MAX: Final = 30

_MARKS: Final = {
    "": (" ", ""),
    "added": ("+", screen.GREEN),
    "changed": ("~", screen.YELLOW),
    "removed": ("-", screen.RED),
}
_DRIFT: Final = {
    "set": "is set",
    "kept": "stays",
    "hides": "stays, and hides this release's value",
    "dropped": "is dropped",
    "contained": "ends, because the files now have its value",
}
_REMARKS: Final = {
    "TakenOver": "Taken over from another repository: {}.",
    "Foreign": "Left alone, because another repository has taken over: {}.",
    "Unclaimed": "No longer in the repository {repository}, but served until -prune: {}.",
}


def print_plan(plan: Any, *, lists_all_files: bool) -> None:
    """Print the changes, and the rollouts that they would begin or end."""
    print_difference(plan, lists_all_files=lists_all_files)
    apps = plan["Applications"]
    _print_grouped((each["Application"], text) for each in apps for text in _rollout_texts(each))
    print_gaps(apps)
    for field, text in _REMARKS.items():
        if plan[field]:
            names = names_text(plan[field])
            screen.say(text.format(names, repository=plan["Repository"]), screen.YELLOW)
    if plan["Unclaimed"] and plan["Repository"] == UNNAMED:
        text = (
            "If they are in another directory, name this one with -repository. To remove one, "
            "apply with -prune -app=NAME."
        )
        screen.say(text, screen.YELLOW)
    for text in plan["Warnings"][:GROUPS_MAX]:
        warn(text)
    if len(plan["Warnings"]) > GROUPS_MAX:
        warn(f"and {len(plan['Warnings']) - GROUPS_MAX} more: -format=json lists them")


def _rollout_texts(planned: Any) -> Iterable[str]:
    if planned["Action"] == "continues":
        yield f"release {planned['Release']} has the same content, and its rollout goes on"
    if planned["Action"] == "ends":
        yield f"this ends the rollout of release {planned['Release']}"
    if planned["Replaces"]:
        yield f"this replaces the unfinished release {planned['Replaces']}"
    if planned["Steps"]:
        steps = ", ".join(f"{each['Name']} (+{each['Count']})" for each in planned["Steps"])
        yield f"a rollout in the steps {steps}, each watched for {planned['Bake']}"


def print_forecast(plan: Any) -> None:
    """Print what `apply` would say about the applications that get no rollout."""

    def texts(planned: Any) -> Iterable[str]:
        if planned["State"] == "waiting":
            yield "somebody else has to approve it"
        if planned["Action"] == "removes":
            yield "it is removed"
        elif planned["Action"] == "releases" and not planned["Steps"]:
            is_untried = "untried" in (planned["State"], planned["AfterApproval"])
            yield f"served {'untried' if is_untried else 'at once'}: {planned['Reason']}"

    _print_grouped((it["Application"], text) for it in plan["Applications"] for text in texts(it))


def print_gaps(rollouts: list[Any]) -> None:
    """Print why these rollouts do not fully test the release."""

    def text(gap: Any) -> str:
        count = f" for {screen.counted(gap['Count'], 'instance')}" if gap["Count"] else ""
        return f"not fully tested{count}: {gap['Reason']}"

    gaps = ((each["Application"], text(gap)) for each in rollouts for gap in each["Gaps"])
    _print_grouped(gaps, screen.YELLOW)


def print_stopped(outcome: Any) -> None:
    """Print the applications that a release skips, or leaves with older files."""
    stopped = {each["Application"]: each["Reason"] for each in outcome["Stopped"]}
    if behind := [app for app in outcome["Behind"] if app not in stopped]:
        warn(
            f"behind the repository, until its files are reverted or applied: {names_text(behind)}"
        )
    sys.stdout.flush()
    for line in _grouped(stopped.items()):
        print(f"Error! Stopped for {screen.plain(line)}", file=sys.stderr)


def _grouped(remarks: Iterable[tuple[str, str]]) -> list[str]:
    """Group (application, text) pairs into lines such as "web, mail: text"."""
    apps: dict[str, list[str]] = defaultdict(list)
    for app, text in remarks:
        apps[text].append(app)
    lines = [f"{names_text(named)}: {text}" for text, named in apps.items()]
    if rest := sorted({app for named in list(apps.values())[GROUPS_MAX:] for app in named}):
        return [*lines[:GROUPS_MAX], f"{names_text(rest)}: see -format=json"]
    return lines


def _print_grouped(remarks: Iterable[tuple[str, str]], style: str = "") -> None:
    for line in _grouped(remarks):
        screen.say(line, style)


def print_difference(found: Any, *, lists_all_files: bool = False) -> None:
    lists_all_files &= len(found["Files"]) <= _FILES_MAX
    if files := [each for each in found["Files"] if each["Action"] or lists_all_files]:
        screen.say("Files", screen.BOLD)
    for each in files:
        mark, style = _MARKS[each["Action"]]
        screen.say(f"  {mark} {each['Path']} ({each['Meaning']})".removesuffix(" ()"), style)
    _print_changes(found["Changes"])
    for each in found["Overrides"]:
        kind = "Override" if "Value" in each else "Secret"
        name = f"{each['Name']}={value_text(each['Value'])}" if "Value" in each else each["Name"]
        where = f"{each['Application']} ({each['Profile']})"
        hidden = f" {value_text(each['FileValue'])}" if "FileValue" in each else ""
        screen.say(f"{kind} {name} of {where} {_DRIFT[each['Action']]}{hidden}.", screen.YELLOW)
    for line in found.get("Lines", ()):
        screen.say(line.expandtabs(), {"+": screen.GREEN, "-": screen.RED}.get(line[:1], ""))
    if found["More"]:
        print("Some changes may be missing: they are too many, or the token may not read them.")


def _print_changes(changes: list[Any]) -> None:
    """Print the changes. Configurations with the same changes share one heading."""
    lines_of: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for each in changes:
        mark, style = _MARKS[each["Action"]]
        where = f"{each['Application'] or each['Path']} ({each['Profile']})".removesuffix(" ()")
        lines_of[where].append((f"  {mark} {each['Name']}: {_values(each)}", style))
    places: dict[tuple[tuple[str, str], ...], list[str]] = defaultdict(list)
    for where, lines in lines_of.items():
        places[tuple(lines)].append(where)
    for shared, headings in places.items():
        screen.say(names_text(headings), screen.BOLD)
        for line, style in shared:
            screen.say(line, style)


def _values(change: Any) -> str:
    sides = {"added": ["New"], "removed": ["Old"]}.get(change["Action"], ["Old", "New"])
    return " -> ".join(value_text(change[each]) if each in change else "(secret)" for each in sides)


def value_text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def names_text(names: list[str]) -> str:
    return first_few(names, _NAMES_MAX)


def warn(text: str) -> None:
    sys.stdout.flush()
    print(f"Warning: {screen.plain(text)}", file=sys.stderr)
