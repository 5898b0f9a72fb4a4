"""JSON schemas of service and check definitions, made from the tables that read the bodies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from registry.config.check_types import builtin_types
from registry.config.definition_reader import HTTP_MEMBERS
from registry.http.operations import DURATION, TEXT
from registry.values.api_names import spelled

#: Type of a field -> its schema. Objects with fields of their own are in `HTTP_MEMBERS`.
_KINDS: Final[Mapping[str, Any]] = {
    "string": TEXT,
    "int": {"type": "integer"},
    "bool": {"type": "boolean"},
    "strings": {"type": "array", "items": TEXT},
    "map": {"type": "object", "additionalProperties": TEXT},
    "header": {"type": "object", "additionalProperties": {"type": "array", "items": TEXT}},
    "duration": {"oneOf": [DURATION, {"type": "integer"}]},
    "open": {"type": "object"},
    "any": {},
}


def service_schema() -> dict[str, Any]:
    return _object(HTTP_MEMBERS["service"], required=["Name"])


def check_schema() -> dict[str, Any]:
    """Return the schema of a check. Plugins may add fields."""
    return {**_check("top_check", required=["Name"]), "additionalProperties": True}


#: The fields that the built-in check types declare.
_TYPE_FIELDS: Final = {
    field.api_name or spelled(field.name): _KINDS[field.kind]
    for kind in builtin_types()
    for field in kind.fields
}


def _check(members: str, required: list[str] | None = None) -> dict[str, Any]:
    schema = _object(HTTP_MEMBERS[members], required)
    return {**schema, "properties": {**schema["properties"], **_TYPE_FIELDS}}


def _object(members: Mapping[str, Any], required: list[str] | None = None) -> dict[str, Any]:
    properties = {_shown(name): _schema(kind) for name, kind in members.items()}
    schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**schema, "required": required} if required else schema


def _shown(name: str) -> str:
    return name if name[:1].isupper() else spelled(name)


def _schema(kind: Any) -> dict[str, Any]:
    """Return the schema for a type name, the fields of an object, or a list of such objects."""
    if isinstance(kind, Mapping):
        return _object(kind)
    if isinstance(kind, list):
        return {"type": "array", "items": _schema(kind[0])}
    if kind == "check":
        return _check("check")
    if kind == "checks":
        return {"type": "array", "items": _schema("check")}
    if kind == "ports":
        return {"type": "array", "items": _object(HTTP_MEMBERS["port"])}
    if kind == "addresses":
        return {"type": "object", "additionalProperties": _object(HTTP_MEMBERS["address"])}
    if kind in HTTP_MEMBERS:
        return _object(HTTP_MEMBERS[kind])
    return dict(_KINDS[kind])
