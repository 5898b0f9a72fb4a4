"""Converts catalog records to the API's JSON format for change sinks of plugins."""

from __future__ import annotations

from typing import Any

import msgspec

from registry.http.shapes.catalog_views import check_view, node_view, service_view
from registry.values.catalog import Check, Node, Service


def show_record(record: Node | Service | Check) -> Any:
    """Return plain data. A service also has the name of its `Node`."""
    if isinstance(record, Node):
        return msgspec.to_builtins(node_view(record))
    if isinstance(record, Service):
        return {"Node": record.node, **msgspec.to_builtins(service_view(record))}
    return msgspec.to_builtins(check_view(record))
