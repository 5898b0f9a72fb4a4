"""Reads and shows the definition of a check in the catalog."""

from __future__ import annotations

from typing import Any

from msgspec.structs import fields

from registry.http.shapes.body_readers import (
    Field,
    duration,
    flag,
    many,
    mapping,
    struct,
    text,
    texts,
    unsigned,
)
from registry.values.api_names import spelled
from registry.values.catalog import CheckSpec
from registry.values.durations import format_duration

#: Fields of `CheckSpec` with their names in the API.
_NAMES = {field.name: spelled(field.name.removesuffix("_ns")) for field in fields(CheckSpec)}
#: Shown as text with a unit. The TTL is shown as a number, as in Consul.
_TIMES = {name for name in _NAMES if name.endswith("_ns")} - {"ttl_ns"}

_NO_SPEC = CheckSpec()


def definition_view(spec: CheckSpec) -> dict[str, Any]:
    """Return the fields of a check's definition that are set."""
    if spec == _NO_SPEC:
        return {}
    values = ((field, name, getattr(spec, field)) for field, name in _NAMES.items())
    return {
        name: format_duration(value) if field in _TIMES else value
        for field, name, value in values
        if value
    }


_READERS: dict[Any, Any] = {
    str: text,
    bool: flag,
    int: unsigned,
    dict[str, list[str]] | None: mapping(many(text)),
    tuple[str, ...] | None: texts,
}
_SPEC_TABLE = {
    _NAMES[field.name].lower(): Field(
        field.name,
        duration if field.name.endswith("_ns") else _READERS[field.type],
        _NAMES[field.name],
    )
    for field in fields(CheckSpec)
}

read_definition = struct(CheckSpec, _SPEC_TABLE, lenient=True)
