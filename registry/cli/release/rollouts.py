"""The commands that wait for a release, approve it, and steer the rollout of an application."""

from typing import Any

from registry.api_objects.reasons import other_rollout_text
from registry.api_objects.releases import ApplicationObject
from registry.api_objects.rollouts import RolloutObject
from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration,
    fails_as,
)
from registry.cli.on_call import screen
from registry.cli.output import print_json
from registry.cli.release.commits import wait_for_commit
from registry.cli.release.outcomes import Follower, statuses_of
from registry.cli.release.plans import names_text, releases_text
from registry.cli.responses import decode
from registry.client import ApiError, Response, key_path
from registry.values.text.goflags import Flag

REASON = Flag(
    "m", "The reason, for the list of releases and the timeline.", default="", lenient=True
)
_SEE_STATUS = "`registry release status` lists the unfinished rollouts"

_PAUSED = (
    "The rollout of {app} is paused: instances that have the release keep it, and no others get "
    "it. Continue with `registry release resume {app}`, or undo it with "
    "`registry release rollback {app}`."
)


def release_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise CommandError(f"{text!r} is not a release number: see `registry release list`")
    return int(text)


def application_argument(call: Invocation, advice: str) -> str:
    """Return the APP argument.

    A number is probably a release, so it is refused with `advice`, unless an application has that
    name.
    """
    app = call.only_argument("APP")
    if app.isdigit() and not ((found := read_application(call, app)) and found.known):
        advice = advice.format(number=app)
        raise CommandError(f"Name an application, not the release {app}: {advice}")
    return app


def read_application(call: Invocation, app: str) -> ApplicationObject | None:
    with fails_as("Error reading the applications"):
        found = call.client.get("/v1/release/applications", {"app": app}).json()
    return next(iter(decode(found, list[ApplicationObject])), None)


def put(call: Invocation, failure: str, path: str, *parameters: Any, **options: Any) -> Response:
    """Send a PUT request. If it is refused, raise `CommandError` with the servers' reason."""
    with fails_as(f"Error! Failed to {failure}"):
        try:
            return call.client.put(path, *parameters, **options)
        except ApiError as error:
            if error.status in (400, 404, 409):
                raise CommandError(f"Error! {screen.plain(error.text)}") from error
            raise


_OF_COMMIT = (
    Flag("app", "With -commit: only this application counts.", repeat=True, metavar="name"),
    Flag("repository", "With -commit: only this repository counts.", default="", metavar="name"),
    Flag(
        "timeout",
        "With -commit: give up after this time. By default only the fetch is limited, to 10m.",
        duration,
        None,
        metavar="duration",
        lenient=True,
    ),
)


@command(
    "release wait [options] [NUMBER]",
    Flag(
        "commit",
        "Wait for this git commit, also if it is not fetched yet.",
        default="",
        metavar="id",
    ),
    *_OF_COMMIT,
    FORMAT,
    flags_anywhere=True,
    is_read=True,
)
def wait(call: Invocation) -> int:
    """Waits for the result of a git commit or a release, also through approval or a paused rollout.

    For a commit, the exit status is 0 only if every application serves its files. It is 1 if the
    commit is refused or stopped, 3 if it is rolled back or its files wait in a hold, 4 if
    other files have overtaken it, 5 if it is served untried, and 6 if the time is up. For a
    release, it is that of `release apply`.

    $ registry release wait -commit=$(git rev-parse HEAD)
    $ registry release wait 42
    """
    if "commit" in call.flags.given:
        call.validate_argument_count(0)
        return wait_for_commit(call)
    if any(each.name in call.flags.given for each in _OF_COMMIT):
        raise UsageError("-app, -repository and -timeout need -commit")
    follower = Follower(call, release_number(call.only_argument("NUMBER")))
    answer = follower.wait(("waiting", "running", "paused"))
    release = answer.value
    status = min(statuses_of(release.applications), default=0)
    if call.wants_json:
        print_json(answer.json)
    elif release.applications:
        follower.print_results(release.applications, is_success=not status)
    else:
        print(f"Release {release.number} has no rollout: it concerns no known application.")
    return status


@command(
    "release approve [options] NUMBER",
    Flag("app", "Approve only for this application.", repeat=True, metavar="name"),
    REASON,
    flags_anywhere=True,
    shown_by="release status",
)
def approve(call: Invocation) -> None:
    """Approves somebody else's release. Review it with `release diff` first."""
    number = release_number(call.only_argument("NUMBER"))
    parameters = {"reason": call["m"] or None, "app": call["app"]}
    apps = put(call, "approve the release", f"/v1/release/approve/{number}", parameters).json()
    screen.say(f"Approved release {number} for {names_text(decode(apps, list[str]))}.")
    follower = Follower(call, number)
    follower.print_results(follower.wait(()).value.applications, is_success=False)


def named_release(call: Invocation) -> int | None:
    """Return the number of -release; 0 for `current`, and None without the flag."""
    if "release" not in call.flags.given:
        return None
    return 0 if call["release"] == "current" else release_number(call["release"])


@command(
    "release promote [options] APP",
    Flag(
        "release",
        "Fail unless this release is being rolled out. `current` accepts any.",
        default="",
        metavar="number",
    ),
    REASON,
    flags_anywhere=True,
    shown_by="release status",
)
def promote(call: Invocation) -> None:
    """Ends a rollout by giving its release to all instances now, whatever their checks say.

    $ registry release promote web -release=42 -m "Looks good"
    """
    app = application_argument(call, _SEE_STATUS)
    named = named_release(call)
    known = read_application(call, app)
    if not (known and known.rollout):
        raise CommandError(f"Error! no release of {screen.plain(app)} is being rolled out")
    number = known.rollout.release
    if known.rollout.state == "waiting":
        raise CommandError(
            f"Error! Nothing was promoted: release {number} of {screen.plain(app)} needs approval "
            "first, and no other release is being rolled out"
        )
    if named and named != number:
        raise CommandError(f"Error! {screen.plain(other_rollout_text(app, named, number))}")
    with fails_as("Error reading the rollout"):
        found = call.client.get(key_path("/v1/release/rollout", app), {"release": number}).json()
    if carried := decode(found, RolloutObject).carries:
        screen.say(f"Release {number} includes {releases_text(carried)}.", screen.YELLOW)
    result = f"All instances of {{app}} now get release {number}, without further checks."
    steer(call, app, "promote", result, release=number)


@command("release pause [options] APP", REASON, flags_anywhere=True, shown_by="release status")
def pause(call: Invocation) -> None:
    """Gives the release of a rollout to no further instance. A failure still rolls it back."""
    steer(call, application_argument(call, _SEE_STATUS), "pause", _PAUSED)


def steer(call: Invocation, app: str, action: str, result: str, **parameters: int) -> None:
    path = key_path(f"/v1/release/{action}", app)
    put(call, f"{action} the rollout", path, {"reason": call["m"] or None, **parameters})
    screen.say(result.format(app=app))
