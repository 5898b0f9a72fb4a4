"""Reads overrides, and formats them for a person."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from registry.cli.command import Invocation
from registry.cli.on_call import screen
from registry.cli.on_call.reading import Reader
from registry.cli.on_call.timeline import author_text
from registry.errors import RegistryError
from registry.values.catalog import fold
from registry.values.overrides import Target

PATH, TITLE = "/v1/overrides", "Overrides"

HINT_TIMEOUT_S = 10

#: The fields of `Target`, as the API names them.
TARGET_FIELDS = ("Service", "ServiceID", "Node", "Zone")


def read_overrides(reader: Reader, service: str = "") -> list[Any]:
    """Return all, or all but those of other services. Drains come first."""
    found = None if reader.failure else reader.part("overrides", PATH, {"service": service or None})
    return sorted(found or (), key=lambda each: not each["Drained"])


def read_for_hint(call: Invocation, path: str, *, stale: bool) -> list[Any] | None:
    """Return a list, or None. A hint must neither fail another command nor hold it up for long."""
    call.warns_of_filter = False
    with suppress(RegistryError):
        return list(call.client.get(path, {"stale": stale}, timeout=HINT_TIMEOUT_S).json())
    return None


def concerning(overrides: Sequence[Any], entries: Sequence[Any]) -> list[Any]:
    """Leave out the overrides of nodes and zones that have none of these instances."""
    nodes = {fold(each["Node"]["Node"]) for each in entries}
    zones = {_zone(each["Service"], each["Node"]) for each in entries} - {""}
    return [
        each
        for each in overrides
        if each["Service"] or fold(each["Node"]) in nodes or fold(each["Zone"]) in zones
    ]


def _zone(*rows: Any) -> str:
    """As in `registry.values.traffic.locality_of`."""
    places = ("Locality", "Zone"), ("Meta", "zone")
    stated = ((row.get(field) or {}).get(key) for field, key in places for row in rows)
    return fold(next(filter(None, stated), ""))


def effect_text(override: Any) -> str:
    """Return what an override sets, such as "drained, weight 5, +canary"; "" for nothing."""
    drain = f"drained as {label}" if (label := override.get("DrainLabel")) else "drained"
    parts = [
        drain if override.get("Drained") else "",
        "" if override.get("Weight") is None else f"weight {override['Weight']}",
        *(f"+{tag}" for tag in sorted(override.get("AddTags", ()))),
        *(f"-{tag}" for tag in sorted(override.get("RemoveTags", ()))),
        *(f"{key}={value}" for key, value in sorted(override.get("Meta", {}).items())),
    ]
    return ", ".join(filter(None, parts))


def expiry_text(override: Any) -> str:
    at = override.get("ExpiresAt")
    return f"until {screen.clock(datetime.fromisoformat(at))}" if at else ""


def row(override: Any) -> tuple[str, list[str]]:
    author, reason = author_text(override["Author"] or {}), screen.excerpt(override["Reason"])
    about = [
        screen.excerpt(effect_text(override)),
        expiry_text(override),
        author and f"by {author}",
        reason and f'reason "{reason}"',
    ]
    target = Target(*(override[name] for name in TARGET_FIELDS))
    since = screen.since(datetime.fromisoformat(override["Time"]))
    return screen.CYAN, [str(target), since, ", ".join(filter(None, about))]


def summary(override: Any) -> str:
    target, _, about = row(override)[1]
    return screen.plain(f"{target}: {about}")
