"""JSON schemas of service and check definitions, made from the tables that read the bodies."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from registry.agent.checks.builtin import CHECK_TYPES
from registry.config.decoding import ListKind, MapKind, ObjectKind, ValueKind
from registry.config.definition_reader import check_kind, service_kind
from registry.http.operations import TEXT
from registry.values.durations import DURATION

#: The schema of each plain kind.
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
    return _schema(service_kind(CHECK_TYPES)) | {"required": ["Name"]}


def check_schema() -> dict[str, Any]:
    """Return the schema of a check. Plugins may add fields."""
    schema = _schema(check_kind(CHECK_TYPES))
    return schema | {"required": ["Name"], "additionalProperties": True}


def _schema(kind: ValueKind) -> dict[str, Any]:
    match kind:
        case ListKind():
            return {"type": "array", "items": _schema(kind.item)}
        case MapKind():
            return {"type": "object", "additionalProperties": _schema(kind.item)}
        case ObjectKind():
            members = {each.api_name: _schema(each.kind) for each in kind.members if each.target}
            return {"type": "object", "properties": members, "additionalProperties": False}
    return dict(_KINDS[kind])
