"""The commands about stored releases, and the status of applications."""

from __future__ import annotations

from base64 import b64decode
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from registry.api_objects.base import AuthorObject
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.releases import state_text
from registry.cli.on_call.timeline import author_text
from registry.cli.output import print_json
from registry.cli.release.commits import print_heads
from registry.cli.release.directory import write_directory
from registry.cli.release.outcomes import progress_text, summary_text
from registry.cli.release.plans import names_text, print_difference, value_text, warn
from registry.cli.release.rollouts import put, release_number
from registry.cli.responses import decode
from registry.client import ApiError, key_path
from registry.values.text.goflags import Flag

#: With more applications than this, `status` lists only those that need attention.
_APPLICATIONS_MAX: Final = 20

_APP = Flag("app", "Only this application.", default="", metavar="name")
_WHY_PURGED = Flag("m", "Why they are purged, for the timeline.", default="")


def _read(call: Invocation, path: str, **parameters: Any) -> Any:
    with fails_as("Error reading releases"):
        return call.client.get(path, {"app": call["app"] or None, **parameters}).json()


@command("release list [options]", _APP, FORMAT)
def list_(call: Invocation) -> None:
    """Lists the stored releases, the newest first."""
    call.validate_argument_count(0)
    releases = _read(call, "/v1/release/list")
    if call.wants_json:
        print_json(releases)
    elif releases:
        heading = ("Release", "Time", "Result", "Author", "Message")
        screen.say_table([(screen.BOLD, heading), *(("", _row(each)) for each in releases)])
    else:
        print("No releases.")


def _row(release: Any) -> list[str]:
    time = screen.clock(datetime.fromisoformat(release["Time"]))
    result = summary_text(release["Applications"]) or "no rollout"
    result += ", purged" * release["Purged"]
    author = author_text(decode(release["Author"] or {}, AuthorObject))
    if committer := release["CommitAuthor"].partition(" <")[0]:
        author = f"{committer}, through {author}" if author else committer
    return [str(release["Number"]), time, result, author, screen.excerpt(release["Message"])]


@command("release show [options] NUMBER", _APP, FORMAT, flags_anywhere=True)
def show(call: Invocation) -> None:
    """Shows a release with its overrides and files."""
    found = _read(call, f"/v1/release/info/{release_number(call.only_argument('NUMBER'))}")
    if call.wants_json:
        print_json(found)
        return
    release = found["Release"]
    number, time, result, author, _ = _row(release)
    facts = {
        "Release": number,
        "Repository": release["Repository"],
        "Result": result,
        "Time": time,
        "Index": str(release["Index"]),
        "Author": author,
        "Message": release["Message"],
        "Commit": release["Commit"],
        "Commit by": release["CommitAuthor"],
    }
    screen.say_table([("", (f"{name}:", text)) for name, text in facts.items() if text])
    _print_overrides(found["Overrides"])
    for path, text in (found["Files"] | dict.fromkeys(found["Binary"], "(not UTF-8)")).items():
        print()
        screen.say(f"# {path}", screen.BOLD)
        for line in text.expandtabs().splitlines():
            screen.say(line)


def _print_overrides(overrides: list[Any]) -> None:
    def row(each: Any) -> tuple[str, list[str]]:
        where = each["Profile"] or "default"
        value = "(secret)" if each["Secret"] else screen.excerpt(value_text(each["Value"]))
        time = screen.clock(datetime.fromisoformat(each["Time"]))
        cells = [each["Name"], value, f"{each['Application']} ({where})", time]
        style = "" if each["Secret"] else screen.YELLOW
        return style, [
            *cells,
            author_text(decode(each["Author"] or {}, AuthorObject)),
            screen.excerpt(each["Message"]),
        ]

    if overrides:
        heading = ("Override", "Value", "For", "Since", "Author", "Message")
        print()
        screen.say_table([(screen.BOLD, heading), *map(row, overrides)])


@command("release diff [options] NUMBER", _APP, FORMAT, flags_anywhere=True)
def diff(call: Invocation) -> None:
    """Shows what a release changes for each of its applications."""
    number = release_number(call.only_argument("NUMBER"))
    found = _read(call, f"/v1/release/diff/{number}")
    if call.wants_json:
        print_json(found)
        return
    if any(found.values()):
        print_difference(found)
    else:
        print("No changes.")
    for text in found.get("Warnings", ()):
        warn(text)
    standings = _read(call, f"/v1/release/state/{number}", app=None)["Applications"]
    waiting = [each["Application"] for each in standings if each["State"] == "waiting"]
    for app in [each for each in waiting if call["app"] in ("", each)][:_APPLICATIONS_MAX]:
        _print_request(_read(call, key_path("/v1/release/rollout", app), app=None, release=number))


def _print_request(rollout: Any) -> None:
    """Show an approver the steps and durations of a rollout that waits for approval.

    The diff does not show them if the author has set them with flags.
    """
    screen.say(progress_text(rollout), screen.BOLD)
    if not (rollout["Steps"] and (terms := rollout["Terms"])):
        screen.say("  It then reaches all instances at once, with no rollout.", screen.YELLOW)
        return
    durations = (f"{name.lower()} {terms[name]}" for name in ("Bake", "Grace", "Timeout"))
    screen.say(f"  Its rollout has the steps {','.join(terms['Steps'])}, {', '.join(durations)}.")


@command("release export [options] NUMBER DIRECTORY", _APP, flags_anywhere=True)
def export(call: Invocation) -> None:
    """Writes the files of a release into a new directory, byte for byte."""
    call.validate_argument_count(2)
    if len(call.arguments) < 2:
        raise CommandError("Missing NUMBER or DIRECTORY argument")
    number, root = release_number(call.arguments[0]), call.arguments[1]
    found = _read(call, f"/v1/release/info/{number}")
    files = {path: text.encode() for path, text in found["Files"].items()}
    files |= {path: b64decode(data) for path, data in found["Binary"].items()}
    write_directory(Path(root), files)
    if found["Overrides"]:
        warn(f"its overrides and secrets are in no file: see `registry release show {number}`")
    if found["More"]:
        warn("the token may not read all of its applications")
    print(f"Success! Wrote release {number} to {root}")


@command("release purge [options] NUMBER...", _WHY_PURGED, flags_anywhere=True)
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


@command("release status [options] [APP]", FORMAT, flags_anywhere=True)
def status(call: Invocation) -> None:
    """Shows the release of an application, what each of its instances has, and its overrides.

    Without APP it lists the repositories and their applications, with those that are behind or
    have an unfinished release. An instance reports its release if it reads with its id.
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
    for each in findings:
        if each["Check"].endswith("-releases"):
            screen.say(f"{each['Text']} {each['Remedy']}", screen.YELLOW)


def _print_overview(call: Invocation) -> None:
    repositories = call.client.get("/v1/release/repositories").json()
    apps = call.client.get("/v1/release/applications").json()
    if call.wants_json:
        print_json({"Repositories": repositories, "Applications": apps})
        return
    if not (repositories or apps):
        print("No applications. Release a directory with `registry release apply`.")
    rows = [(it["Name"], str(it["Head"] or "-"), names_text(it["Claims"])) for it in repositories]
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


def _application_row(app: Any) -> tuple[str, list[str]]:
    remarks = "; ".join(_remarks(app))
    cells = [app["Name"], str(app["Release"] or "-"), app["Repository"] or "-", remarks]
    return screen.YELLOW if remarks else "", cells


def _remarks(app: Any) -> list[str]:
    remarks = []
    if rollout := app["Rollout"]:
        state = "waiting for approval" if rollout["State"] == "waiting" else state_text(rollout)
        remarks.append(f"release {rollout['Release']} is {state}")
    elif app["Behind"]:
        remarks.append("behind its repository")
    if app["Unclaimed"]:
        remarks.append("no longer in its repository")
    if app["Overrides"]:
        remarks.append(screen.counted(app["Overrides"], "override"))
    return remarks


def _print_application(call: Invocation, app: str) -> None:
    found = call.client.get(key_path("/v1/release/status", app)).json()
    found["Overrides"] = _overrides(call, app)
    if call.wants_json:
        print_json(found)
        return
    current, rollout = found["Release"], found.get("Rollout")
    if not (current or rollout or found["Instances"]):
        text = f"There is no configuration for {screen.plain(app)}: see `registry release status`"
        raise CommandError(text)
    screen.say(f"{app} is on release {current}." if current else f"{app} has no release.")
    if rollout:
        screen.say(f"Release {rollout['Release']} is unfinished. {progress_text(rollout)}.")
    elif found["Behind"]:
        text = f"It is behind its repository: `registry release plan` shows what {app} lacks."
        screen.say(text, screen.YELLOW)
        _print_findings(call)
    print_heads(call, app, found.get("Repository", ""))
    if found["Instances"]:
        heading = (
            screen.BOLD,
            ("Instance", "Node", "Health", "Release", "Profiles", "Reported", "Error"),
        )
        screen.say_table([heading, *(_status_row(each, found) for each in found["Instances"])])
    _print_overrides(found["Overrides"])


def _overrides(call: Invocation, app: str) -> Any:
    """Return the application's overrides, or none if the token may read only some profiles."""
    try:
        return call.client.get(key_path("/v1/release/overrides", app)).json()
    except ApiError as error:
        if error.status != 403:
            raise
        return []


def _status_row(instance: Any, status: Any) -> tuple[str, list[str]]:
    error, release = instance.get("Error", ""), instance.get("Release")
    time = screen.clock(datetime.fromisoformat(instance["Time"])) if "Time" in instance else "never"
    is_canary = instance.get("Canary", False)
    served = (status["Rollout"] if is_canary else status)["Release"]
    style = screen.RED if error else "" if release in (None, served) else screen.YELLOW
    name = instance["Instance"] + " (canary)" * is_canary
    cells = [name, instance["Node"], instance["Health"], str(release or "-")]
    cells += [
        ",".join(instance.get("Profiles", ())) or "-",
        f"{instance.get('State', '')} {time}".strip(),
    ]
    return style, [*cells, screen.excerpt(error)]
