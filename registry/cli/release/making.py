"""The commands that plan and make releases."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    fails_as,
    file_fails_as,
    read_data,
)
from registry.cli.on_call import screen
from registry.cli.output import print_json
from registry.cli.release import rollouts
from registry.cli.release.directory import MANIFEST, Directory
from registry.cli.release.plans import names_text, print_plan, warn
from registry.cli.release.rollouts import release_number
from registry.client import ApiError
from registry.errors import InvalidInput
from registry.values.goflags import Flag, switch

#: The exit status of a plan with changes. Errors have 1, as in all commands.
HAS_CHANGES: Final = 2

_APP = Flag("app", "Only this application.", repeat=True, metavar="name")
_RETRY = switch("retry", "Allow changes that were rolled back before.")
_MESSAGE = Flag("m", "The reason, for the list of releases and the timeline.", default="")
_BASE = Flag("base", "Fail if the plan that printed this value is outdated.", default="")
_FORCE = switch("force", "Change _shared, or roll back, even if that breaks a configuration.")
_OF_DIRECTORY = (
    _APP,
    Flag("profile", "Only the files of this profile.", repeat=True, metavar="name"),
    _RETRY,
    switch("allow-deletes", "Proceed even if most of a profile's values are deleted."),
    switch("drop-overrides", "Discard overrides, and edits made in the web UI. Secrets stay."),
)
_SCOPE = (
    Flag("profile", "Only for this profile.", default="", metavar="name"),
    Flag("instance", "Only for the instance with this id.", default="", metavar="id"),
)
_OF_RELEASE = (_MESSAGE, _FORCE, *rollouts.FLAGS, rollouts.DETACH, FORMAT)


@command("release init [options] DIRECTORY", flags_anywhere=True)
def init(call: Invocation) -> None:
    """Writes registry.yaml, which says to which application and profile each file belongs.

    It is a proposal from the names of the files: review it with `release plan`. A directory in the
    registry's or in Spring's layout needs none.
    """
    directory = Directory(Path(call.only_argument("DIRECTORY")))
    if (file := directory.root / MANIFEST).exists():
        raise CommandError(f"{file} exists: edit it, or delete it to get a new proposal")
    found = _send(call, "init", directory.body())
    if found["Missing"]:
        found = _send(call, "init", directory.body(found["Missing"]))
    with file_fails_as("Error writing the manifest", str(file)), file.open("xb") as manifest:
        manifest.write(found["Manifest"].encode())
    print(found["Manifest"])
    print(f"Wrote {file}. Review it with `registry release plan {directory.root}`.")


@command(
    "release plan [options] DIRECTORY",
    *_OF_DIRECTORY,
    _FORCE,
    *rollouts.FLAGS,
    FORMAT,
    flags_anywhere=True,
)
def plan(call: Invocation) -> int:
    """Shows how each file is understood, and how each application and profile would change.

    The directory has APP/default.yaml and APP/PROFILE.yaml, or Spring's APP-PROFILE.yml, or any
    layout with a manifest (`release init`). Files that git ignores are left out.

    It writes nothing, and needs only read access. The exit status is 0 without changes, 2 with
    changes, and 1 if the release would be refused.

    $ registry release plan config/
    """
    _, found = _plan_directory(call, {"Force": call["force"], **rollouts.requested(call)})
    if call.wants_json:
        print_json(found)
    _review(call, found, lists_all_files=True)
    if not (found["Changed"] or found["Aborts"]):
        return 0
    if not call.wants_json:
        print(f"To refuse it if another release comes first, apply it with -base={found['Base']}")
    return HAS_CHANGES


@command(
    "release apply [options] DIRECTORY", _BASE, *_OF_DIRECTORY, *_OF_RELEASE, flags_anywhere=True
)
def apply(call: Invocation) -> int:
    """Releases a directory atomically: a reader gets all of its changes or none.

    The release replaces the files of each application in the directory. Other applications and
    secrets stay as they are. An override is removed once the files have the same value.

    Instances get it step by step, and it is rolled back if their checks fail. The command waits
    for that. Its exit status is 3 if the release was rolled back, and 4 if it needs approval or was
    paused.

    $ registry release apply config/ -m "Raise the pool size"
    $ registry release apply config/ -m "New database" -steps=zone:a,50% -bake=5m
    """
    if not call["m"]:
        raise UsageError("Missing -m with the reason for the release")
    body, found = _plan_directory(call, _common(call, ""))
    _review(call, found)
    if found["Changed"] and "base" in call.flags.given and not call["base"]:  # a script found none
        raise CommandError("Error! There are changes, but -base is empty: pass that of a new plan")
    status = _apply(call, {**body, "Base": call["base"] or found["Base"]}, found)
    if status == rollouts.ABORTED and not call.wants_json:
        print("Revert these changes in your files, or fix the cause and apply them with -retry.")
    return status


@command(
    "release rollback [options] NUMBER",
    _APP,
    _RETRY,
    switch("secrets", "Also return to the secrets of that release."),
    *_OF_RELEASE,
    flags_anywhere=True,
)
def rollback(call: Invocation) -> int:
    """Makes a new release with the files and overrides of an earlier one.

    It ends a running rollout, and reaches all instances at once unless it has -steps.

    $ registry release rollback 41
    """
    number = release_number(call.only_argument("NUMBER"))
    body = {
        "Rollback": number,
        "Only": call["app"],
        "Retry": call["retry"],
        "Secrets": call["secrets"],
    }
    return _release(call, body, f"Roll back to release {number}")


@command(
    "release set [options] APP NAME=VALUE...",
    *_SCOPE,
    switch("secret", "Encrypt the value. It may be - for standard input, or @FILE."),
    Flag("type", "text or json, in place of the type that the name has.", default=""),
    *_OF_RELEASE,
    flags_anywhere=True,
)
def set_(call: Invocation) -> int:
    """Releases values without changing the files: overrides in an emergency, or secrets.

    An override gets the type of the schema, or of the value that it replaces. It beats all files of
    its application until they have its value, or until `release unset`.

    $ registry release set web -profile=prod db.pool=50 -now -m "Black Friday"
    $ printf %s "$PASSWORD" | registry release set web -secret db.password=-
    """
    if call["type"] not in ("", "text", "json"):
        raise UsageError("-type is text or json")
    scope, pairs = _scope(call, "NAME=VALUE")
    values = [{**scope, **_assignment(call, pair)} for pair in pairs]
    return _release(call, {"Set": values}, f"Set {', '.join(each['Name'] for each in values)}")


@command("release unset [options] APP NAME...", *_SCOPE, *_OF_RELEASE, flags_anywhere=True)
def unset(call: Invocation) -> int:
    """Drops overrides or secrets, so that the files count again.

    $ registry release unset web -profile=prod db.pool
    """
    scope, names = _scope(call, "NAME")
    body = {"Unset": [{**scope, "Name": name} for name in names]}
    return _release(call, body, f"Unset {', '.join(names)}")


@command(
    "release remove [options] APP", _MESSAGE, _FORCE, rollouts.DETACH, FORMAT, flags_anywhere=True
)
def remove(call: Invocation) -> int:
    """Stops serving the configuration of an application. A rollback brings it back."""
    app = call.only_argument("APP")
    body = {"Remove": [app], "Message": call["m"] or f"Remove {app}", "Force": call["force"]}
    return _plan_and_apply(call, body)


def _scope(call: Invocation, what: str) -> tuple[dict[str, str], list[str]]:
    if len(call.arguments) < 2:
        raise CommandError(f"Missing APP or {what} argument")
    app, *rest = call.arguments
    return {"Application": app, "Profile": call["profile"], "Instance": call["instance"]}, rest


def _assignment(call: Invocation, pair: str) -> dict[str, Any]:
    name, equals, value = pair.partition("=")
    if not (name and equals):
        raise CommandError("Write each value as NAME=VALUE, such as db.pool=50")
    try:
        value = read_data(value).decode() if call["secret"] else value
    except UnicodeDecodeError:
        raise CommandError(f"The value of {name} is not text: encode it, as in base64") from None
    return {"Name": name, "Value": value, "Type": call["type"], "Secret": call["secret"]}


def _common(call: Invocation, default_message: str) -> dict[str, Any]:
    message = call["m"] or screen.excerpt(default_message)
    return {"Message": message, "Force": call["force"], **rollouts.requested(call)}


def _send(call: Invocation, action: str, body: dict[str, Any]) -> Any:
    with fails_as(f"Error! Failed to {action} the release"):
        try:
            return call.client.put(f"/v1/release/{action}", json_body=body).json()
        except ApiError as error:
            if error.status == 400:  # a mistake in the files is no "unexpected response"
                raise InvalidInput(screen.plain(error.text)) from error
            raise


def _plan_directory(call: Invocation, fields: dict[str, Any]) -> tuple[dict[str, Any], Any]:
    """Return the body of the request and its plan. It has only the files that the servers lack."""
    directory, sent = Directory(Path(call.only_argument("DIRECTORY"))), set[str]()
    if ignored := sorted(each for each in directory.ignored if not each.endswith("/")):
        warn(f"left out, since git ignores them: {screen.excerpt(', '.join(ignored))}")
    fields |= {"AllowDeletes": call["allow-deletes"], "DropOverrides": call["drop-overrides"]}
    fields |= {"Commit": directory.commit(), "Retry": call["retry"]}
    fields |= {"Only": call["app"], "Profiles": call["profile"]}
    while True:
        body = fields | directory.body(sent)
        if sent.issuperset((found := _send(call, "plan", body))["Missing"]):
            return body, found
        sent.update(found["Missing"])


def _review(call: Invocation, found: Any, *, lists_all_files: bool = False) -> None:
    """Print a plan unless the output is JSON, and raise its errors."""
    if not call.wants_json:
        print_plan(found, lists_all_files=lists_all_files)
    if found["Errors"]:
        raise CommandError("\n".join(f"Error! {screen.plain(each)}" for each in found["Errors"]))


def _release(call: Invocation, body: dict[str, Any], default_message: str) -> int:
    return _plan_and_apply(call, body | _common(call, default_message))


def _plan_and_apply(call: Invocation, body: dict[str, Any]) -> int:
    _review(call, found := _send(call, "plan", body))
    # A release in between, even of another profile, must not stop a rollback.
    is_urgent = "Rollback" in body and not body["Retry"]
    return _apply(call, body if is_urgent else {**body, "Base": found["Base"]}, found)


def _apply(call: Invocation, body: dict[str, Any], found: Any) -> int:
    release = _send(call, "apply", body)
    if release and release["State"] == "running":
        return rollouts.follow(call, release["Number"], waits=not call["detach"])
    if found["Running"] and not release:  # as when a job of CI is repeated
        return max(rollouts.follow(call, it, waits=not call["detach"]) for it in found["Running"])
    if call.wants_json:
        print_json(release)
    elif release:
        print(
            f"Success! Release {release['Number']} was applied to {names_text(release['Changed'])}"
        )
    elif found["Aborts"]:
        print("Success! The rollout is aborted")
    return 0
