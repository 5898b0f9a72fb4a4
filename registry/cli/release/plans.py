"""Prints plans, and the difference between two releases.

What several applications have in common is printed once, so a change of a shared file stays short.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from msgspec import UNSET

from registry.api_objects.release_plans import (
    PlannedApplicationObject,
    ReleaseChangeObject,
    ReleaseComparisonObject,
    ReleaseDriftObject,
    ReleaseOutcomeObject,
    ReleasePlanObject,
)
from registry.api_objects.rollouts import RolloutGapObject, RolloutObject
from registry.cli.on_call import screen
from registry.cli.release.values import value_text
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
#: A plan is printed before the servers accept it, so it must not claim a change.
_PLANNED_DRIFT: Final = _DRIFT | {"set": "will be set", "dropped": "will be dropped"}


def print_plan(plan: ReleasePlanObject, *, lists_all_files: bool) -> None:
    """Print the changes, and the rollouts that they would begin or end."""
    print_difference(plan, lists_all_files=lists_all_files)
    apps = plan.applications
    _print_grouped((each.application, text) for each in apps for text in _rollout_texts(each))
    print_gaps(apps)
    for remark, names in (
        ("Taken over from another repository", plan.taken_over),
        ("Left alone, because another repository has taken over", plan.foreign),
        (f"No longer in the repository {plan.repository}, but served until -prune", plan.unclaimed),
    ):
        if names:
            screen.say(f"{remark}: {names_text(names)}.", screen.YELLOW)
    if plan.unclaimed and plan.repository == UNNAMED:
        text = (
            "If they are in another directory, name this one with -repository. To remove one, "
            "apply with -prune -app=NAME."
        )
        screen.say(text, screen.YELLOW)
    for text in plan.warnings[:GROUPS_MAX]:
        warn(text)
    if len(plan.warnings) > GROUPS_MAX:
        warn(f"and {len(plan.warnings) - GROUPS_MAX} more: -format=json lists them")


def _rollout_texts(planned: PlannedApplicationObject) -> Iterable[str]:
    if planned.action == "continues":
        yield f"release {planned.release} has the same content, and its rollout goes on"
    if planned.action == "ends":
        yield f"this ends the rollout of release {planned.release}"
    if planned.replaces:
        yield f"this replaces the unfinished release {planned.replaces}"
    if planned.steps:
        counts = [screen.counted(planned.steps[0].count, "instance")]
        counts += (f"{each.count} more" for each in planned.steps[1:])
        steps = ", then ".join(
            count if step.name.isdigit() else f"{count} ({step.name})"
            for step, count in zip(planned.steps, counts, strict=True)
        )
        yield f"the rollout goes to {steps}; each step is watched for {planned.bake}"


def print_forecast(plan: ReleasePlanObject) -> None:
    """Print what `apply` would say about the applications that get no rollout."""

    def texts(planned: PlannedApplicationObject) -> Iterable[str]:
        if planned.state == "waiting":
            yield "somebody else has to approve it"
        if planned.action == "removes":
            yield "it is removed"
        elif planned.action == "releases" and not planned.steps:
            is_untried = "untried" in (planned.state, planned.after_approval)
            how = "without canaries" if is_untried else "at once"
            yield f"would be served {how}: {planned.reason}"

    _print_grouped((it.application, text) for it in plan.applications for text in texts(it))


def print_gaps(rollouts: Iterable[PlannedApplicationObject | RolloutObject]) -> None:
    """Print why these rollouts do not fully test the release."""

    def text(gap: RolloutGapObject) -> str:
        count = f" for {screen.counted(gap.count, 'instance')}" if gap.count else ""
        return f"not fully tested{count}: {gap.reason}"

    gaps = ((each.application, text(gap)) for each in rollouts for gap in each.gaps)
    _print_grouped(gaps, screen.YELLOW)


def print_stopped(outcome: ReleaseOutcomeObject) -> None:
    """Print the applications that a release skips, or leaves with older files."""
    stopped = {each.application: each.reason for each in outcome.stopped}
    if behind := [app for app in outcome.behind if app not in stopped]:
        command = f"`registry release status {behind[0] if len(behind) == 1 else 'APP'}`"
        warn(f"the newest files are not served to {names_text(behind)}: {command} says what to do")
    sys.stdout.flush()
    for is_paused, label in ((False, "Error! "), (True, "")):
        own = (each for each in outcome.stopped if each.paused == is_paused)
        for line in _grouped((each.application, each.reason) for each in own):
            print(f"{label}Nothing changes for {screen.plain(line)}", file=sys.stderr)
    failed = (each for each in outcome.stopped if each.kind == "withdrawn" and not each.paused)
    if waiting := [each.application for each in failed]:
        print(screen.plain(resume_text(waiting)), file=sys.stderr)


def resume_text(apps: list[str]) -> str:
    return f"Only if these files are right, run `registry release resume {' '.join(apps)}`."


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


def print_difference(
    found: ReleasePlanObject | ReleaseComparisonObject, *, lists_all_files: bool = False
) -> None:
    lists_all_files &= len(found.files) <= _FILES_MAX
    if files := [each for each in found.files if each.action or lists_all_files]:
        screen.say("Files", screen.BOLD)
    for each in files:
        mark, style = _MARKS[each.action]
        screen.say(f"  {mark} {each.path} ({each.meaning})".removesuffix(" ()"), style)
    _print_changes(found.changes)
    for override in found.overrides:
        words = _PLANNED_DRIFT if isinstance(found, ReleasePlanObject) else _DRIFT
        screen.say(_drift_text(override, words[override.action]), screen.YELLOW)
    for line in found.lines if isinstance(found, ReleaseComparisonObject) else ():
        screen.say(line.expandtabs(), {"+": screen.GREEN, "-": screen.RED}.get(line[:1], ""))
    if found.more:
        print("Some changes may be missing: they are too many, or the token may not read them.")


def _drift_text(drift: ReleaseDriftObject, words: str) -> str:
    if drift.value is UNSET:
        subject = f"Secret {drift.name}"
    else:
        subject = f"Override {drift.name}={value_text(drift.value)}"
    hidden = "" if drift.file_value is UNSET else f" {value_text(drift.file_value)}"
    where = "all profiles" if drift.all_profiles else drift.profile
    return f"{subject} of {drift.application} ({where}) {words}{hidden}."


def _print_changes(changes: list[ReleaseChangeObject]) -> None:
    """Print the changes. Configurations with the same changes share one heading."""
    lines_of: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for each in changes:
        mark, style = _MARKS[each.action]
        where = f"{each.application or each.path} ({each.profile})".removesuffix(" ()")
        lines_of[where].append((f"  {mark} {each.name}: {_values(each)}", style))
    places: dict[tuple[tuple[str, str], ...], list[str]] = defaultdict(list)
    for where, lines in lines_of.items():
        places[tuple(lines)].append(where)
    for shared, headings in places.items():
        screen.say(names_text(headings), screen.BOLD)
        for line, style in shared:
            screen.say(line, style)


def _values(change: ReleaseChangeObject) -> str:
    one_side = {"added": [change.new], "removed": [change.old]}
    sides = one_side.get(change.action, [change.old, change.new])
    return " -> ".join("(secret)" if each is UNSET else value_text(each) for each in sides)


def names_text(names: list[str]) -> str:
    return first_few(names, _NAMES_MAX)


def releases_text(numbers: list[int]) -> str:
    return f"release{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}"


def warn(text: str) -> None:
    sys.stdout.flush()
    print(f"Warning: {screen.plain(text)}", file=sys.stderr)
