"""Fields of each kind of configuration entry, and how they are read from request bodies.

Clients may have converted a body from another format, so it is read leniently. Field names are
case-insensitive, with or without underscores. Numbers and texts are converted into each other, a
single value becomes a list, and a list of one item becomes that item. But unknown fields are
rejected.

The result has the format in which entries are shown: fields in a fixed order, empty fields omitted
unless they are always shown, and durations as texts.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from math import isfinite
from typing import Any, Final, NamedTuple

from registry.goflags import BOOLEANS
from registry.http.operations import DURATION
from registry.http.shapes.body_readers import BodyError, JsonReader, reader
from registry.state.mesh.settings import ENTRY_KINDS, SETTINGS, Setting, folded
from registry.values.absent_features import is_absent
from registry.values.durations import format_duration, parse_duration
from registry.values.quote import quote

_I64_MAX: Final = (1 << 63) - 1
_U32_MAX: Final = (1 << 32) - 1


def _kind(value: Any) -> str:
    kinds = ((bool, "bool"), ((int, float), "number"), (str, "string"), (list, "list"))
    return next((name for types, name in kinds if isinstance(value, types)), "object")


def _mismatch(value: Any, path: str, wanted: str) -> BodyError:
    return BodyError(f"'{path}' expected type '{wanted}', got {_kind(value)}")


def _is_number(value: Any) -> bool:
    """Whether the value is a finite number below 2**128."""
    if isinstance(value, float):
        return isfinite(value)
    return isinstance(value, int) and abs(value) < 1 << 128


def _single(value: Any, empty: Any = None) -> Any:
    """Return the item of a list with one item, and `empty` for null."""
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    return empty if value is None else value


@reader(type="string")
def text(value: Any, path: str) -> str:
    value = _single(value, "")
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return str(int(value))
    if _is_number(value):
        return str(int(value)) if value == int(value) else repr(value)
    raise _mismatch(value, path, "string")


@reader(type="boolean")
def flag(value: Any, path: str) -> bool:
    value = _single(value, False)
    if isinstance(value, bool | int | float):
        return value != 0
    if not isinstance(value, str):
        raise _mismatch(value, path, "bool")
    if value and value not in BOOLEANS:
        raise BodyError(f"cannot parse '{path}' as bool: invalid syntax")
    return BOOLEANS.get(value, False)


def _weak_number(value: Any, path: str) -> int | float:
    value = _single(value, 0)
    try:
        number = float(value) if isinstance(value, str) else value
    except ValueError:
        raise BodyError(f"cannot parse '{path}' as a number: invalid syntax") from None
    if not _is_number(number):
        raise _mismatch(value, path, "number")
    return number


def _whole(least: int, most: int) -> JsonReader:
    @reader(type="integer", minimum=least, maximum=most)
    def read_whole(value: Any, path: str) -> int:
        number = int(_weak_number(value, path))
        if not least <= number <= most:
            raise BodyError(f"'{path}': the number {number} is out of range")
        return number

    return read_whole


integer: Final = _whole(-_I64_MAX, _I64_MAX)
unsigned: Final = _whole(0, _U32_MAX)


@reader(type="number")
def share(value: Any, path: str) -> int | float:
    """Read a percentage, rounded to two decimals."""
    number = _weak_number(value, path)
    if abs(number) > _U32_MAX:
        raise BodyError(f"'{path}': the number {number} is out of range")
    nearest = round(number, 2)
    return int(nearest) if nearest == int(nearest) else nearest


@reader(oneOf=[DURATION, {"type": "integer"}])
def duration(value: Any, path: str) -> str:
    """Return the duration as text, or "" if it is 0. Numbers are nanoseconds."""
    value = _single(value)
    try:
        length_ns = parse_duration(value) if isinstance(value, str) else integer(value, path)
    except ValueError as problem:
        raise BodyError(str(problem)) from None
    return format_duration(length_ns) if length_ns else ""


def many(read: JsonReader) -> JsonReader:
    @reader(type="array", items=read.schema)
    def read_list(value: Any, path: str) -> list[Any]:
        items = value if isinstance(value, list) else [value] if value != {} else []
        return [read(item, f"{path}[{at}]") for at, item in enumerate(items)]

    return read_list


def _object(value: Any, path: str) -> dict[str, Any]:
    value = _single(value, {})
    if not isinstance(value, dict):
        raise _mismatch(value, path, "map")
    return value


def mapping(read: JsonReader) -> JsonReader:
    @reader(type="object", additionalProperties=read.schema)
    def read_mapping(value: Any, path: str) -> dict[str, Any]:
        found = {} if value == [] else _object(value, path)
        return {key: read(item, f"{path}[{key}]") for key, item in found.items()}

    return read_mapping


@reader()
def anything(value: Any, path: str) -> Any:
    """Accept any value.

    A list with one item becomes that item, here and in nested maps. Raise `BodyError` for numbers
    over 64 bits.
    """
    if isinstance(value, list) and len(value) == 1:
        value = _without_lists_of_one(value[0])
    _refuse_large_numbers(value, path)
    return value


def _without_lists_of_one(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_lists_of_one(_single(item)) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_lists_of_one(item) for item in value]
    return value


def _refuse_large_numbers(value: Any, path: str) -> None:
    """Raise `BodyError` if the value contains a number over 64 bits: it could not be stored."""
    if isinstance(value, dict):
        for name, item in value.items():
            _refuse_large_numbers(item, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            _refuse_large_numbers(item, path)
    elif isinstance(value, int) and not -(1 << 63) <= value < 1 << 64:
        raise BodyError(f"{path}: the number {value} has more than 64 bits")
    elif isinstance(value, float) and not isfinite(value):
        raise BodyError(f"{path}: the number is too large")


_LEAVES: Final = {
    "text": text,
    "lower": JsonReader(lambda value, path: text(value, path).lower(), text.schema),
    "upper": JsonReader(lambda value, path: text(value, path).upper(), text.schema),
    "protocol": JsonReader(lambda value, path: text(value, path).lower() or "tcp", text.schema),
    "bool": flag,
    "int": integer,
    "uint": unsigned,
    "share": share,
    "duration": duration,
    "any": anything,
}


@cache
def _reader_of(kind: str) -> JsonReader:
    """Return the reader of a kind of setting."""
    if kind in _LEAVES:
        return _LEAVES[kind]

    @reader(**_schema(kind))
    def read_object(value: Any, path: str) -> Any:
        return _read_fields(kind, _object(value, path), f"{path}.")

    return read_object


def _field_reader(field: Setting) -> JsonReader:
    return field.as_type(_reader_of, many, mapping)


def _schema(kind: str) -> dict[str, Any]:
    return {
        "type": "object",
        "properties": {each.name: dict(_field_reader(each).schema) for each in SETTINGS[kind]},
        "additionalProperties": False,
    }


def _read_fields(kind: str, given: Mapping[str, Any], path: str) -> dict[str, Any]:
    """Read the fields of an object. Raise `BodyError` if it has an unknown field."""
    left = {folded(name): (name, value) for name, value in given.items()}
    found: dict[str, Any] = {}
    for field in SETTINGS[kind]:
        name, value = left.pop(folded(field.name), (field.name, None))
        if value is not None:
            value = _field_reader(field)(value, f"{path}{name}")
            is_object = field.kind in SETTINGS and not field.many
            if value or is_object or field.is_always_shown:
                found[field.name] = value
        elif field.is_always_shown:
            found[field.name] = _unset(field)
    for name, value in left.values():
        if not is_absent(name, value):
            raise BodyError(f"invalid config key {quote(path + name)}")
    return found


def _unset(field: Setting) -> Any:
    """Return the value that is shown for a field which is not set."""
    return None if field.many else _reader_of(field.kind)(None, "")


#: Fields that a body may have but that are ignored.
_PASSED_OVER: Final = ("createindex", "modifyindex")


class EntryShape(NamedTuple):
    kind: str
    name: str
    settings: dict[str, Any]


def read_entry(body: Mapping[str, Any]) -> EntryShape:
    """Read an entry from a decoded body. Raise `BodyError`."""
    if "Kind" not in body and "kind" not in body:
        raise BodyError("Payload does not contain a kind/Kind key at the top level")
    kind = body.get("Kind", body.get("kind"))
    if not isinstance(kind, str):
        raise BodyError("Kind value in payload is not a string")
    if kind not in ENTRY_KINDS:
        raise BodyError(f"invalid config entry kind: {kind}")
    given = {name: value for name, value in body.items() if folded(name) not in _PASSED_OVER}
    found = _read_fields(kind, given, "")
    found.pop("Kind")
    return EntryShape(kind, found.pop("Name", ""), found)


def entry_schema() -> dict[str, Any]:
    """Return the schema of a request body with an entry of any kind."""
    schemas = []
    for kind in ENTRY_KINDS:
        schema = _schema(kind)
        schema["properties"]["Kind"] = {"const": kind}
        schemas.append({**schema, "required": ["Kind"]})
    return {"oneOf": schemas}


def shown_settings(kind: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored entry in order.

    Entries stored by earlier versions lack some fields that are always shown, and have durations in
    nanoseconds.
    """
    shown: dict[str, Any] = {}
    for field in SETTINGS[kind]:
        if field.name in settings:
            value = settings[field.name]
            is_ns = field.kind == "duration" and isinstance(value, int)
            shown[field.name] = format_duration(value) if is_ns else value
        elif field.is_always_shown:
            shown[field.name] = _unset(field)
    return shown
