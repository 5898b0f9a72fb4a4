"""The commands about stored releases, and the status of an application."""

from __future__ import annotations

from base64 import b64decode
from datetime import datetime
from pathlib import Path
from typing import Any

from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.timeline import author_text
from registry.cli.output import print_json
from registry.cli.release import rollouts
from registry.cli.release.directory import write_directory
from registry.cli.release.plans import names_text, print_difference, print_terms, value_text, warn
from registry.cli.release.rollouts import release_number
from registry.client import ApiError, key_path
from registry.values.goflags import Flag

_STATES = {"promoted": "rolled out", "aborted": "rolled back"}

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
        heading = ("Release", "State", "Time", "Changed", "Author", "Message")
        screen.say_table([(screen.BOLD, heading), *(("", _row(call, each)) for each in releases)])
    else:
        print("No releases.")


def _row(call: Invocation, release: Any) -> list[str]:
    time = screen.clock(datetime.fromisoformat(release["Time"]))
    author = author_text(release.get("Author", {}))
    changed = names_text(release["Changed"])
    message = screen.excerpt(release["Message"])
    state = _STATES.get(release["State"], release["State"])
    if state == "running" and changed:  # otherwise the token may not read the rollout
        rollout = _read(call, f"/v1/release/rollout/{release['Number']}", app=None)
        state = "paused" if rollout["Paused"] else state
    state += ", purged" * release.get("Purged", False)
    return [str(release["Number"]), state, time, changed, author, message]


@command("release show [options] NUMBER", _APP, FORMAT, flags_anywhere=True)
def show(call: Invocation) -> None:
    """Shows a release with its overrides and files."""
    found = _read(call, f"/v1/release/info/{release_number(call.only_argument('NUMBER'))}")
    if call.wants_json:
        print_json(found)
        return
    release = found["Release"]
    number, state, time, changed, author, _ = _row(call, release)
    facts = {"Release": number, "State": state, "Reason": release.get("Reason", "")}
    facts |= {"Time": time, "Index": str(release["Index"]), "Author": author}
    facts |= {
        "Message": release["Message"],
        "Commit": release.get("Commit", ""),
        "Changed": changed,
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
        where = f"instance {each['Instance']}" if each["Instance"] else each["Profile"] or "default"
        value = "(secret)" if each["Secret"] else screen.excerpt(value_text(each["Value"]))
        time = screen.clock(datetime.fromisoformat(each["Time"]))
        cells = [each["Name"], value, f"{each['Application']} ({where})", time]
        style = "" if each["Secret"] else screen.YELLOW
        return style, [*cells, author_text(each["Author"] or {}), screen.excerpt(each["Message"])]

    if overrides:
        heading = ("Override", "Value", "For", "Since", "Author", "Message")
        print()
        screen.say_table([(screen.BOLD, heading), *map(row, overrides)])


@command("release diff [options] [FROM] TO", _APP, FORMAT, flags_anywhere=True)
def diff(call: Invocation) -> None:
    """Shows how release TO differs from release FROM, or from the one before."""
    call.validate_argument_count(2)
    if not call.arguments:
        raise CommandError("Missing TO argument")
    *first, last = map(release_number, call.arguments)
    found = _read(call, f"/v1/release/diff/{last}", lines=True, **{"from": first})
    if call.wants_json:
        print_json(found)
        return
    if any(found.values()):
        print_difference(found)
    else:
        print("No changes.")
    for text in found.get("Warnings", ()):
        warn(text)
    if any(
        (it["Number"], it["State"]) == (last, "running") and it["Changed"]
        for it in _read(call, "/v1/release/list")
    ):
        print_terms(_read(call, f"/v1/release/rollout/{last}", app=None))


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
        with fails_as(f"Error! Failed to purge release {number}"):
            call.client.put(f"/v1/release/purge/{number}", {"reason": call["m"] or None})
        print(f"Success! Erased the files of release {number}")


@command("release status [options] APP", FORMAT, flags_anywhere=True)
def status(call: Invocation) -> None:
    """Shows the release of an application, what each of its instances runs, and its overrides.

    An instance reports its release if it reads the configuration with its id.
    """
    if not call.arguments:
        raise CommandError("Missing APP argument: `registry release list` names the applications")
    app = call.only_argument("APP")
    with fails_as("Error reading releases"):
        found = call.client.get(key_path("/v1/release/status", app)).json()
        found["Overrides"] = [
            it for owner in sorted({"_shared", app}) for it in _overrides(call, owner)
        ]
    if call.wants_json:
        print_json(found)
        return
    if not (found["Instances"] or found.get("Rollout")):
        with fails_as("Error reading releases"):  # any name would have the release of `_shared`
            if not call.client.get("/v1/release/applications", {"app": app}).json():
                raise CommandError(f"There is no configuration for {screen.plain(app)}")
    current = found["Release"]
    screen.say(f"{app} is on release {current}." if current else f"{app} has no release.")
    if rollout := found.get("Rollout"):
        state = "is waiting" if rollout["Phase"] == "approval" else "is being rolled out"
        screen.say(f"Release {rollout['Release']} {state}. {rollouts.progress_text(rollout)}")
    if found["Instances"]:
        heading = (
            screen.BOLD,
            ("Instance", "Node", "Health", "Release", "Profiles", "Reported", "Error"),
        )
        screen.say_table([heading, *(_status_row(each, found) for each in found["Instances"])])
    _print_overrides(found["Overrides"])


def _overrides(call: Invocation, owner: str) -> Any:
    """None of them for a token that may read only some profiles."""
    try:
        return call.client.get(key_path("/v1/release/overrides", owner)).json()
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
