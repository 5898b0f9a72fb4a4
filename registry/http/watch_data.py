"""Builds the JSON that the handler of a watch receives.

It starts from the HTTP API's objects, which `registry.values.watch_types` then adapts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from registry.errors import Rejected
from registry.http.endpoints.agent_services import agent_service_object, content_hash
from registry.http.endpoints.catalog import tags_by_name
from registry.http.endpoints.kv import entry_json
from registry.http.reads import apply_filter
from registry.http.schemas.catalog_objects import (
    CheckObject,
    InstanceObject,
    NodeObject,
    ServiceNodeObject,
    check_object,
    instance_object,
    node_object,
)
from registry.runtime.background import in_background
from registry.server.reading.filters import InvalidFilter, compile_expression, compile_soon
from registry.values.definitions import WatchDefinition
from registry.values.text.quote import quote
from registry.values.watch_types import encode, for_handler

#: Watch type -> the function that converts one item of the result to its API object.
_ITEM_OBJECTS: Mapping[str, Callable[[Any], Any]] = {
    "key": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "keyprefix": lambda pair: msgspec.json.decode(entry_json(*pair)),
    "nodes": node_object,
    "service": instance_object,
    "checks": check_object,
}


#: Watch type -> the API object whose fields the watch's filter can refer to.
_FILTERED: Mapping[str, type] = {
    "services": ServiceNodeObject,
    "nodes": NodeObject,
    "service": InstanceObject,
    "checks": CheckObject,
}


async def render_watch(watch: WatchDefinition, value: Any) -> bytes:
    """Encode `value`, the current result of a watch, as JSON for the watch's handler.

    Raises `Rejected` if the watch's filter is invalid.
    """
    kind = watch.type
    if watch.filter:
        value = await _filtered(watch, value)
    elif kind in _ITEM_OBJECTS:
        value = list(map(_ITEM_OBJECTS[kind], value))
    elif kind == "agent_service":
        rendered = agent_service_object(*value)
        value = msgspec.structs.replace(rendered, content_hash=content_hash(rendered))
    return encode(for_handler(kind, msgspec.to_builtins(value))).encode()


def filter_error(watch: WatchDefinition) -> str | None:
    """Return why the watch's filter is invalid, or None. The watch must have a filter."""
    try:
        compile_expression(watch.filter, _FILTERED[watch.type])
    except InvalidFilter as error:
        return _invalid(watch, error)
    return None


def _invalid(watch: WatchDefinition, error: InvalidFilter) -> str:
    return f"invalid filter {quote(watch.filter)}: {error}"


async def _filtered(watch: WatchDefinition, items: Iterable[Any]) -> Any:
    """Return the API's objects for the items that match the watch's filter."""
    try:
        fits = await compile_soon(watch.filter, _FILTERED[watch.type])
    except InvalidFilter as error:
        raise Rejected(_invalid(watch, error)) from None
    if watch.type == "services":
        return await tags_by_name(items, fits)
    show = _ITEM_OBJECTS[watch.type]
    return await in_background(
        lambda throttle: apply_filter(fits, map(show, throttle.through(items)))
    )
