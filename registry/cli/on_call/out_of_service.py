"""Reads and formats drains and maintenance, which take instances out of service.

Weights are formatted here too, because they are listed in the same way.
"""

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from registry.api_objects.steering import (
    DrainObject,
    ObstacleObject,
    TargetObject,
    TargetWeightObject,
)
from registry.cli.command import Invocation
from registry.cli.on_call import capacity, screen
from registry.cli.on_call.reader import Reader
from registry.cli.on_call.timeline import author_text
from registry.cli.responses import decode
from registry.errors import RegistryError
from registry.values.catalog import fold
from registry.values.health.capacity import MAINTENANCE
from registry.values.steering import Target, is_drain_id
from registry.values.text.times import time_text

DRAINS_PATH = "/v1/drains"
WEIGHTS_PATH = "/v1/weights"
TITLE = "Out of service"

HINT_TIMEOUT_S = 10

#: The fields of `Target`, as the API names them.
TARGET_FIELDS = ("Service", "ServiceID", "Node", "Zone")


class ListedDrain(DrainObject, frozen=True, tag_field="Kind", tag="drain"):
    """A drain in a report, where `Kind` tells it from maintenance."""


class Maintenance(DrainObject, frozen=True, tag_field="Kind", tag="maintenance"):
    """A node or an instance in maintenance, in the format of a drain."""


def target_of(row: TargetObject) -> Target:
    return Target(row.service, row.service_id, row.node, row.zone)


def read_drains(reader: Reader, service: str = "") -> list[ListedDrain]:
    """Return the drains. With `service`, leave out the drains of other services."""
    found = reader.part("drains", DRAINS_PATH, {"service": service or None})
    return decode(found or [], list[ListedDrain])


def read_all(reader: Reader, histories: capacity.Histories) -> list[DrainObject]:
    """Return the drains, and then the nodes and instances in maintenance in the same format."""
    asked = {"filter": 'CheckID contains "_maintenance"'}
    checks = reader.part("maintenance", "/v1/health/state/critical", asked)
    return [*read_drains(reader), *_in_maintenance(checks or (), histories)]


def _in_maintenance(checks: Iterable[Any], histories: capacity.Histories) -> Iterable[Maintenance]:
    for check in checks:
        state = capacity.check_state(check, histories)
        if state.status == MAINTENANCE and not is_drain_id(state.check_id):
            yield Maintenance(
                service=check["ServiceName"],
                service_id=check["ServiceID"],
                node=state.node,
                zone="",
                label="",
                reason=state.output,
                expires_at="",
                author=None,
                time=time_text(round(state.since.timestamp() * 1000)) if state.since else "",
            )


def read_for_hint[T](call: Invocation, path: str, kind: type[T], *, stale: bool) -> T | None:
    """Read a response that only serves to print a hint. Return None if that fails or is slow."""
    call.warns_of_filter = False
    with suppress(RegistryError):
        return decode(call.client.get(path, {"stale": stale}, timeout=HINT_TIMEOUT_S).json(), kind)
    return None


def concerning[Targeted: TargetObject](
    rows: Sequence[Targeted], entries: Sequence[Any]
) -> list[Targeted]:
    """Filter drains or weights: drop those for nodes and zones with no instance in `entries`."""
    if all(each.service for each in rows):  # then a large service's entries need no look
        return list(rows)
    nodes = {fold(each["Node"]["Node"]) for each in entries}
    zones = {_zone(each["Service"], each["Node"]) for each in entries} - {""}
    return [
        each
        for each in rows
        if each.service or fold(each.node) in nodes or fold(each.zone) in zones
    ]


def _zone(*rows: Any) -> str:
    """Return the zone of a service or else its node, like `values.health.traffic.locality_of`."""
    places = ("Locality", "Zone"), ("Meta", "zone")
    stated = ((row.get(field) or {}).get(key) for field, key in places for row in rows)
    return fold(next(filter(None, stated), ""))


def row(found: DrainObject | TargetWeightObject) -> tuple[str, list[str]]:
    """Return the style and table cells for a drain, a maintenance mode or a weight."""
    author = author_text(found.author)
    reason = screen.excerpt(found.reason)
    expiry = found.expires_at if isinstance(found, DrainObject) else ""
    about = [
        _effect_text(found),
        expiry and f"until {screen.clock(datetime.fromisoformat(expiry))}",
        author and f"by {author}",
        reason and f'reason "{reason}"',
    ]
    since = screen.since(datetime.fromisoformat(found.time) if found.time else None)
    return screen.CYAN, [str(target_of(found)), since, ", ".join(filter(None, about))]


def _effect_text(found: DrainObject | TargetWeightObject) -> str:
    if isinstance(found, TargetWeightObject):
        return f"weight {found.weight}"
    if isinstance(found, Maintenance):
        return "in maintenance"
    return f"drained as {screen.excerpt(found.label)}" if found.label else "drained"


def summary(drain: DrainObject) -> str:
    target, _, about = row(drain)[1]
    return screen.plain(f"{target}: {about}")


def remedy(obstacle: ObstacleObject, datacenter: str = "") -> str:
    """Say what keeps an instance out of service, and name the command that ends it."""
    target = target_of(obstacle)
    reason = screen.excerpt(obstacle.reason)
    effect = "in maintenance" if obstacle.kind == "maintenance" else "drained"
    state = f"{target} is {effect}" + (f' ("{reason}")' if reason else "")
    if obstacle.kind == "maintenance":
        words = ["maint", "-disable", *_flags(service=target.service_id)]
        return f"{state}. To end that, run on {target.node}: registry {shlex.join(words)}"
    flags = _flags(id=target.service_id, node=target.node, zone=target.zone, datacenter=datacenter)
    words = ["undrain", *filter(None, [target.service]), *flags]
    return f"{state}. To end that, run: registry {shlex.join(words)}"


def _flags(**values: str) -> list[str]:
    return [f"-{name}={value}" for name, value in values.items() if value]
