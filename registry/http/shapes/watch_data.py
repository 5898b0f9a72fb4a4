"""JSON data for the handlers of watches: the API's objects, respelled by `registry.watch_views`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from registry.http.endpoints.agent_services import agent_service_view, content_hash
from registry.http.endpoints.kv import entry_json
from registry.http.shapes.catalog_views import check_view, instance_view, node_view
from registry.watch_views import encode, view

#: The object of the API for one item, by the type of the watch.
_ITEM_VIEWS: Mapping[str, Callable[[Any], Any]] = {
    "key": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "keyprefix": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "nodes": node_view,
    "service": instance_view,
    "checks": check_view,
}


def render_watch(kind: str, value: Any) -> bytes:
    """Return the JSON for a handler of a watch. `value` comes from the watch's source."""
    if kind in _ITEM_VIEWS:
        value = list(map(_ITEM_VIEWS[kind], value))
    elif kind == "agent_service":
        shown = agent_service_view(value)
        value = msgspec.structs.replace(shown, content_hash=content_hash(shown))
    return encode(view(kind, msgspec.to_builtins(value))).encode()
