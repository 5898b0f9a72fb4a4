"""The command that undoes one release of an application, and waits for its instances."""

from contextlib import suppress
from typing import Any, Literal

from msgspec.structs import replace

from registry.api_objects.reasons import choices_text
from registry.api_objects.release_plans import (
    ReleaseOutcomeObject,
    ReleasePlanObject,
    RollbackChoiceObject,
)
from registry.api_objects.releases import ReleaseObject, ReleaseStandingObject
from registry.api_objects.rollouts import ReleaseReportObject, ReleaseStatusObject
from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    command,
    fails_as,
    without_unset,
)
from registry.cli.on_call import screen
from registry.cli.on_call.releases import state_of
from registry.cli.release.outcomes import UNFINISHED, UNTRIED, Follower
from registry.cli.release.plans import names_text, releases_text, warn
from registry.cli.release.release_request import apply_plan, report, review, send
from registry.cli.release.rollouts import (
    REASON,
    application_argument,
    named_release,
    release_number,
)
from registry.cli.responses import decode
from registry.client import key_path
from registry.errors import RegistryError
from registry.values.catalog import CRITICAL
from registry.values.health.capacity import MAINTENANCE
from registry.values.text.goflags import Flag, switch


@command(
    "release rollback [options] APP",
    Flag(
        "release",
        "The release to undo or reject; fail if it is another by now. `current` is the running or "
        "served release.",
        default="",
        metavar="number",
    ),
    Flag(
        "to", "The release to return to; by default the one before.", default="", metavar="number"
    ),
    switch("now", "Return all instances at once, not a quarter at a time."),
    switch("detach", "Do not wait for the instances to go back."),
    REASON,
    FORMAT,
    flags_anywhere=True,
    shown_by="release list",
)
def rollback(call: Invocation) -> int:
    """Ends the rollout of an application, or else returns it to what it was served before.

    Its secrets stay as they are, and so do all other applications. After a rollback of files, new
    files are held: revert or correct the change, and then run `release resume`. While a release
    waits for approval, it needs -release or -to.

    It waits for the instances, except those that are stopped or in maintenance. It exits with 4 if
    one has not gone back within the grace time, and with 5 if one needs a restart. In both cases
    the rollback is done, and must not be repeated.

    $ registry release rollback web -release=42
    $ registry release rollback web -to=41
    """
    advice = (
        "`registry release rollback APP -release={number}` undoes it, and -to={number} returns "
        "to that release"
    )
    app = application_argument(call, advice)
    to = call["to"] and release_number(call["to"])
    wanted = {"Application": app} | without_unset({"To": to})
    body = {"Rollback": wanted, "Now": call["now"], "Message": call["m"]}
    found = _plan(call, app, body, named_release(call))
    if found.changed and not call.wants_json:
        text = f"This undoes release {found.undoes} of {app}"
        if found.also_ends:
            text += f", and also ends {releases_text(found.also_ends)}"
        screen.say(f"{text}.", screen.BOLD)
    review(call, found)
    if not found.changed:
        raise CommandError(
            f"Error! Nothing was rolled back: {app} is on release {to}. To undo that release, "
            "leave out -to"
        )
    outcome = apply_plan(call, {**body, "Base": found.base})
    waits = not (call["detach"] or call["now"])
    started = [each for each in outcome.value.applications if each.state != "waiting"]
    for each in started if waits else ():
        Follower(call, each.release).wait_for_return(app)
    instances = _instances(call, app) if started and waits else []
    late = _late(instances, found)
    problem = UNFINISHED if late else UNTRIED if outcome.value.restart_count else 0
    status = report(call, outcome, waits=False, status=problem)
    if (skipped := list(filter(_is_skipped, instances))) and not call.wants_json:
        screen.say(f"Skipped as stopped, in maintenance or down before: {_names(skipped)}")
    if down := [it for it in instances if it.health == CRITICAL and not _is_skipped(it)]:
        warn(f"still down: {_names(down)}")
    if late:
        warn(f"not gone back yet: {_names(late)}. See `registry release status {app}`")
    if outcome.value.restart_count:
        warn(_restart_text(outcome.value))
    if problem:
        warn("the rollback itself is done. Do not repeat it: that would undo another release")
    return status


def _plan(call: Invocation, app: str, body: dict[str, Any], named: int | None) -> ReleasePlanObject:
    """Plan the rollback of the named release, and complete `body` for it.

    The plan's `Base` holds the servers to the releases that it lists. So `Release`, which needs a
    finished upgrade, is sent only if the plan without it is about another release.
    """
    usual = _planned(call, body)
    if named is None:
        if usual.choices:
            text = f"A release of {app} waits for approval. {choices_text(app, usual.choices)}"
            raise CommandError(f"Error! {text}")
        return usual
    choices = usual.choices or [RollbackChoiceObject(usual.undoes, _state_in(usual))]
    own = (it for it in choices if it.release == named or not (named or it.state == "waiting"))
    if (choice := next(own, None)) and choice.release == usual.undoes:
        return usual
    if choice is None:
        if found_again := _attempt(call, body, Release=named):  # a rollout's second number
            return _planned(call, body, Release=found_again.undoes)
        text = f"A rollback of {app} would not undo release {named or 'current'}"
        raise CommandError(
            f"Error! {text}, so nothing was rolled back. {choices_text(app, choices)}"
        )
    if _attempt(call, body, Release=usual.undoes):
        return _planned(call, body, Release=named)
    return _plan_in_open_upgrade(call, app, body, choice, usual)


def _planned(call: Invocation, body: dict[str, Any], **fields: int) -> ReleasePlanObject:
    """Add these fields to the rollback in `body`, and plan it."""
    body["Rollback"] = body["Rollback"] | fields
    return decode(send(call, "plan", body), ReleasePlanObject)


def _attempt(call: Invocation, body: dict[str, Any], **fields: int) -> ReleasePlanObject | None:
    """Like `_planned`, but leave `body` as it is, and return None if the plan is refused."""
    with suppress(CommandError):
        return _planned(call, dict(body), **fields)
    return None


def _plan_in_open_upgrade(
    call: Invocation,
    app: str,
    body: dict[str, Any],
    choice: RollbackChoiceObject,
    usual: ReleasePlanObject,
) -> ReleasePlanObject:
    """Plan without `Release`. Every rollback then ends all releases that wait for approval."""
    if choice.state == "waiting" and RollbackChoiceObject(usual.undoes, "waiting") in usual.choices:
        others = sorted({usual.undoes, *usual.also_ends} - {choice.release})
        return replace(usual, undoes=choice.release, also_ends=others)
    earlier = (
        number
        for number, each in _standings(call, app).items()
        if number < choice.release and state_of(each) in ("applied", "promoted", "untried")
    )
    if choice.state == "served" and (to := max(earlier, default=0)):
        found = _planned(call, body, To=to)
        if found.undoes == choice.release and (found.files or found.changes or found.more):
            return found
    raise CommandError(
        f"Error! Until the upgrade is finished, choose the release to return to: see `registry "
        f"release list -app={app}`, and run `registry release rollback {app} -to=N`"
    )


def _standings(call: Invocation, app: str) -> dict[int, ReleaseStandingObject]:
    with fails_as("Error reading releases"):
        stored = call.client.get("/v1/release/list", {"app": app}).json()
    releases = decode(stored, list[ReleaseObject])
    return {release.number: each for release in releases for each in release.applications}


def _state_in(plan: ReleasePlanObject) -> Literal["running", "served"]:
    return "running" if any(each.action == "ends" for each in plan.applications) else "served"


def _instances(call: Invocation, app: str) -> list[ReleaseReportObject]:
    """Return the instances that the token may see."""
    try:
        answer = call.client.get(key_path("/v1/release/status", app)).json()
    except RegistryError:
        return []
    return decode(answer, ReleaseStatusObject).instances


def _is_skipped(instance: ReleaseReportObject) -> bool:
    return instance.excused or instance.health == MAINTENANCE


def _late(
    instances: list[ReleaseReportObject], plan: ReleasePlanObject
) -> list[ReleaseReportObject]:
    """Return the instances that reload their configuration, but still run an undone release."""
    # An instance whose values stay the same need not report another release.
    changed = {*plan.changed_profiles, *(change.profile for change in plan.changes)}
    ends_rollout = _state_in(plan) == "running"
    return [
        instance
        for instance in instances
        if instance.follows and instance.release in (plan.undoes, *plan.also_ends)
        if ends_rollout or (",".join(instance.profiles) or "default") in changed
        if not _is_skipped(instance)
    ]


def _names(instances: list[ReleaseReportObject]) -> str:
    return names_text([f"{instance.instance} ({instance.node})" for instance in instances])


def _restart_text(outcome: ReleaseOutcomeObject) -> str:
    names = outcome.restarts
    if hidden := outcome.restart_count - len(names):
        names = [*names, screen.counted(hidden, "further instance" if names else "instance")]
    return (
        f"restart what may still run release {outcome.undoes}, and is not known to reload its "
        f"configuration: {', '.join(names)}"
    )
