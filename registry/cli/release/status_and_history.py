"""The commands about stored releases, and the status of applications."""

from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import msgspec

from registry.api_objects.release_plans import ReleaseComparisonObject
from registry.api_objects.releases import (
    ApplicationObject,
    OverrideObject,
    ReleaseContentObject,
    ReleaseObject,
    RepositoryObject,
)
from registry.api_objects.rollouts import ReleaseReportObject, ReleaseStatusObject, RolloutObject
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.releases import state_text
from registry.cli.on_call.timeline import author_text
from registry.cli.release.commits import print_heads
from registry.cli.release.directory import write_directory
from registry.cli.release.holds import hold_advice
from registry.cli.release.outcomes import progress_text, summary_text
from registry.cli.release.plans import names_text, print_difference, warn
from registry.cli.release.rollouts import put, read_application, release_number
from registry.cli.release.values import exact_json, print_exact, value_text
from registry.cli.responses import Decoded, decode
from registry.client import ApiError, key_path
from registry.values.findings import Finding
from registry.values.text.goflags import Flag

#: With more applications than this, `status` lists only those that need attention.
_APPLICATIONS_MAX: Final = 20

_APP = Flag("app", "Only this application.", default="", metavar="name")
_WHY_PURGED = Flag("m", "Why they are purged, for the timeline.", default="", lenient=True)


def _read[T](call: Invocation, path: str, kind: type[T], **parameters: Any) -> Decoded[T]:
    with fails_as("Error reading releases"):
        response = call.client.get(path, {"app": call["app"] or None, **parameters})
        return Decoded(exact_json(response), kind)


@command("release list [options]", _APP, FORMAT, is_read=True)
def list_(call: Invocation) -> None:
    """Lists the stored releases, the newest first."""
    call.validate_argument_count(0)
    answer = _read(call, "/v1/release/list", list[ReleaseObject])
    if call.wants_json:
        print_exact(answer.json)
    elif releases := answer.value:
        heading = ("Release", "Time", "Result", "Author", "Message")
        screen.say_table([(screen.BOLD, heading), *(("", _row(each)) for each in releases)])
    else:
        print("No releases.")


def _row(release: ReleaseObject) -> list[str]:
    time = screen.clock(datetime.fromisoformat(release.time))
    result = summary_text(release.applications) or "no rollout"
    result += ", purged" * release.purged
    author = author_text(release.author)
    if committer := release.commit_author.partition(" <")[0]:
        # The caller has sent this name, so it must not look like the author.
        author = ", ".join(filter(None, (author, f"commit by {committer}")))
    return [str(release.number), time, result, author, screen.excerpt(release.message)]


@command("release show [options] NUMBER", _APP, FORMAT, flags_anywhere=True, is_read=True)
def show(call: Invocation) -> None:
    """Shows a release with its overrides and files."""
    wanted = release_number(call.only_argument("NUMBER"))
    answer = _read(call, f"/v1/release/info/{wanted}", ReleaseContentObject)
    if call.wants_json:
        print_exact(answer.json)
        return
    found = answer.value
    release = found.release
    number, time, result, author, _ = _row(release)
    facts = {
        "Release": number,
        "Repository": release.repository,
        "Result": result,
        "Time": time,
        "Index": str(release.index),
        "Author": author,
        "Approved by": _names(each.approved_by for each in release.applications),
        "Rejected by": _names(each.rejected_by for each in release.applications),
        "Message": release.message,
        "Commit": release.commit,
        "Commit by": release.commit_author,
    }
    screen.say_table([("", (f"{name}:", text)) for name, text in facts.items() if text])
    _print_overrides(found.overrides)
    for path, text in (found.files | dict.fromkeys(found.binary, "(not UTF-8)")).items():
        print()
        screen.say(f"# {path}", screen.BOLD)
        for line in text.expandtabs().splitlines():
            screen.say(line)


def _names(names: Iterable[str]) -> str:
    return ", ".join(dict.fromkeys(filter(None, names)))


def _print_overrides(overrides: list[OverrideObject]) -> None:
    def row(each: OverrideObject) -> tuple[str, list[str]]:
        where = each.profile or "all profiles"
        value = "(secret)" if each.secret else screen.excerpt(value_text(each.value))
        time = screen.clock(datetime.fromisoformat(each.time))
        cells = [each.name, value, f"{each.application} ({where})", time]
        style = "" if each.secret else screen.YELLOW
        return style, [*cells, author_text(each.author), screen.excerpt(each.message)]

    if overrides:
        heading = ("Override", "Value", "For", "Since", "Author", "Message")
        print()
        screen.say_table([(screen.BOLD, heading), *map(row, overrides)])


@command("release diff [options] NUMBER", _APP, FORMAT, flags_anywhere=True, is_read=True)
def diff(call: Invocation) -> None:
    """Shows what a release changes for each of its applications."""
    number = release_number(call.only_argument("NUMBER"))
    answer = _read(call, f"/v1/release/diff/{number}", ReleaseComparisonObject)
    if call.wants_json:
        print_exact(answer.json)
        return
    found = answer.value
    if any(msgspec.structs.astuple(found)):
        print_difference(found)
    else:
        print("No changes.")
    for text in found.warnings:
        warn(text)
    release = _read(call, f"/v1/release/state/{number}", ReleaseObject, app=None).value
    waiting = [each.application for each in release.applications if each.state == "waiting"]
    for app in [each for each in waiting if call["app"] in ("", each)][:_APPLICATIONS_MAX]:
        path = key_path("/v1/release/rollout", app)
        _print_request(_read(call, path, RolloutObject, app=None, release=number).value)


def _print_request(rollout: RolloutObject) -> None:
    """Show an approver the steps and durations of a rollout that waits for approval.

    The diff does not show them if the author has set them with flags.
    """
    screen.say(progress_text(rollout), screen.BOLD)
    if not (rollout.steps and (terms := rollout.terms)):
        screen.say("  It then reaches all instances at once, with no rollout.", screen.YELLOW)
        return
    durations = f"bake {terms.bake}, grace {terms.grace}, timeout {terms.timeout}"
    screen.say(f"  Its rollout has the steps {','.join(terms.steps)}, {durations}.")


@command("release export [options] NUMBER DIRECTORY", _APP, flags_anywhere=True, is_read=True)
def export(call: Invocation) -> None:
    """Writes the files of a release into a new directory, byte for byte."""
    call.validate_argument_count(2)
    if len(call.arguments) < 2:
        raise CommandError("Missing NUMBER or DIRECTORY argument")
    number = release_number(call.arguments[0])
    root = call.arguments[1]
    found = _read(call, f"/v1/release/info/{number}", ReleaseContentObject).value
    files = {path: text.encode() for path, text in found.files.items()}
    files |= found.binary
    write_directory(Path(root), files)
    if found.overrides:
        warn(f"its overrides and secrets are in no file: see `registry release show {number}`")
    if found.more:
        warn("some applications are missing: the token may not read them, or they are not stored")
    print(f"Success! Wrote release {number} to {root}")


@command(
    "release purge [options] NUMBER...", _WHY_PURGED, flags_anywhere=True, shown_by="release show"
)
def purge(call: Invocation) -> None:
    """Erases the files of stored releases for good, for example because they have a password.

    First release the files without it. Each release has all of its files, so then name every one
    with the password.

    $ registry release purge 41 42
    """
    if not call.arguments:
        raise CommandError("Missing NUMBER argument")
    for number in [release_number(each) for each in call.arguments]:
        parameters = {"reason": call["m"] or None}
        put(call, f"purge release {number}", f"/v1/release/purge/{number}", parameters)
        print(f"Success! Erased the files of release {number}")


@command("release status [options] [APP]", FORMAT, flags_anywhere=True, is_read=True)
def status(call: Invocation) -> None:
    """Shows the release of an application, what each of its instances has, and its overrides.

    Without APP it lists the repositories and their applications, with those that lack their newest
    files or have an unfinished release. An instance reports its release if it reads with its id.
    """
    call.validate_argument_count(1)
    with fails_as("Error reading releases"):
        if call.arguments:
            _print_application(call, call.only_argument("APP"))
        else:
            _print_overview(call)


def _print_findings(call: Invocation) -> None:
    """Print the problems of plugins that make releases, from their self-checks "NAME-releases"."""
    try:
        findings = call.client.get("/v1/operator/findings").json()
    except ApiError:
        return  # `registry status` reports this failure
    for each in decode(findings, list[Finding]):
        if each.check.endswith("-releases"):
            screen.say(f"{each.text} {each.remedy}", screen.YELLOW)


def _print_overview(call: Invocation) -> None:
    repositories_json = call.client.get("/v1/release/repositories").json()
    apps_json = call.client.get("/v1/release/applications").json()
    repositories = decode(repositories_json, list[RepositoryObject])
    apps = decode(apps_json, list[ApplicationObject])
    if call.wants_json:
        print_exact({"Repositories": repositories_json, "Applications": apps_json})
        return
    if not (repositories or apps):
        print("No applications. Release a directory with `registry release apply`.")
    rows = [(it.name, str(it.head or "-"), names_text(it.claims)) for it in repositories]
    if rows:
        heading: tuple[str, ...] = ("Repository", "Release", "Claims")
        screen.say_table([(screen.BOLD, heading), *(("", each) for each in rows)])
    shown = apps if len(apps) <= _APPLICATIONS_MAX else [each for each in apps if _remarks(each)]
    if shown:
        print()
        heading = ("Application", "Release", "Repository", "Remarks")
        screen.say_table([(screen.BOLD, heading), *map(_application_row, shown)])
    if rest := len(apps) - len(shown):
        counted = screen.counted(rest, "application")
        print(f"\nUp to date and not shown: {counted}. -format=json lists them.")
    print_heads(call)
    _print_findings(call)


def _application_row(app: ApplicationObject) -> tuple[str, list[str]]:
    remarks = "; ".join(_remarks(app))
    cells = [app.name, str(app.release or "-"), app.repository or "-", remarks]
    return screen.YELLOW if remarks else "", cells


def _remarks(app: ApplicationObject) -> list[str]:
    remarks = []
    if rollout := app.rollout:
        state = "waiting for approval" if rollout.state == "waiting" else state_text(rollout)
        remarks.append(f"release {rollout.release} is {state}")
    elif app.behind and not app.held_by:
        remarks.append("newest files not served")
    if app.held_by:
        remarks.append(f"files held after {app.held_by}")
    if app.unclaimed:
        remarks.append("no longer in its repository")
    if app.overrides:
        remarks.append(screen.counted(app.overrides, "override"))
    return remarks


def _print_application(call: Invocation, app: str) -> None:
    answer = Decoded(
        call.client.get(key_path("/v1/release/status", app)).json(), ReleaseStatusObject
    )
    overrides = Decoded(_overrides(call, app), list[OverrideObject])
    found = answer.value
    current = found.release
    rollout = found.rollout
    if not (current or rollout or found.instances):
        text = f"There is no configuration for {screen.plain(app)}: see `registry release status`"
        raise CommandError(text)
    if call.wants_json:
        print_exact(answer.json | {"Overrides": overrides.json})
        return
    screen.say(f"{app} is on release {current}." if current else f"{app} has no release.")
    if rollout:
        screen.say(f"Release {rollout.release} is unfinished. {progress_text(rollout)}.")
    elif found.behind:
        text = "Its newest files are not served: `registry release plan DIRECTORY` shows why."
        screen.say(text, screen.YELLOW)
        _print_findings(call)
    if (known := read_application(call, app)) and known.held_by:
        screen.say(f"{hold_advice(call, known)}.", screen.YELLOW)
    print_heads(call, app, found.repository)
    if found.instances:
        heading = (
            screen.BOLD,
            ("Instance", "Node", "Health", "Release", "Profiles", "Reported", "Error"),
        )
        screen.say_table([heading, *(_status_row(each, found) for each in found.instances)])
    _print_overrides(overrides.value)


def _overrides(call: Invocation, app: str) -> object:
    """Return the application's overrides, or none if the token may read only some profiles."""
    try:
        return exact_json(call.client.get(key_path("/v1/release/overrides", app)))
    except ApiError as error:
        if error.status != 403:
            raise
        return []


def _status_row(
    instance: ReleaseReportObject, status: ReleaseStatusObject
) -> tuple[str, list[str]]:
    time = screen.clock(datetime.fromisoformat(instance.time)) if instance.time else "never"
    served = status.rollout.release if instance.canary and status.rollout else status.release
    is_current = instance.release in (0, served)
    is_fine = is_current and not instance.warning
    style = screen.RED if instance.error else "" if is_fine else screen.YELLOW
    return style, [
        instance.instance + " (canary)" * instance.canary,
        instance.node,
        instance.health,
        str(instance.release or "-"),
        ",".join(instance.profiles) or "-",
        f"{instance.state} {time}".strip(),
        f"{screen.excerpt(instance.error)} {screen.plain(instance.warning)}".strip(),
    ]
