"""Reads and formats drains and maintenance, which take instances out of service.

Weights are formatted here too, because they are listed in the same way.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from registry.cli.command import Invocation
from registry.cli.on_call import capacity, screen
from registry.cli.on_call.reading import Reader
from registry.cli.on_call.timeline import author_text
from registry.errors import RegistryError
from registry.values.catalog import fold
from registry.values.health.capacity import MAINTENANCE
from registry.values.steering import Target, is_drain_id
from registry.values.text.times import time_text

DRAINS_PATH, WEIGHTS_PATH = "/v1/drains", "/v1/weights"
TITLE = "Out of service"

HINT_TIMEOUT_S = 10

#: The fields of `Target`, as the API names them.
TARGET_FIELDS = ("Service", "ServiceID", "Node", "Zone")


def target_of(row: Any) -> Target:
    return Target(*(row[name] for name in TARGET_FIELDS))


def read_drains(reader: Reader, service: str = "") -> list[Any]:
    """Return the drains. With `service`, leave out the drains of other services."""
    found = reader.part("drains", DRAINS_PATH, {"service": service or None})
    return [{"Kind": "drain", **each} for each in found or ()]


def read_all(reader: Reader, histories: capacity.Histories) -> list[Any]:
    """Return the drains, and then the nodes and instances in maintenance in the same format."""
    asked = {"filter": 'CheckID contains "_maintenance"'}
    checks = reader.part("maintenance", "/v1/health/state/critical", asked)
    return [*read_drains(reader), *_in_maintenance(checks or (), histories)]


def _in_maintenance(checks: Iterable[Any], histories: capacity.Histories) -> Iterable[Any]:
    for check in checks:
        state = capacity.check_state(check, histories)
        if state.status == MAINTENANCE and not is_drain_id(state.check_id):
            yield {
                "Kind": "maintenance",
                "Service": check["ServiceName"],
                "ServiceID": check["ServiceID"],
                "Node": check["Node"],
                "Zone": "",
                "Label": "",
                "Reason": check["Notes"],
                "ExpiresAt": "",
                "Author": None,
                "Time": time_text(round(state.since.timestamp() * 1000)) if state.since else "",
            }


def read_for_hint(call: Invocation, path: str, *, stale: bool) -> list[Any] | None:
    """Read a list that only serves to print a hint. Return None if that fails or is slow."""
    call.warns_of_filter = False
    with suppress(RegistryError):
        return list(call.client.get(path, {"stale": stale}, timeout=HINT_TIMEOUT_S).json())
    return None


def concerning(rows: Sequence[Any], entries: Sequence[Any]) -> list[Any]:
    """Filter drains or weights: drop those for nodes and zones with no instance in `entries`."""
    nodes = {fold(each["Node"]["Node"]) for each in entries}
    zones = {_zone(each["Service"], each["Node"]) for each in entries} - {""}
    return [
        each
        for each in rows
        if each["Service"] or fold(each["Node"]) in nodes or fold(each["Zone"]) in zones
    ]


def _zone(*rows: Any) -> str:
    """Return the zone of a service or else its node, like `values.health.traffic.locality_of`."""
    places = ("Locality", "Zone"), ("Meta", "zone")
    stated = ((row.get(field) or {}).get(key) for field, key in places for row in rows)
    return fold(next(filter(None, stated), ""))


def row(found: Any) -> tuple[str, list[str]]:
    """Return the style and table cells for a drain, a maintenance mode or a weight."""
    author, reason = author_text(found["Author"] or {}), screen.excerpt(found["Reason"])
    expiry = found.get("ExpiresAt")
    about = [
        _effect_text(found),
        expiry and f"until {screen.clock(datetime.fromisoformat(expiry))}",
        author and f"by {author}",
        reason and f'reason "{reason}"',
    ]
    since = screen.since(datetime.fromisoformat(found["Time"]) if found["Time"] else None)
    return screen.CYAN, [str(target_of(found)), since, ", ".join(filter(None, about))]


def _effect_text(found: Any) -> str:
    if "Weight" in found:
        return f"weight {found['Weight']}"
    if found.get("Kind") == "maintenance":
        return "in maintenance"
    return f"drained as {screen.excerpt(label)}" if (label := found.get("Label")) else "drained"


def summary(drain: Any) -> str:
    target, _, about = row(drain)[1]
    return screen.plain(f"{target}: {about}")


def remedy(obstacle: Any, datacenter: str = "") -> str:
    """Say what keeps an instance out of service, and name the command that ends it."""
    target, reason = target_of(obstacle), screen.excerpt(obstacle["Reason"])
    state = f"{target} is {_effect_text(obstacle)}" + (f' ("{reason}")' if reason else "")
    if obstacle["Kind"] == "maintenance":
        words = ["maint", "-disable", *_flags(service=target.service_id)]
        return f"{state}. To end that, run on {target.node}: registry {shlex.join(words)}"
    flags = _flags(id=target.service_id, node=target.node, zone=target.zone, datacenter=datacenter)
    words = ["undrain", *filter(None, [target.service]), *flags]
    return f"{state}. To end that, run: registry {shlex.join(words)}"


def _flags(**values: str) -> list[str]:
    return [f"-{name}={value}" for name, value in values.items() if value]
