"""The flags of a canary, the wait for its verdict, and the commands that end it."""

from __future__ import annotations

import random
import re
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
from registry.cli.output import print_json
from registry.client import ApiError
from registry.errors import RegistryError
from registry.runtime.backoff import retry_pause_s
from registry.values.durations import format_duration
from registry.values.goflags import Flag, switch

#: The exit status after an abort. 2 is that of a plan with changes.
ABORTED: Final = 3

_WAIT_S: Final = 60
#: The command gives up when the agent or the servers have been away for this long.
_OUTAGE_S: Final = 300
_NAMES_MAX: Final = 10


def _duration_flag(name: str, about: str) -> Flag:
    """Without the flag, the agent's default applies."""
    return Flag(name, about, duration, None, metavar="duration")


FLAGS: Final = (
    Flag(
        "canary",
        "Try the release on these instances first: 10%, a number, or ids such as web-1,node-b/web.",
        default=None,
        metavar="instances",
    ),
    Flag(
        "service",
        "A service of the canary's instances, if it is not named like the application.",
        repeat=True,
        metavar="name",
    ),
    _duration_flag("bake", "How long their checks must keep passing; default 5m."),
    _duration_flag("grace", "Time to restart, and for others to fail too; default 10s."),
    _duration_flag("timeout", "How long they may take to report the release; default 2m."),
    switch("detach", "Do not wait for the verdict on the canary."),
)

_REASON = Flag("m", "The reason, for the list of releases and the timeline.", default="")


def release_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19 and int(text)):
        raise CommandError(f"{text!r} is not the number of a release: see registry release list")
    return int(text)


def requested(call: Invocation) -> dict[str, Any] | None:
    """The field `Canary` of a release with these `FLAGS`."""
    given = [name for name in ("bake", "grace", "timeout") if call[name] is not None]
    if call["canary"] is None:
        if stray := [*given, *(name for name in ("service", "detach") if call[name])]:
            raise UsageError(f"-{stray[0]} needs -canary, such as -canary=10%")
        return None
    durations = {name.title(): format_duration(call[name]) for name in given}
    return {**_instances(call["canary"]), "Services": call["service"], **durations}


def _instances(text: str) -> dict[str, Any]:
    if re.fullmatch(r"[1-9][0-9]?%|100%", text):
        return {"Percent": int(text[:-1])}
    if re.fullmatch(r"[1-9][0-9]{0,8}", text):
        return {"Count": int(text)}
    if re.fullmatch(r"[-+.0-9]*|.*%", text) or "" in text.split(","):
        raise UsageError("-canary takes 1% to 100%, a number of instances, or ids with commas")
    return {"Instances": text.split(",")}


def progress_text(canary: Any) -> str:
    """One line about a running canary."""
    left_s = (datetime.fromisoformat(canary["Until"]) - datetime.now(UTC)).total_seconds()
    ready = f"{canary['Ready']} of {canary['Chosen']} instances run it with passing checks"
    return f"{canary['Phase'].title()}: {ready}, {screen.span(round(left_s))} left"


def follow(call: Invocation, number: int, *, waits: bool, is_new: bool = False) -> int:
    """Show a canary, with `waits` until its end. Returns the exit status.

    A new one is introduced, with its warnings, even if it has ended before the first read.
    """
    canary, index = _read(call, number, 0)
    if not call.wants_json and (is_new or canary["State"] == "canary"):
        screen.say(f"Release {number} is a canary on {_names(canary)}.")
        for each in [each for each in canary["Instances"] if not each["HasChecks"]][:_NAMES_MAX]:
            text = f"Warning: {_name(each)} has no health check that a bad release could fail"
            print(screen.plain(text), file=sys.stderr)
    shown = None
    while waits and canary["State"] == "canary":
        if not call.wants_json and shown != (news := (canary["Phase"], canary["Ready"])):
            shown = news
            screen.say(progress_text(canary))
        sys.stdout.flush()
        try:
            canary, index = _read(call, number, index)
        except KeyboardInterrupt:
            ways = f"`registry release wait {number}`, or `registry release abort {number}`"
            print(f"\nThe canary continues: use {ways}", file=sys.stderr)
            raise
    if call.wants_json:
        print_json(canary)
    elif canary["State"] == "promoted":
        screen.say(f"Success! Release {number} is promoted: {canary['Reason']}")
    elif canary["State"] == "aborted":
        screen.say(f"Release {number} is aborted: {canary['Reason']}", screen.RED)
        faulty = [each for each in canary["Instances"] if each["Error"] or each["Failures"]]
        for each in faulty[:_NAMES_MAX]:
            screen.say(f"  {_name(each)}: {screen.excerpt(each['Error'] or each['Problem'])}")
    return ABORTED if canary["State"] == "aborted" else 0


def _name(instance: Any) -> str:
    return f"{instance['Instance']} ({instance['Node']})"


def _names(canary: Any) -> str:
    if len(canary["Instances"]) == canary["Chosen"] <= _NAMES_MAX:
        return ", ".join(dict.fromkeys(map(_name, canary["Instances"])))
    return screen.counted(canary["Chosen"], "instance")


def _read(call: Invocation, number: int, index: int) -> tuple[Any, int]:
    """The canary once it differs from that at `index`. It outlasts an election or a restart."""
    waiting = {"index": index, "wait": f"{_WAIT_S}s"} if index else {}
    failures, failed_s = 0, 0.0
    with fails_as(f"Error reading the canary (`registry release wait {number}` tries again)"):
        while True:
            try:
                path = f"/v1/release/canary/{number}"
                response = call.client.get(path, waiting, timeout=2 * _WAIT_S)
                return response.json(), response.index
            except RegistryError as error:
                failures, failed_s = failures + 1, failed_s or time.monotonic()
                # Without any answer so far, a wrong address is more likely than an outage.
                is_outage = error.is_transient if isinstance(error, ApiError) else bool(index)
                if not is_outage or time.monotonic() > failed_s + _OUTAGE_S:
                    raise
                time.sleep(retry_pause_s(failures, random.Random()))


@command("release wait [options] NUMBER", FORMAT, flags_anywhere=True)
def wait(call: Invocation) -> int:
    """Waits until a canary has ended. The exit status is 0 if it is promoted, and 3 if aborted."""
    return follow(call, release_number(call.only_argument("NUMBER")), waits=True)


@command("release promote [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def promote(call: Invocation) -> None:
    """Gives a running canary to all instances now, whatever its checks say.

    $ registry release promote 42 -m "Looks good"
    """
    _end(call, "promote")


@command("release abort [options] NUMBER", _REASON, FORMAT, flags_anywhere=True)
def abort(call: Invocation) -> None:
    """Ends a running canary. Its instances get the former release again.

    $ registry release abort 42 -m "Too slow"
    """
    _end(call, "abort")


def _end(call: Invocation, action: str) -> None:
    number = release_number(call.only_argument("NUMBER"))
    with fails_as(f"Error! Failed to {action} the release"):
        path = f"/v1/release/{action}/{number}"
        release = call.client.put(path, {"reason": call["m"] or None}).json()
    if call.wants_json:
        print_json(release)
    else:
        print(f"Success! Release {number} is {release['State']}.")
