"""The JSON Schema of a file of definitions, for editors.

It is derived from what `registry.config.definition_reader` reads, and describes the spelling of the
manual. The reader also takes other spellings, such as keys in upper case.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Any

import msgspec

from registry.config.check_types import BUILTIN, CheckSyntax, syntax_of
from registry.config.decoder import SCHEMA_KEY
from registry.config.definition_reader import (
    WATCH_FIELDS,
    WATCH_LISTS,
    check_kind,
    service_kind,
    watch_parameters,
)
from registry.config.definition_rules import STATUSES
from registry.config.dialects import FILE
from registry.config.key_table import ROOT, kind_of
from registry.enums import WatchKind
from registry.hooks import CheckType
from registry.values.catalog import PORT_MAX
from registry.values.watch_types import WATCH_TYPES

Schema = dict[str, Any]

_CHECK = {"$ref": "#/definitions/check"}
_SERVICE = {"$ref": "#/definitions/service"}
_URL = {"type": "string", "pattern": "^https?://"}


def definition_schema(check_types: Sequence[CheckType], handlers: Collection[str]) -> Schema:
    """Return the schema, given all check types and the keys of all watch handlers.

    A file may also have settings of the agent. Only their top-level names are checked.
    """
    types = tuple(map(syntax_of, check_types)) or BUILTIN
    named_check = {"allOf": [_CHECK], "anyOf": _each_required(("name", "id"))}
    properties: Schema = {name: {} for name in ROOT.members}
    properties |= {
        SCHEMA_KEY: {"type": "string"},
        "service": _SERVICE,
        "services": _list_of(_SERVICE),
        "check": named_check,
        "checks": _list_of(named_check),
        "watches": _list_of(_watch(handlers)),
    }
    definitions = {"service": _service(types), "check": _check(types)}
    for kind in check_types:
        if not syntax_of(kind).fields:
            _add_settings(definitions, kind)
    return {
        SCHEMA_KEY: "http://json-schema.org/draft-07/schema#",  # the draft that most editors know
        "title": "Services, checks and watches of the registry",
        **_object(properties),
        "definitions": definitions,
    }


def _add_settings(definitions: Schema, kind: CheckType) -> None:
    """Describe the key of a plugin's check by the type that the plugin declares."""
    key = kind.key.casefold()
    try:
        (value,), parts = msgspec.json.schema_components(
            [kind.settings],
            schema_hook=lambda custom: {"title": custom.__name__},  # accepts any value
            ref_template=f"#/definitions/{key}.{{name}}",
        )
    except TypeError:  # a default has no form in JSON, so the key stays open to any value
        return
    definitions["check"]["properties"][key] = value
    definitions |= {f"{key}.{name}": part for name, part in parts.items()}


def _service(types: tuple[CheckSyntax, ...]) -> Schema:
    properties = FILE.schema(service_kind("file", types))["properties"]
    properties["port"] |= {"minimum": 0, "maximum": PORT_MAX}
    properties |= {"check": _CHECK, "checks": _list_of(_CHECK)}
    # The settings of the service mesh have no effect, so editors need not offer them.
    properties |= dict.fromkeys(("proxy", "connect"), FILE.schema("object"))
    return _object(properties) | {"required": ["name"]}


def _check(types: tuple[CheckSyntax, ...]) -> Schema:
    properties = FILE.schema(check_kind("file", types))["properties"]
    properties |= {"status": {"enum": list(STATUSES)}, "http": _URL}
    selectors = (name for kind in types for name in kind.selected_by or (kind.key,))
    return _object(properties) | {
        "anyOf": _each_required(name.removesuffix("_ns") for name in selectors),
        "dependencies": {kind.key: ["interval"] for kind in types if kind.schedule == "interval"},
    }


def _watch(plugin_handlers: Collection[str]) -> Schema:
    of_http = (name for name in WATCH_FIELDS if name.startswith("http_"))
    http = {name.removeprefix("http_"): _watch_field(name) for name in of_http}
    handlers: Schema = {name: {} for name in plugin_handlers}
    handlers |= {
        "args": _watch_field("args"),
        "handler": _watch_field("handler"),
        "http_handler_config": _object(http | {"path": _URL}) | {"required": ["path"]},
    }
    common = {"type": {"enum": list(WATCH_TYPES)}, "handler_type": {"enum": ["script", "http"]}}
    common |= handlers
    fields = {name: _watch_field(name) for kind in WATCH_TYPES for name in watch_parameters(kind)}
    for name in WATCH_LISTS:
        fields[name]["type"] = ["array", "string"]
    fields["state"]["enum"] = ["any", *STATUSES]
    return _object(common | fields) | {
        "required": ["type"],
        "oneOf": _each_required(handlers),
        "allOf": [_watch_type(kind, common) for kind in WATCH_TYPES],
    }


def _watch_type(kind: WatchKind, common: Iterable[str]) -> Schema:
    """Return the rule for which keys a watch of this type may have, and which it needs."""
    required = WATCH_TYPES[kind].required
    return {
        "if": {"properties": {"type": {"const": kind}}, "required": ["type"]},
        "then": {
            "propertyNames": {"enum": [*common, *watch_parameters(kind)]},
            "required": [required] if required else [],
        },
    }


def _watch_field(name: str) -> Schema:
    return FILE.schema(kind_of(WATCH_FIELDS[name]))


def _object(properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "additionalProperties": False}


def _list_of(item: Schema) -> Schema:
    return {"type": "array", "items": item}


def _each_required(names: Iterable[str]) -> list[Schema]:
    return [{"required": [name]} for name in names]
