"""Builds the JSON that the handler of a watch receives.

It starts from the HTTP API's objects, which `registry.values.watch_types` then adapts.
"""

import json
from base64 import b64decode
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from registry.agent.api.keys import public_entry
from registry.agent.local.anti_entropy import catalog_service
from registry.enums import WatchKind
from registry.hooks import UserEvent, WatchData
from registry.http.endpoints.agent_services import agent_service_object, content_hash
from registry.http.endpoints.catalog import tags_by_name
from registry.http.endpoints.kv import entry_json
from registry.http.reads import matches
from registry.http.schemas.catalog_objects import (
    check_object,
    instance_object,
    node_object,
)
from registry.http.watch_filters import compiled_filter
from registry.plugin_api import Configuration
from registry.runtime.background import Throttle, in_background
from registry.values.definitions import WatchDefinition
from registry.values.watch_types import by_service, encode, for_handler, reencode

#: Watch type -> the function that converts one item of the result to its API object.
_ITEM_OBJECTS: Mapping[str, Callable[[Any], Any]] = {
    "key": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "keyprefix": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "nodes": node_object,
    "service": instance_object,
    "instances": instance_object,
    "checks": check_object,
}

#: Longer lists are encoded in the background.
_LOOP_ITEMS_MAX = 100


async def render_watch(watch: WatchDefinition, value: Any) -> bytes:
    """Encode `value`, the current result of a watch, as JSON for the watch's handler.

    A plugin's handler gets a `WatchData`. Raises `Rejected` if the watch's filter is invalid.
    """
    kind = watch.type
    if kind == "appconfig":
        return await in_background(lambda _: _configuration_data(value))
    shown = None
    if watch.filter:
        value, shown = await _filtered(watch, value)
    if kind in _ITEM_OBJECTS and len(value) > _LOOP_ITEMS_MAX:
        return await in_background(lambda _: _encoded(watch, value, shown))
    return _encoded(watch, value, shown)


def _encoded(watch: WatchDefinition, value: Any, shown: Any) -> bytes:
    """`shown` is the API's form of `value`, or None if that is still to be made."""
    kind = watch.type
    if kind == "agent_service":
        rendered = agent_service_object(*value)
        shown = msgspec.structs.replace(rendered, content_hash=content_hash(rendered))
    elif shown is None:
        shown = list(map(_ITEM_OBJECTS[kind], value)) if kind in _ITEM_OBJECTS else value
    encoded = encode(for_handler(kind, msgspec.to_builtins(shown))).encode()
    return _with_types(encoded, kind, value) if watch.plugin_handler else encoded


def _configuration_data(configuration: Configuration) -> WatchData:
    values = json.loads(configuration.body)
    data = WatchData(reencode(configuration.body).encode())
    data.values = values
    data.configuration = configuration
    return data


def _with_types(encoded: bytes, kind: WatchKind, value: Any) -> WatchData:
    data = WatchData(encoded)
    match kind:
        case "key" | "keyprefix":
            pairs = ((key.decode(errors="surrogateescape"), entry) for key, entry in value)
            data.entries = [public_entry(*pair) for pair in pairs]
        case "services":
            data.services = dict(value)
        case "nodes":
            data.nodes = list(value)
        case "service":
            data.instances = list(value)
        case "instances":
            data.instances_by_service = by_service(value, lambda row: row.service.name)
        case "checks":
            data.checks = list(value)
        case "event":
            data.events = [
                UserEvent(
                    id=each["ID"], name=each["Name"], payload=b64decode(each["Payload"] or "")
                )
                for each in value
            ]
        case "agent_service":
            data.service = catalog_service(value[0])
    return data


async def _filtered(watch: WatchDefinition, items: Any) -> tuple[Any, Any]:
    """Return the items that match the watch's filter, and their objects in the API."""
    fits = await compiled_filter(watch)
    if watch.type == "services":
        tags = await tags_by_name(items, fits)
        return tags, tags
    show = _ITEM_OBJECTS[watch.type]

    def select(throttle: Throttle) -> tuple[Any, Any]:
        pairs = ((item, show(item)) for item in throttle.through(items))
        kept = [(item, shown) for item, shown in pairs if matches(fits, shown)]
        return [item for item, _ in kept], [shown for _, shown in kept]

    return await in_background(select)
