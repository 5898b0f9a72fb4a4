"""Prints plans, and the difference between two releases."""

from __future__ import annotations

import json
import sys
from itertools import groupby
from typing import Any, Final

from registry.cli.on_call import screen

_MARKS: Final = {
    "": (" ", ""),
    "added": ("+", screen.GREEN),
    "changed": ("~", screen.YELLOW),
    "removed": ("-", screen.RED),
}

_DRIFT: Final = {
    "set": "is set",
    "kept": "stays, and differs from the files",
    "dropped": "is dropped",
    "contained": "is removed, because the files now have its value",
}


def print_plan(plan: Any, *, lists_all_files: bool) -> None:
    print_difference(plan, lists_all_files=lists_all_files)
    for number in plan["Aborts"]:
        screen.say(f"This aborts the rollout of release {number}.", screen.YELLOW)
    for number in plan["Running"]:
        print(f"Release {number} has the same content, and its rollout continues.")
    if not plan["Errors"]:
        _print_rollout(plan)
    for text in plan["Warnings"]:
        warn(text)
    if plan["Errors"]:
        return
    if plan["Changed"] or plan["Aborts"]:
        changed = names_text(plan["Changed"]) or "nothing else"
        print(f"This plan changes {changed}.")
    elif not plan["Running"]:
        print("No changes.")


def _print_rollout(plan: Any) -> None:
    if plan["Unapproved"]:
        screen.say(
            f"Somebody else has to approve it for {names_text(plan['Unapproved'])}.", screen.YELLOW
        )
    if plan["Steps"]:
        screen.say(f"Rollout, with each step watched for at least {plan['Bake']}", screen.BOLD)
    for step in plan["Steps"]:
        rest = step["Count"] - len(step["Instances"])
        names = (
            ", ".join([*sorted(step["Instances"]), *[f"{rest} more"] * bool(rest)])
            or "all remaining clients"
        )
        screen.say(f"  step {step['Step']} of {step['Application']} ({step['Name']}): {names}")
    print_untried(plan)


def print_terms(rollout: Any) -> None:
    if not rollout["Steps"]:
        screen.say("It reaches all instances at once, with no automatic rollback.", screen.YELLOW)
    for each in rollout["Terms"]:
        parts = [f"steps {','.join(each['Steps'])}"]
        parts += (f"{name.lower()} {each[name]}" for name in ("Bake", "Grace", "Timeout"))
        if each["Services"]:
            parts.append(f"watching only {','.join(each['Services'])}")
        screen.say(
            f"Rollout of {names_text(each['Applications'])}: {', '.join(parts)}", screen.BOLD
        )


def print_untried(found: Any) -> None:
    """Print what a plan or a rollout cannot show."""
    if found["Untried"]:
        screen.say("Not fully tested", screen.BOLD)
    for each in found["Untried"]:
        count = f", {screen.counted(each['Count'], 'instance')}" if each["Count"] else ""
        screen.say(f"  {each['Application']}{count}: {each['Reason']}", screen.YELLOW)


def print_difference(found: Any, *, lists_all_files: bool = False) -> None:
    if files := [each for each in found["Files"] if each["Action"] or lists_all_files]:
        screen.say("Files", screen.BOLD)
    for each in files:
        mark, style = _MARKS[each["Action"]]
        screen.say(f"  {mark} {each['Path']} ({each['Meaning']})".removesuffix(" ()"), style)
    groups = groupby(found["Changes"], lambda each: (each["Application"], each["Profile"]))
    for (application, profile), changes in groups:
        screen.say(f"{application} ({profile})", screen.BOLD)
        for change in changes:
            mark, style = _MARKS[change["Action"]]
            screen.say(f"  {mark} {change['Name']}: {_values(change)}", style)
    for each in found["Overrides"]:
        kind = "Override" if "Value" in each else "Secret"
        name = f"{each['Name']}={value_text(each['Value'])}" if "Value" in each else each["Name"]
        where = f"{each['Application']} ({each['Profile']})"
        screen.say(f"{kind} {name} of {where} {_DRIFT[each['Action']]}.", screen.YELLOW)
    for line in found.get("Lines", ()):
        screen.say(line.expandtabs(), {"+": screen.GREEN, "-": screen.RED}.get(line[:1], ""))
    if found["More"]:
        print("Some changes may be missing: they are too many, or the token may not read them.")


def _values(change: Any) -> str:
    sides = {"added": ["New"], "removed": ["Old"]}.get(change["Action"], ["Old", "New"])
    return " -> ".join(value_text(change[each]) if each in change else "(secret)" for each in sides)


def value_text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)


def names_text(names: list[str]) -> str:
    return ", ".join(names) if len(names) <= 5 else screen.counted(len(names), "application")


def warn(text: str) -> None:
    sys.stdout.flush()
    print(f"Warning: {screen.plain(text)}", file=sys.stderr)
