"""`drain`, `undrain` and `weight`."""

import math
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any
from urllib.parse import unquote

from msgspec.structs import astuple

from registry.api_objects.steering import (
    DrainObject,
    DrainOutcomeObject,
    TargetWeightObject,
    UndrainOutcomeObject,
    WeightOutcomeObject,
)
from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
    without_unset,
)
from registry.cli.on_call import capacity, out_of_service, screen
from registry.cli.on_call.out_of_service import DRAINS_PATH, TARGET_FIELDS, WEIGHTS_PATH
from registry.cli.on_call.reader import DEGRADED, TIMEOUT_S, Reader, refusal_text
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.client import ApiError
from registry.values.catalog import fold
from registry.values.steering import ENDANGERED_HEADER, Target
from registry.values.text.goflags import Flag, switch, unsigned

#: The tolerance for deciding whether a new drain ends earlier than the existing one. The existing
#: expiry comes from the leader's clock, which may differ from ours.
CLOCK_SKEW_S = 60

_TARGET = (
    Flag("id", "Only the instance of SERVICE with this ID.", default=""),
    Flag("node", "The instances on this node.", default="", metavar="name"),
    Flag("zone", "The instances in this zone.", default="", metavar="name"),
)
_REASON = Flag("reason", "Shown in lists, and on the timeline.", default="", lenient=True)
_DRAIN_FLAGS = (
    *_TARGET,
    _REASON,
    duration_flag("ttl", "End the drain after this time; 0 for never."),
    switch("force", "Do not ask, even if a service loses its last healthy instance."),
)
_WEIGHT_FLAGS = (
    *_TARGET,
    _REASON,
    Flag("set", "The weight, from 1 to 65535.", unsigned, metavar="weight"),
    switch("reset", "Remove the weight of exactly this target."),
)


@command("drain [options] [SERVICE]", *_DRAIN_FLAGS, FORMAT, flags_anywhere=True, shown_by="drain")
def drain(call: Invocation) -> int:
    """Takes an instance, a service, a node or a zone out of discovery. Unlike maint, it works
    through any agent and for a node that is down, and it outlives registrations. It asks first if a
    service would lose its last healthy instance.

    Without arguments, it lists all that is out of service in the datacenter: drains and
    maintenance. The exit status is 3 if a drain is stored, but matches no instance yet.

    $ registry drain web -id=web-1 -reason="Heap dump" -ttl=1h
    $ registry drain -zone=eu-1a
    $ registry drain
    """
    if _asks_for_list(call, _DRAIN_FLAGS):
        with _failing("Error listing what is out of service"):
            reader = Reader(call)
            found = out_of_service.read_all(reader, capacity.read_histories(reader))
        return _print_list(call, reader, found, {"OutOfService": found})
    target = _target(call)
    with _failing("Error draining"):
        if call["ttl"] > 0 and not call["force"]:
            _confirm_earlier_end(call, target)
        count = _put_drain(call, target).instances
    lasting = f" for {screen.span(call['ttl'] / 1e9)}" if call["ttl"] else ""
    _say_result(target, count, f"drained{lasting}")
    if count:
        return 0
    return _degraded("No instance matches yet. If the name is wrong, use `registry undrain`.")


def _confirm_earlier_end(call: Invocation, target: Target) -> None:
    """Ask before a short drain replaces a longer one, which somebody else may rely on."""
    call.warns_of_filter = False
    found = call.client.get(DRAINS_PATH, {"service": target.service or None}, timeout=TIMEOUT_S)
    for old in decode(found.json(), list[DrainObject]):
        if fold(str(out_of_service.target_of(old))) != fold(str(target)):
            continue
        end_s = datetime.fromisoformat(at).timestamp() if (at := old.expires_at) else math.inf
        if time.time() + call["ttl"] / 1e9 + CLOCK_SKEW_S < end_s:
            _confirm(f"This would shorten the drain of {out_of_service.summary(old)}")


def _put_drain(call: Invocation, target: Target) -> DrainOutcomeObject:
    def put(*, force: bool) -> DrainOutcomeObject:
        body = _body(call, target, TTL=call["ttl"])
        asked = {"force": force}
        answer = call.client.put(DRAINS_PATH, asked, json_body=body, timeout=TIMEOUT_S)
        return decode(answer.json(), DrainOutcomeObject)

    try:
        return put(force=call["force"])
    except ApiError as error:
        if (names := error.headers.get(ENDANGERED_HEADER.lower())) is None:
            raise
        _confirm(f"This would leave no healthy instance of: {unquote(names)}")
    return put(force=True)


@command("undrain [options] [SERVICE]", *_TARGET, _REASON, flags_anywhere=True, shown_by="drain")
def undrain(call: Invocation) -> int:
    """Ends the drain of exactly this target.

    If maintenance or another drain keeps one of its instances out of service, it names the command
    that ends that, and the exit status is 3. The status is also 3 if the target has neither a drain
    nor an instance.

    $ registry undrain web -id=web-1
    """
    target = _target(call)
    with _failing("Error ending the drain"):
        outcome = decode(_delete(call, DRAINS_PATH, target), UndrainOutcomeObject)
    count = outcome.instances
    was_drained = outcome.was_drained
    if outcome.still_out:
        _warn_of_obstacles(call, target, outcome)
        return DEGRADED
    if not (was_drained or count):
        return _degraded("This target has no drain and no instance: see `registry drain`.")
    _say_result(target, count, "undrained" if was_drained else "was not drained")
    return 0


def _warn_of_obstacles(call: Invocation, target: Target, outcome: UndrainOutcomeObject) -> None:
    done = f"The drain of {target} has ended" if outcome.was_drained else f"{target} has no drain"
    share = f"{outcome.still_out} of {screen.counted(outcome.instances, 'instance')}"
    warn(screen.plain(f"Warning! {done}. Still out of service: {share}."))
    for each in outcome.obstacles:
        warn("  " + screen.plain(out_of_service.remedy(each, call.client.settings.datacenter)))
    if not outcome.obstacles:
        warn("  This token may not read why. With node:read, `registry drain` shows it.")


@command(
    "weight [options] [SERVICE]", *_WEIGHT_FLAGS, FORMAT, flags_anywhere=True, shown_by="weight"
)
def weight(call: Invocation) -> int:
    """Sets the weight of an instance, a service, a node or a zone, whatever is registered. Without
    arguments, it lists the weights that are set.

    The exit status is 3 if no instance matches, or if one gets another weight from another target.

    $ registry weight web -id=web-2 -set=10
    $ registry weight web -id=web-2 -reset
    """
    if _asks_for_list(call, _WEIGHT_FLAGS):
        with _failing("Error listing the weights"):
            reader = Reader(call)
            found = reader.get(WEIGHTS_PATH).json()
            weights = decode(found, list[TargetWeightObject])
        return _print_list(call, reader, weights, {"Weights": found})
    target = _target(call)
    if call["reset"] == (call["set"] is not None):
        raise UsageError("Give either -set or -reset")
    with _failing("Error changing the weight"):
        if call["reset"]:
            outcome = decode(_delete(call, WEIGHTS_PATH, target), WeightOutcomeObject)
            effect = "weight reset" if outcome.had_weight else "had no weight"
        else:
            body = _body(call, target, Weight=call["set"])
            answer = call.client.put(WEIGHTS_PATH, json_body=body, timeout=TIMEOUT_S)
            outcome = decode(answer.json(), WeightOutcomeObject)
            effect = f"weight {call['set']}"
    count = outcome.instances
    _say_result(target, count, effect)
    if outcome.shadowed:
        shadowed = screen.counted(outcome.shadowed, "instance")
        return _degraded(f"Other targets set the weight of {shadowed}: see `registry weight`.")
    if count or (call["reset"] and outcome.had_weight):
        return 0
    return _degraded("No instance matches: see `registry weight`.")


def _asks_for_list(call: Invocation, flags: tuple[Flag, ...]) -> bool:
    """Whether the command was called without a target and without `flags`, and so should list.

    With any of `flags`, a missing target is an error, because a script's variable may be unset.
    """
    is_change = call.arguments or any(each.name in call.flags.given for each in flags)
    if is_change and call.wants_json:
        raise UsageError("-format=json is for the list, without a target")
    return not is_change


def _print_list(
    call: Invocation,
    reader: Reader,
    found: Sequence[DrainObject | TargetWeightObject],
    as_json: Mapping[str, object],
) -> int:
    if call.wants_json:
        reader.print_json(as_json)
    else:
        screen.say_table(list(map(out_of_service.row, found)))
        reader.warn_of_limits()
    return reader.exit_status(0)


def _body(call: Invocation, target: Target, **more: int) -> dict[str, Any]:
    names = dict(zip(TARGET_FIELDS, astuple(target), strict=True))
    return without_unset({**names, "Reason": call["reason"], **more})


def _delete(call: Invocation, path: str, target: Target) -> object:
    names = "service", "service-id", "node", "zone", "reason"
    values = *astuple(target), call["reason"]
    asked = {name: value for name, value in zip(names, values, strict=True) if value}
    return call.client.delete(path, asked, timeout=TIMEOUT_S).json()


def _say_result(target: Target, instances: int, effect: str) -> None:
    screen.say(f"{target} ({screen.counted(instances, 'instance')}): {effect}")


def _degraded(text: str) -> int:
    warn(f"Warning! {text}")
    return DEGRADED


def _confirm(danger: str) -> None:
    """Raise `CommandError` unless a person at a terminal agrees."""
    if not sys.stdin.isatty():
        raise CommandError(f"{screen.plain(danger)}. Nothing was changed; -force does it anyway")
    print(f"{screen.plain(danger)}. Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandError("Nothing was changed")


@contextmanager
def _failing(failure: str) -> Iterator[None]:
    with fails_as(failure):
        try:
            yield
        except ApiError as error:
            if error.status not in (400, 404, 409):
                raise
            reason = refusal_text(error) if error.status == 404 else error.text
            raise CommandError(f"{failure}: {screen.plain(reason)}") from error


def _target(call: Invocation) -> Target:
    call.validate_argument_count(1)
    if call.arguments == [""]:
        raise CommandError("The name of the service is empty")
    service = call.arguments[0] if call.arguments else ""
    target = Target(service, call["id"], call["node"], call["zone"])
    if not target.service and (target.service_id or not (target.node or target.zone)):
        raise UsageError("-id needs SERVICE" if call["id"] else "Give SERVICE, -node or -zone")
    return target
