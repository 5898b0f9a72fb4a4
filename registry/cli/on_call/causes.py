"""Reads the causes of failures from the agent, and prints them."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from registry.cli.on_call import screen
from registry.cli.on_call.capacity import STYLES, check_text
from registry.cli.on_call.reading import Reader
from registry.values.causes import Cause, Diagnosis, Hint
from registry.values.quote import first_few

#: The services that are named below a cause, unless all are asked for.
_SERVICES_MAX = 3

_SUBJECTS = {
    "service": "instance {}",
    "override": 'override "{}"',
    "maintenance": "maintenance of {}",
}
_RELEASE_STATES = {"running": " (still rolling out)", "aborted": " (since rolled back)"}


def read_diagnosis(reader: Reader, service: str = "") -> Diagnosis | None:
    """None if the agent cannot tell. With `service`, only the causes that harm it."""
    found = reader.part("causes", "/v1/internal/ui/health/triage", {"service": service or None})
    return msgspec.convert(found, Diagnosis) if found and "Causes" in found else None


def hint_text(hint: Hint) -> str:
    at = screen.clock(hint.time)
    if hint.release:
        return f"after {hint.name} of {hint.app} at {at}{_RELEASE_STATES.get(hint.action, '')}"
    subject = _SUBJECTS.get(hint.kind, hint.kind + " {}").format(hint.name)
    action = {"drained": "set", "undrained": "lifted"}.get(hint.action, hint.action)
    return f"after {subject} was {action} at {at}"


def print_causes(causes: Sequence[Cause], rows_max: int | None = None) -> None:
    screen.say_section("Causes", [_row(each, rows_max) for each in causes], rows_max)


def _row(cause: Cause, rows_max: int | None) -> tuple[str, list[str]]:
    title = cause.name if cause.kind == "release" else f"{cause.kind} {cause.name}"
    facts = [("" if cause.kind == "node" else f"{cause.check.node}: ") + check_text(cause.check)]
    if cause.kind == "zone":
        facts = [f"{cause.node_count} nodes are down"]
    if cause.kind == "service":
        harm = f"{cause.services[0].healthy} of {cause.services[0].instances} healthy"
    else:
        harm = f"affects {screen.counted(len(cause.services), 'service')}"
        names = [f"{it.name} ({it.healthy} of {it.instances} healthy)" for it in cause.services]
        facts.append(first_few(names, _SERVICES_MAX if rows_max else len(names)))
    facts.append(hint_text(cause.hint) if cause.hint else "")
    cells = [title, harm, screen.since(cause.since), "; ".join(filter(None, facts))]
    return STYLES[cause.severity], cells
