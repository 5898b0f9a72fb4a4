"""The commands that plan and make releases."""

import os
import sys
from pathlib import Path
from typing import Any, Final

from registry.api_objects.release_plans import (
    ManifestObject,
    ReleaseOutcomeObject,
    ReleasePlanObject,
)
from registry.appconfig.files.profile_selection import MANIFEST
from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration,
    file_fails_as,
    read_data,
    without_unset,
)
from registry.cli.lost_writes import check_hint
from registry.cli.on_call import screen
from registry.cli.release.directory import LocalDirectory
from registry.cli.release.holds import has_newer_correction, hold_advice
from registry.cli.release.outcomes import (
    REFUSED,
    UNFINISHED,
)
from registry.cli.release.overtaken_commits import overtaken_error
from registry.cli.release.plans import print_forecast, print_plan, print_stopped, warn
from registry.cli.release.release_request import DETACH, apply_plan, report, review, send
from registry.cli.release.rollouts import (
    REASON,
    read_application,
    steer,
)
from registry.cli.release.values import print_exact
from registry.cli.responses import Decoded, decode
from registry.errors import InvalidText
from registry.values.text.durations import format_duration
from registry.values.text.file_text import file_text
from registry.values.text.goflags import Flag, switch

#: The exit status of a plan with changes.
HAS_CHANGES: Final = 2

_CONTINUES: Final = "The rollout of {app} continues."

_DURATIONS: Final = {
    "bake": "How long each step is watched; default 2m.",
    "grace": "How long a check may be critical, as for a restart; default 30s.",
    "timeout": "How long to wait for reports and check results; default 2m.",
}
#: The flags that control a rollout. Each overrides the manifest's value or the default.
_TERMS = (
    switch("now", "Skip the rollout: all instances get it at once, and nothing rolls it back."),
    Flag(
        "steps",
        "Such as 3, 25%, tag:NAME, zone:NAME or id:NAME; default 1,25%,all.",
        default=None,
        lenient=True,
    ),
    *(
        Flag(name, about, duration, None, metavar="duration", lenient=True)
        for name, about in _DURATIONS.items()
    ),
)
_OF_DIRECTORY = (
    Flag(
        "repository",
        "The repository's name. By default git's remote with the path, or else `default`.",
        default="",
        metavar="name",
    ),
    Flag("app", "Release to this application only.", repeat=True, metavar="name"),
    switch("prune", "Remove applications that the files no longer have, and allow empty results."),
    switch("take-over", "Move applications here that belong to another repository."),
    switch(
        "force",
        "With -prune and -app, remove an application that has secrets or instances. Also "
        "release a commit that a later release has overtaken.",
    ),
    *_TERMS,
    FORMAT,
)

_OF_OVERRIDE = (
    Flag("profile", "Only for this profile.", default="", metavar="name"),
    REASON,
    *_TERMS,
    DETACH,
    FORMAT,
)


@command(
    "release init [options] DIRECTORY",
    Flag(
        "framework",
        "Such as spring, rails, dotnet or helm. Needed unless a file such as Chart.yaml tells.",
        default="",
        metavar="name",
    ),
    flags_anywhere=True,
)
def init(call: Invocation) -> None:
    """Writes registry.yaml, which says to which application and profile each file belongs.

    Review it with `release plan`. A directory in the folder layout or in Spring's needs none.

    $ registry release init config/ -framework=rails
    """
    directory = LocalDirectory(Path(call.only_argument("DIRECTORY")))
    if os.path.lexists(file := directory.root / MANIFEST):
        raise CommandError(f"{file} exists: edit it, or delete it to get a new proposal")
    fields = {"Framework": call["framework"]}
    _, answer = _send_directory(call, "init", directory, fields, ManifestObject)
    found = answer.value
    with file_fails_as("Error writing the manifest", str(file)), file.open("xb") as manifest:
        manifest.write(found.manifest.encode())
    for line in found.summary:
        print(line)
    print(f"Wrote {file}. Review it with `registry release plan {directory.root}`.")


@command("release plan [options] DIRECTORY", *_OF_DIRECTORY, flags_anywhere=True)
def plan(call: Invocation) -> int:
    """Shows how each file is understood, and how each application and profile would change.

    The directory has APP/default.yaml and APP/PROFILE.yaml, or Spring's APP-PROFILE.yml, or any
    layout with a manifest (`release init`). Files that git ignores are left out.

    It writes nothing, and needs only read access. The exit status is 0 without changes, 2 with
    changes, and 1 if the release would be refused, or newly stopped for an application.

    $ registry release plan config/
    """
    _, answer = _plan_directory(call, LocalDirectory(Path(call.only_argument("DIRECTORY"))), {})
    found = answer.value
    if call.wants_json:
        print_exact(answer.json)
    else:
        screen.say(f"Repository {found.repository}", screen.BOLD)
        print_plan(found, lists_all_files=True)
        print_forecast(found)
        if found.changed:
            print(f"To refuse it if another release comes first, apply with -base={found.base}")
        elif not found.stopped:
            print("Nothing would be released." if found.behind else "No changes.")
    print_stopped(found)
    is_refused = not all(each.paused for each in found.stopped)
    return REFUSED if is_refused else HAS_CHANGES if found.changed else 0


@command(
    "release apply [options] DIRECTORY",
    # An empty value is the base of an empty registry.
    Flag("base", "Fail if the plan that printed this value is outdated.", default="", lenient=True),
    *_OF_DIRECTORY,
    REASON,
    DETACH,
    flags_anywhere=True,
    shown_by="release list",
)
def apply(call: Invocation) -> int:
    """Releases the files of a repository. Overrides and secrets stay on top of them.

    Each application whose files change tries the release on a few canaries, and then goes on or
    rolls it back. The command waits for that. The first exit status that applies counts: 1 if it is
    refused or stopped for an application, 3 if it is rolled back or held, 4 if it waits for
    approval or is paused or replaced, and 5 if it is served although no instance could try it.
    A commit that a later release has overtaken is not released, and exits with 4.
    It needs -m, unless the agent runs with -dev and listens only on loopback.

    $ registry release apply config/ -m "Raise the pool size"
    $ registry release apply config/ -m "New database" -steps=zone:a,50% -bake=5m
    """
    directory = LocalDirectory(Path(call.only_argument("DIRECTORY")))
    body, answer = _plan_directory(call, directory, {"Message": call["m"]})
    found = answer.value
    if not (call["m"] or found.message_is_optional):
        raise UsageError("Missing -m with the reason for the release")
    if not call["force"] and (error := overtaken_error(call, directory, body["Commit"], found)):
        print(screen.plain(error), file=sys.stderr)
        return UNFINISHED
    review(call, found)
    # An empty -base is probably a script's unset variable.
    if found.changed and "base" in call.flags.given and not call["base"]:
        raise CommandError("Error! There are changes, but -base is empty: pass that of a new plan")
    outcome = apply_plan(call, {**body, "Base": call["base"] or found.base})
    return report(call, outcome, waits=not call["detach"])


@command(
    "release resume [options] APP...",
    switch("force", "Release the files even if they still have a value that was rolled back."),
    REASON,
    DETACH,
    flags_anywhere=True,
    shown_by="release status",
)
def resume(call: Invocation) -> int:
    """Continues a paused rollout, or else releases the newest files of each application.

    Use it to end the hold after a rollback, or to try failed files again. It shows their
    commit and changes, and rolls them out with the steps and the approval of the manifest. The exit
    status is that of `release apply`. It refuses held files that still have a rolled-back value.

    $ registry release resume web billing
    """
    if not call.arguments:
        raise CommandError("Missing APP argument")
    outcomes = []
    statuses = set[int]()
    for app in dict.fromkeys(call.arguments):
        try:
            outcomes.append(_resume(call, app))
        except CommandError as error:  # the other applications go on
            print(f"{error}{check_hint(error, call.command.shown_by)}", file=sys.stderr)
            statuses.add(REFUSED)
    statuses.update(report(call, each, waits=not call["detach"]) for each in outcomes if each)
    return min(statuses - {0}, default=0)


def _resume(call: Invocation, app: str) -> Decoded[ReleaseOutcomeObject] | None:
    known = read_application(call, app)
    # A paused correction must not go on if its author has corrected it again.
    if known and known.rollout and known.rollout.paused and not has_newer_correction(call, known):
        steer(call, app, "resume", _CONTINUES)
        if known.held_by:
            warn(hold_advice(call, known))
        return None
    body = {"Resume": app, "Message": call["m"] or screen.excerpt(f"Resume {app}")}
    body["Force"] = call["force"]
    found = decode(send(call, "plan", body), ReleasePlanObject)
    review(call, found)
    if found.stopped:
        sys.stdout.flush()
        raise CommandError(f"Error! {screen.plain(found.stopped[0].reason)}")
    outcome = apply_plan(call, {**body, "Base": found.base})
    if outcome.value.applications:
        # The files have taken over a paused rollout, unless they wait for approval or a secret.
        rollout = (known := read_application(call, app)) and known.rollout
        if rollout and rollout.paused and rollout.release == outcome.value.applications[0].release:
            steer(call, app, "resume", _CONTINUES)
        return outcome
    screen.say(f"Success! The hold of {app} has ended, and it keeps the files that it has")
    return None


@command(
    "release set [options] APP NAME=VALUE...",
    switch("secret", "Encrypt the value. It may be - for standard input, or @FILE."),
    switch("json", "Read the value as JSON, to change its type. Text then needs double quotes."),
    switch("keep-own", "Accept that a profile keeps its own override or secret."),
    switch("force", "Accept an application or a profile that nothing has yet."),
    *_OF_OVERRIDE,
    flags_anywhere=True,
    shown_by="release list",
)
def set_(call: Invocation) -> int:
    """Releases values without changing the files: overrides in an emergency, or secrets.

    An override gets the type of the value that it replaces. It beats all files of its application
    until they have its value, or until `release unset`. It is refused if a profile that it names
    would keep another value. A secret of one line loses its line end.

    $ registry release set web -profile=prod db.pool=50 -m "Black Friday"
    $ registry release set web -json 'db.pool="auto"'
    $ echo "$PASSWORD" | registry release set web -profile=prod -secret db.password=-
    """
    scope, pairs = _scope(call, "NAME=VALUE")
    values = [{**scope, **_assignment(call, pair)} for pair in pairs]
    return _override(call, "Set", values, KeepOwn=call["keep-own"], Force=call["force"])


@command(
    "release unset [options] APP NAME...",
    *_OF_OVERRIDE,
    flags_anywhere=True,
    shown_by="release list",
)
def unset(call: Invocation) -> int:
    """Drops overrides or secrets, so that the files count again.

    $ registry release unset web -profile=prod db.pool
    """
    scope, names = _scope(call, "NAME")
    return _override(call, "Unset", [{**scope, "Name": name} for name in names])


@command(
    "release remove [options] REPOSITORY",
    switch("force", "Also remove applications that have secrets or instances."),
    REASON,
    FORMAT,
    flags_anywhere=True,
    shown_by="release list",
)
def remove(call: Invocation) -> int:
    """Stops serving a repository with all its applications. `release status` lists repositories.

    To remove one application, delete its files and apply the directory with -prune.
    """
    name = call.only_argument("REPOSITORY")
    body = {"Remove": name, "Message": call["m"] or screen.excerpt(f"Remove {name}")}
    outcome = apply_plan(call, body | {"Force": call["force"]})
    if outcome.value.applications or call.wants_json:
        return report(call, outcome, waits=False)
    screen.say(f"Success! Release {outcome.value.number} has removed the repository {name}")
    return 0


def _scope(call: Invocation, what: str) -> tuple[dict[str, object], list[str]]:
    if len(call.arguments) < 2:
        raise CommandError(f"Missing APP or {what} argument")
    app, *rest = call.arguments
    return {"Application": app} | without_unset({"Profile": call["profile"]}), rest


def _assignment(call: Invocation, pair: str) -> dict[str, Any]:
    name, equals, value = pair.partition("=")
    if not (name and equals):
        raise CommandError("Write each value as NAME=VALUE, such as db.pool=50")
    if call["secret"]:
        try:
            value = file_text(read_data(value))
        except InvalidText:
            advice = "save it as UTF-8, or encode it, as in base64"
            raise CommandError(f"The value of {name} is not text: {advice}") from None
    elif value == "-" or value.startswith("@"):
        source = "" if value == "-" else " FILE"
        warn(
            f"{screen.plain(name)} gets the text {screen.excerpt(value)} itself, because only "
            f'-secret reads @FILE or -. To set the content, write NAME="$(cat{source})"'
        )
    kind = "json" if call["json"] else ""
    return {"Name": name, "Value": value} | without_unset({"Type": kind, "Secret": call["secret"]})


def _override(call: Invocation, action: str, values: list[dict[str, Any]], **fields: bool) -> int:
    message = call["m"] or screen.excerpt(f"{action} {', '.join(it['Name'] for it in values)}")
    body = {action: values, "Message": message, **fields, **_terms(call)}
    found = decode(send(call, "plan", body), ReleasePlanObject)
    review(call, found)
    outcome = apply_plan(call, {**body, "Base": found.base})
    return report(call, outcome, waits=not call["detach"])


def _terms(call: Invocation) -> dict[str, Any]:
    given = [name for name in _DURATIONS if call[name] is not None]
    terms: dict[str, Any] = {name.title(): format_duration(call[name]) for name in given}
    if call["steps"] is not None:
        terms["Steps"] = call["steps"].split(",")
        if "" in terms["Steps"]:
            raise UsageError("-steps takes a list such as 1,25%,all")
    if terms and call["now"]:
        raise UsageError("-now skips the rollout: leave out its other flags")
    return {"Now": call["now"], "Rollout": terms or None}


def _send_directory[Answer: (ManifestObject, ReleasePlanObject)](
    call: Invocation,
    action: str,
    directory: LocalDirectory,
    fields: dict[str, Any],
    kind: type[Answer],
) -> tuple[dict[str, Any], Decoded[Answer]]:
    """Send the files that the agent lacks. Return the request's body and the answer."""
    sent = set[str]()
    try:
        while True:
            body = fields | directory.body(sent)
            answer = Decoded(send(call, action, body), kind)
            missing = answer.value.missing
            if sent.issuperset(missing):
                return body, answer
            sent.update(missing)
    finally:
        for warning in directory.left_out_links(sent):
            warn(warning)


def _plan_directory(
    call: Invocation, directory: LocalDirectory, fields: dict[str, Any]
) -> tuple[dict[str, Any], Decoded[ReleasePlanObject]]:
    fields |= _terms(call)
    for warning in directory.left_out():
        warn(warning)
    fields |= {
        "Repository": call["repository"] or directory.repository(),
        "Commit": directory.commit(),
        "Only": call["app"],
        "Prune": call["prune"],
        "TakeOver": call["take-over"],
        "Force": call["force"] and call["prune"],
    }
    return _send_directory(call, "plan", directory, fields, ReleasePlanObject)
