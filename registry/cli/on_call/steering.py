"""`drain`, `undrain` and `override`.

A target has one override, which the API replaces as a whole. These commands change a part of it:
they read it, and write it back with check-and-set.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any

from msgspec.structs import astuple

from registry.cli.command import (
    FORMAT,
    CommandError,
    Invocation,
    UsageError,
    command,
    duration_flag,
    fails_as,
)
from registry.cli.on_call import capacity, overrides, screen
from registry.cli.on_call.overrides import PATH, TARGET_FIELDS, effect_text, expiry_text
from registry.cli.on_call.reading import DEGRADED, TIMEOUT_S, Reader, refusal_text
from registry.cli.output import warn
from registry.client import ApiError
from registry.membership.agent_tags import feature_level_of
from registry.values.catalog import fold
from registry.values.goflags import Flag, pair, switch, unsigned
from registry.values.overrides import FORCE_HINT, Target, without_tags

#: How often a command starts again because another write came first.
ATTEMPTS_MAX = 5
#: The leader's clock sets an expiry. A repeated command must not seem to shorten it.
CLOCK_SKEW_S = 60
_ALIVE = 1
#: From this feature level on, A answers follow weights.
_WEIGHTS_LEVEL = 4

_TARGET = (
    Flag("id", "Only the instance of SERVICE with this ID.", default="", once=True),
    Flag("node", "The instances on this node.", default="", metavar="name", once=True),
    Flag("zone", "The instances in this zone.", default="", metavar="name", once=True),
)
_REASON = Flag("reason", "Shown with the override, and on the timeline.", default="")
_TTL = duration_flag("ttl", "End the whole override of the target after this time; 0 for never.")
_FORCE = switch("force", "Do not ask, even if a service loses its last healthy instance.")

#: An override in the format of the API. It is empty if the target has none.
_Record = dict[str, Any]
_Edit = Callable[[_Record], _Record]


@command("drain [options] [SERVICE]", *_TARGET, _REASON, _TTL, _FORCE, flags_anywhere=True)
def drain(call: Invocation) -> int:
    """Takes an instance, a service, a node or a zone out of discovery. Unlike maint, it works
    through any agent and for a node that is down, and it outlives registrations. It asks first if a
    service would lose its last healthy instance.

    The exit status is 3 if the drain is stored, but matches no instance yet.

    $ registry drain web -id=web-1 -reason="Heap dump" -ttl=1h
    $ registry drain -zone=eu-1a
    """
    return _set(call, lambda old: old | {"Drained": True, "DrainLabel": "", "Reason": ""})


@command("undrain [options] [SERVICE]", *_TARGET, _REASON, flags_anywhere=True)
def undrain(call: Invocation) -> int:
    """Ends the drain of exactly this target. Its weight, tags and metadata stay.

    The exit status is 3 if another override still drains one of its instances, or if the target has
    neither an override nor an instance.

    $ registry undrain web -id=web-1
    """
    return _unset(call, lambda old: old | {"Drained": False})


@command(
    "override set [options] [SERVICE]",
    *_TARGET,
    Flag("weight", "The weight, up to 65535. With 0, DNS leaves the instances out.", unsigned),
    Flag("add-tag", "Add this tag. May be repeated.", repeat=True, metavar="tag"),
    Flag("remove-tag", "Remove this tag. May be repeated.", repeat=True, metavar="tag"),
    Flag("meta", "Set this metadata. May be repeated.", pair, repeat=True, metavar="key=value"),
    switch("replace", "Drop the former weight, tags and metadata of the override. A drain stays."),
    _REASON,
    _TTL,
    _FORCE,
    flags_anywhere=True,
)
def set_override(call: Invocation) -> int:
    """Sets the weight, tags or metadata of an instance, a service, a node or a zone, whatever is
    registered. The rest of the target's override stays.

    The exit status is 3 if the override is stored, but matches no instance yet, or if the weight
    of a more specific override wins for one.

    $ registry override set web -id=web-2 -weight=10 -add-tag=canary
    $ registry override set web -meta=registry-prefer-zone=50%
    """
    added, removed = call["add-tag"], call["remove-tag"]
    named = (*added, *removed)

    def edit(old: _Record) -> _Record:
        kept = {} if call["replace"] else old
        return old | {
            "Weight": kept.get("Weight") if call["weight"] is None else call["weight"],
            "AddTags": [*without_tags(kept.get("AddTags", ()), named), *added],
            "RemoveTags": [*without_tags(kept.get("RemoveTags", ()), named), *removed],
            "Meta": kept.get("Meta", {}) | dict(call["meta"]),
        }

    return _set(call, edit)


@command("override remove [options] [SERVICE]", *_TARGET, _REASON, _FORCE, flags_anywhere=True)
def remove_override(call: Invocation) -> int:
    """Removes the override of exactly this target, including its drain. The exit status is that of
    undrain.
    """
    return _unset(call, lambda old: {})


@command("override list [options] [SERVICE]", FORMAT, flags_anywhere=True)
def list_overrides(call: Invocation) -> None:
    """Lists all overrides, or those of one service and of its nodes and zones."""
    service = _service(call)
    with _failing("Error listing the overrides"):
        reader = Reader(call)
        found = reader.get(PATH, {"service": service or None}).json()
        if service:
            found = overrides.concerning(found, capacity.read_instances(reader, service))
    if call.wants_json:
        reader.print_json({"Overrides": found})
    else:
        screen.say_table(list(map(overrides.row, found)))
        reader.warn_of_limits()


def _set(call: Invocation, edit: _Edit) -> int:
    _, outcome = _change(call, lambda old: _with_expiry(call, old, edit))
    if "weight" in call.flags.given and (count := _old_agents(call)):
        agents = screen.counted(count, "agent")
        warn(f"Warning! On {agents} of Consul, DNS A records ignore weights, even 0.")
    if not outcome["Instances"]:
        warn("Warning! No instance matches yet. For a wrong name, use `registry override remove`.")
    elif "weight" in call.flags.given and (count := outcome["Shadowed"]):
        warn(f"Warning! Other overrides set the weight of {count}: see `registry override list`.")
    else:
        return 0
    return DEGRADED


def _old_agents(call: Invocation) -> int:
    """Count those in the asked agent's pool that the token may see."""
    with _failing("The override is set. Error listing the members"):
        members = call.client.get("/v1/agent/members", timeout=TIMEOUT_S).json() or []
    alive = (each for each in members if each["Status"] == _ALIVE)
    return sum(feature_level_of(each["Tags"]) < _WEIGHTS_LEVEL for each in alive)


def _unset(call: Invocation, edit: _Edit) -> int:
    old, outcome = _change(call, edit)
    if count := outcome["Drained"]:
        warn(f"Warning! Other overrides still drain {count} of them: see `registry override list`.")
    elif not (old or outcome["Instances"]):
        warn("Warning! This target has no override and no instance: see `registry override list`.")
    else:
        return 0
    return DEGRADED


def _with_expiry(call: Invocation, old: _Record, edit: _Edit) -> _Record:
    """Edit an override. Asks before two settings share an expiry, or a former one ends early."""
    new = edit(old)
    asked, whole = effect_text(edit({})), effect_text(new)
    if not (whole or old):
        raise UsageError("Nothing to set: give -weight, -add-tag, -remove-tag or -meta")
    if "ttl" in call.flags.given or asked == whole:
        new |= {"ExpiresAt": "", "TTL": call["ttl"]}
    if asked not in ("", whole) and (end := _end_text(new)) and not call["force"]:
        _confirm(f"A target has one override, so all of it would last only {end}: {whole}")
    elif asked and old and _ends_earlier(old, call["ttl"]) and not call["force"]:
        former = overrides.summary(old)
        _confirm(f"This would last only {_end_text(new)}, and replace the override of {former}")
    return new


def _ends_earlier(old: _Record, ttl_ns: int) -> bool:
    end_s = datetime.fromisoformat(at).timestamp() if (at := old.get("ExpiresAt")) else math.inf
    return ttl_ns > 0 and time.time() + ttl_ns / 1e9 + CLOCK_SKEW_S < end_s


def _end_text(new: _Record) -> str:
    return f"for {screen.span(new['TTL'] / 1e9)}" if new.get("TTL") else expiry_text(new)


def _change(call: Invocation, edit: _Edit) -> tuple[_Record, Any]:
    """Edit the target's override and print the result. Returns the former one, and the answer."""
    target = _target(call)
    names = dict(zip(TARGET_FIELDS, astuple(target), strict=True))
    for _ in range(ATTEMPTS_MAX):
        with _failing("Error changing the override"):
            new = edit(old := _read(call, names)) | names
            if call["reason"] or new.get("Drained") != old.get("Drained"):
                new["Reason"] = call["reason"]
            outcome = _write(call, new, old.get("ModifyIndex", 0))
        if outcome["Written"]:
            effect = f"{effect_text(new)} {_end_text(new)}" if effect_text(new) else "no override"
            count = screen.counted(outcome["Instances"], "instance")
            screen.say(f"{target} ({count}): {effect.rstrip()}")
            return old, outcome
    raise CommandError("The override keeps changing, or the token lacks node:read to see it")


def _read(call: Invocation, names: dict[str, str]) -> _Record:
    call.warns_of_filter = False  # a hidden override fails the check-and-set
    found = call.client.get(PATH, {"service": names["Service"] or None}, timeout=TIMEOUT_S).json()
    return next((it for it in found if all(fold(it[key]) == fold(names[key]) for key in names)), {})


def _write(call: Invocation, new: _Record, index: int) -> Any:
    def put(*, force: bool) -> Any:
        asked = {"cas": index, "force": force}
        return call.client.put(PATH, asked, json_body=new, timeout=TIMEOUT_S).json()

    try:
        return put(force=_FORCE in call.command.flags and call["force"])
    except ApiError as error:
        if not error.text.endswith(FORCE_HINT):
            raise
        _confirm(error.text[0].upper() + error.text[1:].removesuffix(FORCE_HINT))
    return put(force=True)


def _confirm(danger: str) -> None:
    """Raise `CommandError` unless a person at a terminal agrees."""
    if not (sys.stdin and sys.stdin.isatty()):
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


def _service(call: Invocation) -> str:
    call.validate_argument_count(1)
    if call.arguments == [""]:
        raise CommandError("The name of the service is empty")
    return call.arguments[0] if call.arguments else ""


def _target(call: Invocation) -> Target:
    for flag in _TARGET:  # an unset variable of a script must not widen the target
        if flag.name in call.flags.given and not call[flag.name]:
            raise CommandError(f"The value of -{flag.name} is empty")
    target = Target(_service(call), call["id"], call["node"], call["zone"])
    if not target.service and (target.service_id or not (target.node or target.zone)):
        raise UsageError("-id needs SERVICE" if call["id"] else "Give SERVICE, -node or -zone")
    return target
