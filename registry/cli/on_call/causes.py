"""Reads the causes of failures from the agent, and prints them."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from registry.cli.on_call import screen
from registry.cli.on_call.capacity import STYLES, check_text
from registry.cli.on_call.reading import Reader
from registry.values.capacity import MAINTENANCE
from registry.values.causes import UNDONE, Cause, Diagnosis, Harm, Hint
from registry.values.leases import lease_check_id
from registry.values.quote import first_few

#: The nodes that a row names, and its services unless all are asked for.
_NAMES_MAX = 3

_SUBJECTS = {
    "service": "instance {}",
    "weight": "the weight of {}",
    "rollback": "release {}",
    "maintenance": "maintenance of {}",
}
_ACTIONS = {"aborted": "rolled back"}
_RELEASE_STATES = {
    "running": " (still rolling out)",
    "aborted": " (now rolled back)",
    UNDONE: " (now rolled back)",
}


def read_diagnosis(reader: Reader, service: str = "") -> Diagnosis | None:
    """None if the agent cannot tell. With `service`, only the causes that harm it."""
    found = reader.part("causes", "/v1/internal/ui/health/triage", {"service": service or None})
    return msgspec.convert(found, Diagnosis) if found and "Causes" in found else None


def hint_text(hint: Hint) -> str:
    at = screen.clock(hint.time)
    if hint.release:
        return f"after {hint.name} of {hint.app} at {at}{_RELEASE_STATES.get(hint.action, '')}"
    subject = _SUBJECTS.get(hint.kind, hint.kind + " {}").format(hint.name)
    if hint.action in ("drained", "undrained"):
        subject = hint.name
    return f"after {subject} was {_ACTIONS.get(hint.action, hint.action)} at {at}"


def print_causes(
    causes: Sequence[Cause], rows_max: int | None = None, *, names_all: bool = False
) -> None:
    screen.say_section("Causes", [_row(each, names_all=names_all) for each in causes], rows_max)


def _row(cause: Cause, *, names_all: bool) -> tuple[str, list[str]]:
    title = cause.name if cause.kind == "release" else f"{cause.kind} {cause.name}"
    facts = [("" if cause.kind == "node" else f"{_place(cause)}: ") + check_text(cause.check)]
    if cause.kind == "service":
        harm = f"{cause.services[0].healthy} of {cause.services[0].instances} healthy"
        if (planned := cause.services[0].maintenance) and cause.check.status != MAINTENANCE:
            facts.append(f"{planned} in maintenance")
    else:
        harm = f"affects {screen.counted(len(cause.services), 'service')}"
        names = list(map(_harm_text, cause.services))
        facts.append(first_few(names, len(names) if names_all else _NAMES_MAX))
    facts.append(hint_text(cause.hint) if cause.hint else "")
    cells = [title, harm, screen.since(cause.since), "; ".join(filter(None, facts))]
    return STYLES[cause.severity], cells


def _place(cause: Cause) -> str:
    if cause.kind == "zone":
        names = ", ".join(cause.nodes[:_NAMES_MAX]) + ", …" * (cause.node_count > _NAMES_MAX)
        return f"{screen.counted(cause.node_count, 'node')} ({names})"
    if cause.check.check_id == lease_check_id(cause.instance):  # its node is no machine
        return cause.instance
    is_named = cause.instance not in ("", cause.name)
    return f"{cause.instance} on {cause.check.node}" if is_named else cause.check.node


def _harm_text(harm: Harm) -> str:
    return f"{harm.name} ({harm.healthy} of {harm.instances} healthy)" if harm.lost else harm.name
