"""Reads JSON request bodies into typed records, and rejects unknown fields.

`fields_of` derives a record's table of fields from its annotations. Callers list only the fields
that the API names or parses differently. Field names are case-insensitive, and unknown fields are
rejected with Consul's texts. The handler adds the prefix `Request decode failed: `. The JSON
schemas come from the same kinds (`registry.values.fields.decoder`), so the API document always
matches the code.
"""

import base64
import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, get_args, get_origin

import msgspec

from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse
from registry.http.requests.bodies import UNDECODABLE, read_json
from registry.state.base import Command
from registry.values.acl import TemplateVariables
from registry.values.fields.absent_features import absence_reason, is_absent
from registry.values.fields.annotations import struct_fields
from registry.values.fields.bounds import Unsigned
from registry.values.fields.decoder import (
    Converted,
    Dialect,
    Kind,
    Leaf,
    ListKind,
    MapKind,
    Member,
    ObjectKind,
)
from registry.values.text.api_names import api_name
from registry.values.text.durations import DURATION, parse_duration


class BodyError(ValueError):
    """The body does not match the expected object. The message names the field and the problem."""


#: The fields of an object, by their API name in lower case.
Fields = Mapping[str, Member]


def json_kind(value: Any) -> str:
    kinds = ((bool, "bool"), ((int, float), "number"), (str, "string"), (list, "array"))
    return next((name for types, name in kinds if isinstance(value, types)), "object")


def _mismatch(value: Any, path: str, wanted: str) -> BodyError:
    """Return the error for a value of the wrong type."""
    return BodyError(
        f"json: cannot unmarshal {json_kind(value)} into Go struct field {path} of type {wanted}"
    )


def _as_list(value: Any, path: str) -> list[Any]:
    if not isinstance(value, list):
        raise _mismatch(value, path, "[]")
    return value


def _as_map(value: Any, path: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise _mismatch(value, path, "map")
    return value


def _as_object(value: Any, path: str, kind: ObjectKind) -> dict[str, Any]:
    if not isinstance(value, dict):
        if kind.type_name:
            raise _mismatch(value, path, kind.type_name)
        raise BodyError(f"json: cannot unmarshal {json_kind(value)} into Go value of type {path}")
    return value


STRICT_BODY: Final = Dialect(
    as_list=_as_list,
    as_map=_as_map,
    as_object=_as_object,
    unknown=lambda name, *_: BodyError(f'json: unknown field "{name}"{absence_reason(name)}'),
    item_path=lambda path, _: path,  # like Go's errors, omit the index of a list item
)


# Leaves


def leaf(**schema: Any) -> Callable[[Callable[[Any, str], Any]], Leaf]:
    """Return a decorator that turns a parser of one JSON value into a `Leaf` with this schema."""
    return lambda read: Leaf(read, schema)


@leaf(type="string")
def text(value: Any, path: str) -> str:
    if value is None:
        return ""  # null inside a list or map; null fields of an object never get here
    if not isinstance(value, str):
        raise _mismatch(value, path, "string")
    return value


@leaf(type="string", contentEncoding="base64")
def encoded_bytes(value: Any, path: str) -> bytes:
    plain = text.read(value, path).replace("\n", "").replace("\r", "")
    try:
        return base64.b64decode(plain, validate=True)
    except ValueError:
        raise BodyError("illegal base64 data") from None


@leaf(type="integer", minimum=-(1 << 63) + 1, maximum=(1 << 63) - 1)
def integer(value: Any, path: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or abs(value) >= 1 << 63:
        raise _mismatch(value, path, "int")
    return value


@leaf(type="integer", minimum=0, maximum=(1 << 64) - 1)
def unsigned(value: Any, path: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value < 1 << 64:
        raise _mismatch(value, path, "uint64")
    return value


@leaf(type="number")
def number(value: Any, path: str) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise _mismatch(value, path, "float64")
    if not abs(value) <= sys.float_info.max:
        raise BodyError(
            f"json: cannot unmarshal number into Go struct field {path} of type float64"
        )
    return float(value)


@leaf(type="boolean")
def flag(value: Any, path: str) -> bool:
    if not isinstance(value, bool):
        raise _mismatch(value, path, "bool")
    return value


@leaf(oneOf=[DURATION, {"type": "integer"}])
def duration(value: Any, path: str) -> int:
    """Return nanoseconds, from a text such as "10s" or a number of nanoseconds."""
    if isinstance(value, str):
        try:
            return parse_duration(value) if value else 0
        except ValueError as error:
            raise BodyError(str(error)) from None
    return int(number.read(value, path))


@leaf()
def anything(value: Any, path: str) -> Any:
    return value


# Objects


def fields(**kinds: Kind) -> dict[str, Member]:
    """Return a table of fields. Each keyword is a field's Python name, such as `check_id`."""
    table = (Member(name, kind, api_name(name)) for name, kind in kinds.items())
    return {field.name.lower(): field for field in table}


def object_schema(table: Fields) -> dict[str, Any]:
    """Return the schema of an object with these fields, all optional."""
    return STRICT_BODY.schema(ObjectKind(table))


def ignore_unknown(name: str, value: Any) -> bool:
    """For `ObjectKind.ignores`: ignore an unknown field, unless it uses an unsupported feature."""
    return is_absent(name, value) or not absence_reason(name)


def unless_empty(hint: Any) -> Kind:
    """Return a reader for the type `hint` that turns an empty value into None (not set)."""
    return Converted(_kind_of(hint), lambda value: value or None)


#: For each plain type: its reader, and the value of a field that the body lacks.
_PLAIN: Final[Mapping[Any, tuple[Leaf, Any]]] = {
    str: (text, ""),
    bytes: (encoded_bytes, b""),
    int: (integer, 0),
    Unsigned: (unsigned, 0),
    bool: (flag, False),
}


def fields_of(record: type[msgspec.Struct], *without: str, **stated: Kind) -> dict[str, Member]:
    """Derive a table of JSON fields from the annotations of `record`.

    The fields in `without` are left out. `stated` adds fields, or replaces how they are parsed.
    """
    derived = {
        name: duration if name.endswith("_ns") else _kind_of(hint)
        for name, hint in _hints(record).items()
        if name not in without and name not in stated
    }
    return fields(**derived, **stated)


def record(kind: type[msgspec.Struct], *without: str, **stated: Kind) -> ObjectKind:
    """Return a reader that builds the record type `kind`. The fields are as in `fields_of`.

    Fields that the body lacks are empty, whatever their default.
    """
    table = fields_of(kind, *without, **stated)
    empty = {name: _PLAIN[hint][1] for name, hint in _hints(kind).items() if hint in _PLAIN}
    required = {field.name for field in struct_fields(kind) if field.required}
    for field in table.values():
        if field.target in required - empty.keys():
            empty[field.target] = STRICT_BODY.read(field.kind, {}, "")
    return ObjectKind(table, partial(kind, **empty))


def _hints(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the annotations of a record, without the fields that only the leader sets."""
    of_leader = Command.__struct_fields__
    return {each.name: each.type for each in struct_fields(kind) if each.name not in of_leader}


@leaf(**object_schema(fields(name=text)))
def _template_variables(value: Any, path: str) -> TemplateVariables:
    """Responses have `Name` and `name`. If a client edits only one, the edit must not be lost."""
    variables = TemplateVariables(**read_fields(value, fields(name=text), path))
    if {value.get("Name"), value.get("name")} - {None, variables.name}:
        raise BodyError(f"{path} has different values for Name and name: send only one of them")
    return variables


def _kind_of(hint: Any) -> Kind:
    if hint is TemplateVariables:
        return _template_variables
    if hint in _PLAIN:
        return _PLAIN[hint][0]
    first, *rest = get_args(hint) or (hint,)
    if get_origin(hint) is dict:
        return MapKind(_kind_of(rest[0]))
    if get_origin(hint) is list:
        return ListKind(_kind_of(first))
    if get_origin(hint) is tuple:
        return Converted(ListKind(_kind_of(first)), tuple)
    return _kind_of(first) if rest else record(first)  # `X | None` is read as X


def read_fields(value: Any, table: Fields, path: str) -> dict[str, Any]:
    """Return the non-null fields of a JSON object, by their Python names. Raise `BodyError`."""
    found: dict[str, Any] = STRICT_BODY.read(ObjectKind(table), value, path)
    return found


async def read_body(
    request: ApiRequest, table: Fields, path: str, invalid: ErrorResponse = UNDECODABLE
) -> dict[str, Any]:
    """Return the fields of the request's body. Raise `invalid` if it does not match."""
    try:
        return read_fields(await read_json(request, invalid), table, path)
    except BodyError as error:
        raise invalid.error(error) from None
