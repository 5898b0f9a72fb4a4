"""The flags of a rollout, the wait for its verdict, and the commands that steer it."""

from __future__ import annotations

import random
import shutil
import sys
import time
from datetime import UTC, datetime
from typing import Any, Final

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
from registry.cli.output import print_json, replace_line
from registry.cli.release.plans import print_untried
from registry.client import ApiError
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.durations import format_duration
from registry.values.goflags import Flag, switch

#: The exit status after an abort, and while a rollout needs a person. A plan with changes has 2.
ABORTED, STOPPED = 3, 4

_WAIT_S: Final = 60
#: The command gives up when the agent or the servers have been away for this long.
_OUTAGE_S: Final = 300
_NAMES_MAX: Final = 10
_PHASES: Final = {
    "starting": "adding instances and waiting for their checks",
    "baking": "watching health",
    "confirming": "waiting for a final result of each check",
}


def _duration_flag(name: str, about: str) -> Flag:
    """Without the flag, the manifest's value or the default applies."""
    return Flag(name, about, duration, None, metavar="duration")


FLAGS: Final = (
    switch("now", "Skip the rollout: all instances get it at once, and nothing rolls it back."),
    Flag(
        "steps",
        "Such as 3, 25%, tag:NAME, zone:NAME, profile:NAME or id:NAME; default 1,25%,all.",
        default=None,
    ),
    Flag("service", "Count only the instances of this service.", repeat=True, metavar="name"),
    _duration_flag("bake", "How long each step is watched; default 2m."),
    _duration_flag("grace", "How long an instance may be down to restart; default 30s."),
    _duration_flag("timeout", "How long to wait for reports and check results; default 2m."),
)
DETACH: Final = switch("detach", "Do not wait for the end of the rollout.")

_REASON = Flag("m", "The reason, for the list of releases and the timeline.", default="")


def release_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise CommandError(f"{text!r} is not a release number: see registry release list")
    return int(text)


def requested(call: Invocation) -> dict[str, Any]:
    """The fields of a release with these `FLAGS`."""
    given = [name for name in ("bake", "grace", "timeout") if call[name] is not None]
    terms: dict[str, Any] = {name.title(): format_duration(call[name]) for name in given}
    if call["steps"] is not None:
        terms["Steps"] = call["steps"].split(",")
        if "" in terms["Steps"]:
            raise UsageError("-steps takes a list such as 1,25%,all")
    if call["service"]:
        terms["Services"] = call["service"]
    if terms and call["now"]:
        raise UsageError("-now skips the rollout: leave out its other flags")
    return {"Now": call["now"], "Rollout": terms or None}


def progress_text(rollout: Any) -> str:
    """One line about a running rollout."""
    number, phase = rollout["Release"], rollout["Phase"]
    if phase == "approval":
        return f"It needs approval: somebody else must run `registry release approve {number}`"
    step = f"Step {rollout['Step']} of {rollout['Steps']}" if rollout["Steps"] else "It"
    if rollout["Paused"]:
        return f"{step} is paused until `registry release resume {number}`"
    if rollout["Held"]:
        return f"{step} is held: {rollout['Held']}"
    text = f"{step}: {_PHASES[phase]} (now on {screen.counted(rollout['Taken'], 'instance')})"
    if failing := [
        each for each in rollout["Instances"] if each["Health"] in ("warning", "critical")
    ]:
        text += f", {failing[0]['Instance']} is {failing[0]['Health']}"
    if rollout["Until"]:
        left_s = (datetime.fromisoformat(rollout["Until"]) - datetime.now(UTC)).total_seconds()
        text += f", {screen.span(max(0, round(left_s)))} left"
    return text


def follow(call: Invocation, number: int, *, waits: bool, outwaits_people: bool = False) -> int:
    """Show a rollout; with `waits` until it ends or needs a person. Returns the exit status."""
    rollout, index = _read(call, number, 0, _WAIT_S)
    is_live, shown = sys.stdout.isatty() and not call.wants_json, None
    try:
        while (
            waits
            and rollout["State"] == "running"
            and (outwaits_people or not _needs_person(rollout))
        ):
            if is_live:
                width = shutil.get_terminal_size().columns - 1
                replace_line(screen.plain(progress_text(rollout))[:width])
            elif (
                not call.wants_json
                and rollout["Taken"] + _needs_person(rollout)
                and shown != (news := [rollout[it] for it in ("Step", "Phase", "Paused", "Held")])
            ):
                shown = news
                screen.say(progress_text(rollout))
            sys.stdout.flush()
            rollout, index = _read(
                call, number, index, 1 if is_live and rollout["Until"] else _WAIT_S
            )
    except KeyboardInterrupt:
        ways = f"`registry release wait {number}`, or `registry release abort {number}`"
        print(f"\nThe rollout continues: use {ways}", file=sys.stderr)
        raise
    if is_live:
        replace_line("")
    (print_json if call.wants_json else _print_result)(rollout)
    return {"aborted": ABORTED, "running": STOPPED * waits}.get(rollout["State"], 0)


def _needs_person(rollout: Any) -> bool:
    return bool(rollout["Phase"] == "approval" or rollout["Paused"])


def _print_result(rollout: Any) -> None:
    number, state = rollout["Release"], rollout["State"]
    if state == "running":
        ways = (
            progress_text(rollout)
            if _needs_person(rollout)
            else f"Follow it with `registry release wait {number}`"
        )
        screen.say(f"Release {number} is not complete yet. {ways}.")
        return
    if state == "aborted":
        screen.say(f"Release {number} was rolled back: {rollout['Reason']}", screen.RED)
    else:
        screen.say(f"Success! Release {number} is rolled out: {rollout['Reason']}")
    for each in rollout["Instances"][:_NAMES_MAX]:
        screen.say(f"  {each['Instance']} ({each['Node']}): {screen.excerpt(_evidence(each))}")
    if (rest := rollout["Taken"] - _NAMES_MAX) > 0:
        print(f"  and {rest} more")
    if state != "aborted":
        print_untried(rollout)


def _evidence(instance: Any) -> str:
    if instance["Error"]:
        return f"rejected it: {instance['Error']}"
    if instance["Failures"] or instance["Health"] != "passing":
        return str(instance["Problem"])
    if instance["Follows"] and not instance["Running"]:
        return "did not report the release"
    checks = "its checks passed" if instance["Ready"] else "its checks had not passed yet"
    what = "ran the release" if instance["Running"] else "was watched for health only"
    return f"{what}; {checks if instance['HasChecks'] else 'it has no check'}"


def _read(call: Invocation, number: int, index: int, wait_s: int) -> tuple[Any, int]:
    """The rollout once it differs from that at `index`. It outlasts an election or a restart."""
    waiting = {"index": index, "wait": f"{wait_s}s"} if index else {}
    failures, failed_s = 0, 0.0
    with fails_as(f"Error reading the rollout (`registry release wait {number}` tries again)"):
        while True:
            try:
                path = f"/v1/release/rollout/{number}"
                response = call.client.get(path, waiting, timeout=2 * _WAIT_S)
                return response.json(), response.index
            except RegistryError as error:
                if index and isinstance(error, ApiError) and error.status == 404:
                    text = "is gone, as after a restore: see `registry release list`"
                    raise CommandError(f"Release {number} {text}") from None
                failures, failed_s = failures + 1, failed_s or time.monotonic()
                # Without any answer so far, a wrong address is more likely than an outage.
                is_outage = error.is_transient if isinstance(error, ApiError) else bool(index)
                if not is_outage or time.monotonic() > failed_s + _OUTAGE_S:
                    raise
                time.sleep(retry_pause_s(failures, random.Random()))


@command("release wait [options] NUMBER", FORMAT, flags_anywhere=True)
def wait(call: Invocation) -> int:
    """Waits until a rollout has ended. The exit status is 3 if the release was rolled back."""
    number = release_number(call.only_argument("NUMBER"))
    return follow(call, number, waits=True, outwaits_people=True)


@command("release promote [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def promote(call: Invocation) -> None:
    """Ends a rollout by giving its release to all instances now, whatever their checks say.

    $ registry release promote 42 -m "Looks good"
    """
    _steer(call, "promote", "rolled out")


@command("release abort [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def abort(call: Invocation) -> None:
    """Ends a rollout. Its instances return to the previous release.

    $ registry release abort 42 -m "Too slow"
    """
    _steer(call, "abort", "rolled back")


@command("release pause [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def pause(call: Invocation) -> None:
    """Pauses a rollout. A failure still rolls it back."""
    _steer(call, "pause", "paused")


@command("release resume [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def resume(call: Invocation) -> None:
    """Continues a paused rollout."""
    _steer(call, "resume", "resumed")


@command(
    "release approve [options] NUMBER",
    Flag("app", "Approve only for this application.", repeat=True, metavar="name"),
    _REASON,
    FORMAT,
    flags_anywhere=True,
)
def approve(call: Invocation) -> None:
    """Approves somebody else's release. Review it with `release diff` first."""
    _steer(call, "approve", "approved", app=call["app"])


def _steer(call: Invocation, action: str, result: str, **parameters: Any) -> None:
    number = release_number(call.only_argument("NUMBER"))
    with fails_as(f"Error! Failed to {action} the release"):
        call.client.put(
            f"/v1/release/{action}/{number}", {"reason": call["m"] or None, **parameters}
        )
    if call.wants_json:
        print_json(_read(call, number, 0, 0)[0])
    else:
        print(f"Success! Release {number} is {result}.")
        if action == "approve" and _needs_person(rollout := _read(call, number, 0, 0)[0]):
            screen.say(f"{progress_text(rollout)}.")
