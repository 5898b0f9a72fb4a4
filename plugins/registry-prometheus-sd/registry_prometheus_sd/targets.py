"""Convert service instances to Prometheus targets.

The labels have the names and values of Prometheus's own `consul_sd_configs`, so that existing
relabelling rules continue to work.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from registry.values.catalog import Check, InstanceHealth

_NO_LABEL = re.compile(r"[^a-zA-Z0-9_]")

#: Ids of the checks that put a node or a service into maintenance.
_MAINTENANCE = ("_node_maintenance", "_service_maintenance:")


def target_group(instance: InstanceHealth, separator: str) -> dict[str, Any]:
    """Return a target group with one instance."""
    node, service = instance.node, instance.service
    host = service.address or node.address
    labels = {
        "address": node.address,
        "dc": node.datacenter,
        "health": health(instance.checks),
        "namespace": "",
        "node": node.node,
        "partition": "",
        "service": service.name,
        "service_address": service.address,
        "service_id": service.id,
        "service_port": str(service.port),
        "tags": _tags(service.tags or (), separator),
        **_named("metadata", node.meta),
        **_named("service_metadata", service.meta),
        **_named("tagged_address", node.tagged_addresses),
    }
    return {
        "targets": [f"[{host}]:{service.port}" if ":" in host else f"{host}:{service.port}"],
        "labels": {f"__meta_consul_{name}": value for name, value in labels.items()},
    }


def health(checks: Iterable[Check]) -> str:
    """Return the worst status of the checks; "maintenance" is worse than all others."""
    states = set()
    for check in checks:
        if check.check_id == _MAINTENANCE[0] or check.check_id.startswith(_MAINTENANCE[1]):
            return "maintenance"
        states.add(check.status)
    return next((state for state in ("critical", "warning") if state in states), "passing")


def _tags(tags: Iterable[str], separator: str) -> str:
    """Join the tags, with a separator at both ends: rules can then match each tag between two."""
    return separator + "".join(tag + separator for tag in tags) if tags else ""


def _named(prefix: str, values: Mapping[str, str] | None) -> dict[str, str]:
    """`a.b` and `a_b` give the same label. The latter wins, because it is sorted last."""
    pairs = sorted((values or {}).items())
    return {f"{prefix}_{_NO_LABEL.sub('_', name)}": text for name, text in pairs}
