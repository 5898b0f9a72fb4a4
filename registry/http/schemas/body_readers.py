"""Reads JSON bodies: a reader for each type of value, and tables of the fields of objects.

`fields_of` makes the table of a record from its annotations; only what the API names or reads
differently is stated. Field names are case-insensitive, and unknown fields are rejected with
Consul's texts. The handler adds the prefix `Request decode failed: `. Each reader has its JSON
schema, so the API document always matches the code.
"""

from __future__ import annotations

import base64
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, get_args, get_origin, get_type_hints

import msgspec

from registry.http.api import ApiRequest
from registry.http.bodies import UNDECODABLE, read_json
from registry.http.operations import ErrorResponse
from registry.state.base import Command
from registry.values.absent_features import absence_reason, is_absent
from registry.values.api_names import api_name
from registry.values.bounds import Unsigned
from registry.values.durations import DURATION, parse_duration


class BodyError(ValueError):
    """The body does not match the expected object. The message names the field and the problem."""


@dataclass(frozen=True, slots=True)
class JsonReader:
    """Reads a JSON value. `read` takes the value and its path. `schema` describes it."""

    read: Callable[[Any, str], Any]
    schema: Mapping[str, Any]

    def __call__(self, value: Any, path: str) -> Any:
        return self.read(value, path)


def reader(**schema: Any) -> Callable[[Callable[[Any, str], Any]], JsonReader]:
    """Return a decorator that makes a `JsonReader` with this schema from a function."""
    return lambda read: JsonReader(read, schema)


class Field(NamedTuple):
    """A JSON field: our name for it, the reader of its value, and the API's name for it."""

    name: str
    read: JsonReader
    api_name: str


Fields = Mapping[str, Field]


def fields(**readers: JsonReader) -> dict[str, Field]:
    """Return a table of fields by lower-case API name. The keywords are our names."""
    table = (Field(name, read, api_name(name)) for name, read in readers.items())
    return {field.api_name.lower(): field for field in table}


def object_schema(table: Fields) -> dict[str, Any]:
    """Return the schema of an object with these fields, all optional."""
    members = {field.api_name: dict(field.read.schema) for field in table.values()}
    return {"type": "object", "properties": members, "additionalProperties": False}


def json_kind(value: Any) -> str:
    kinds = ((bool, "bool"), ((int, float), "number"), (str, "string"), (list, "array"))
    return next((name for types, name in kinds if isinstance(value, types)), "object")


def mismatch(value: Any, path: str, wanted: str) -> BodyError:
    """Return the error for a value of the wrong type."""
    return BodyError(
        f"json: cannot unmarshal {json_kind(value)} into Go struct field {path} of type {wanted}"
    )


@reader(type="string")
def text(value: Any, path: str) -> str:
    if value is None:
        return ""  # only in lists and maps: `read_fields` skips fields that are null
    if not isinstance(value, str):
        raise mismatch(value, path, "string")
    return value


@reader(type="string", contentEncoding="base64")
def encoded_bytes(value: Any, path: str) -> bytes:
    plain = text(value, path).replace("\n", "").replace("\r", "")
    try:
        return base64.b64decode(plain, validate=True)
    except ValueError:
        raise BodyError("illegal base64 data") from None


@reader(type="integer", minimum=-(1 << 63) + 1, maximum=(1 << 63) - 1)
def integer(value: Any, path: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or abs(value) >= 1 << 63:
        raise mismatch(value, path, "int")
    return value


@reader(type="integer", minimum=0, maximum=(1 << 64) - 1)
def unsigned(value: Any, path: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value < 1 << 64:
        raise mismatch(value, path, "uint64")
    return value


@reader(type="number")
def number(value: Any, path: str) -> float:
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise mismatch(value, path, "float64")
    if not abs(value) <= sys.float_info.max:
        raise BodyError(
            f"json: cannot unmarshal number into Go struct field {path} of type float64"
        )
    return float(value)


@reader(type="boolean")
def flag(value: Any, path: str) -> bool:
    if not isinstance(value, bool):
        raise mismatch(value, path, "bool")
    return value


@reader(oneOf=[DURATION, {"type": "integer"}])
def duration(value: Any, path: str) -> int:
    """Return nanoseconds, from a text such as "10s" or a number of nanoseconds."""
    if isinstance(value, str):
        try:
            return parse_duration(value) if value else 0
        except ValueError as error:
            raise BodyError(str(error)) from None
    return int(number(value, path))


@reader()
def anything(value: Any, path: str) -> Any:
    return value


def many(read: JsonReader) -> JsonReader:
    @reader(type="array", items=read.schema)
    def read_list(value: Any, path: str) -> list[Any]:
        if not isinstance(value, list):
            raise mismatch(value, path, "[]")
        return [read(item, path) for item in value]

    return read_list


def mapping(read: JsonReader) -> JsonReader:
    @reader(type="object", additionalProperties=read.schema)
    def read_mapping(value: Any, path: str) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise mismatch(value, path, "map")
        return {key: read(item, path) for key, item in value.items()}

    return read_mapping


def unless_empty(hint: Any) -> JsonReader:
    """Return a reader of this type that gives None for an empty value, as if it were not set."""
    read = _reader_of(hint)
    return JsonReader(lambda value, path: read(value, path) or None, read.schema)


def struct(kind: Callable[..., Any], table: Fields, *, lenient: bool = False) -> JsonReader:
    """Return a reader of an object as `kind(**fields)`.

    `lenient` ignores unknown fields, but not those of absent features.
    """

    @reader(**object_schema(table))
    def read_struct(value: Any, path: str) -> Any:
        return kind(**read_fields(value, table, path, lenient=lenient))

    return read_struct


#: The reader of a field by its type, and its value if the body lacks it.
_PLAIN: Final[Mapping[Any, tuple[JsonReader, Any]]] = {
    str: (text, ""),
    bytes: (encoded_bytes, b""),
    int: (integer, 0),
    Unsigned: (unsigned, 0),
    bool: (flag, False),
}


def fields_of(
    record: type[msgspec.Struct], *without: str, **stated: JsonReader
) -> dict[str, Field]:
    """Return the fields of a record, `without` some. `stated` replaces readers and adds fields."""
    derived = {
        name: duration if name.endswith("_ns") else _reader_of(hint)
        for name, hint in _hints(record).items()
        if name not in without and name not in stated
    }
    return fields(**derived, **stated)


def record(kind: type[msgspec.Struct], *without: str, **stated: JsonReader) -> JsonReader:
    """Return a reader of a record, with fields as in `fields_of`.

    Fields that the body lacks are empty, whatever their default.
    """
    table = fields_of(kind, *without, **stated)
    empty = {name: _PLAIN[hint][1] for name, hint in _hints(kind).items() if hint in _PLAIN}
    required = {field.name for field in msgspec.structs.fields(kind) if field.required}
    for field in table.values():
        if field.name in required - empty.keys():
            empty[field.name] = field.read({}, "")
    return struct(lambda **given: kind(**{**empty, **given}), table)


def _hints(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """Return the annotations of a record, without the fields that only the leader sets."""
    hints, of_leader = get_type_hints(kind, include_extras=True), Command.__struct_fields__
    return {name: hints[name] for name in kind.__struct_fields__ if name not in of_leader}


def _reader_of(hint: Any) -> JsonReader:
    if hint in _PLAIN:
        return _PLAIN[hint][0]
    first, *rest = get_args(hint) or (hint,)
    if get_origin(hint) is dict:
        return mapping(_reader_of(rest[0]))
    if get_origin(hint) is list:
        return many(_reader_of(first))
    if get_origin(hint) is tuple:
        items = many(_reader_of(first))
        return JsonReader(lambda value, path: tuple(items(value, path)), items.schema)
    return _reader_of(first) if rest else record(first)  # `X | None` is read as X


def read_fields(value: Any, table: Fields, path: str, *, lenient: bool = False) -> dict[str, Any]:
    """Return the fields of a JSON object by our names, without null fields. Raise `BodyError`."""
    if not isinstance(value, dict):
        raise BodyError(f"json: cannot unmarshal {json_kind(value)} into Go value of type {path}")
    found: dict[str, Any] = {}
    for key, item in value.items():
        field = table.get(key.lower())
        if field is None:
            reason = absence_reason(key)
            if is_absent(key, item) or (lenient and not reason):
                continue
            raise BodyError(f'json: unknown field "{key}"{reason}')
        if item is not None:
            found[field.name] = field.read.read(item, f"{path}.{key}")
    return found


async def read_body(
    request: ApiRequest, table: Fields, path: str, invalid: ErrorResponse = UNDECODABLE
) -> dict[str, Any]:
    """Return the fields of the request's body. Raise `invalid` if it does not match."""
    try:
        return read_fields(await read_json(request, invalid), table, path)
    except BodyError as error:
        raise invalid.error(error) from None
