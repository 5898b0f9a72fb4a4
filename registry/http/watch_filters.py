"""Compiles the filter of a watch. `registry validate` uses this, so it imports no endpoints."""

from collections.abc import Mapping

from registry.errors import Rejected
from registry.http.schemas.catalog_objects import (
    CheckObject,
    InstanceObject,
    NodeObject,
    ServiceNodeObject,
)
from registry.server.reads.filters import (
    CompiledFilter,
    InvalidFilter,
    compile_expression,
    compile_soon,
)
from registry.values.definitions import WatchDefinition
from registry.values.text.quote import quote

#: Watch type -> the API object whose fields the watch's filter can refer to.
_FILTERED: Mapping[str, type] = {
    "services": ServiceNodeObject,
    "nodes": NodeObject,
    "service": InstanceObject,
    "instances": InstanceObject,
    "checks": CheckObject,
}


async def compiled_filter(watch: WatchDefinition) -> CompiledFilter:
    """Return the filter of a watch that has one. Raises `Rejected` if it is invalid."""
    try:
        return await compile_soon(watch.filter, _FILTERED[watch.type])
    except InvalidFilter as error:
        raise Rejected(_invalid(watch, error)) from None


def filter_error(watch: WatchDefinition) -> str | None:
    """Return why the watch's filter is invalid, or None. The watch must have a filter."""
    try:
        compile_expression(watch.filter, _FILTERED[watch.type])
    except InvalidFilter as error:
        return _invalid(watch, error)
    return None


def _invalid(watch: WatchDefinition, error: InvalidFilter) -> str:
    return f"invalid filter {quote(watch.filter)}: {error}"
