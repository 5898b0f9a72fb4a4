"""Reads the settings of configuration entries from request bodies.

Clients may have converted a body from another format, so it is read leniently. Field names are
case-insensitive, with or without underscores. Numbers and texts are converted into each other, a
single value becomes a list, and a list of one item becomes that item. But unknown fields are
rejected.

The result has the format in which entries are shown: fields in a fixed order, empty fields omitted
unless they are always shown, and durations as texts.
"""

from collections.abc import Callable
from functools import partial
from math import isfinite
from typing import Any, Final

from registry.features.mesh.settings import SETTINGS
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
from registry.values.proxy_settings import Setting, folded
from registry.values.text.durations import DURATION, format_duration, parse_duration
from registry.values.text.goflags import BOOLEANS
from registry.values.text.quote import quote

_I64_MAX: Final = (1 << 63) - 1
_U32_MAX: Final = (1 << 32) - 1


def _mismatch(value: Any, path: str, wanted: str) -> ValueError:
    kinds = {bool: "bool", int: "number", float: "number", str: "string", list: "list"}
    return ValueError(f"'{path}' expected type '{wanted}', got {kinds.get(type(value), 'object')}")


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


def text(value: Any, path: str) -> str:
    value = _single(value, "")
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return str(int(value))
    if _is_number(value):
        return str(int(value)) if value == int(value) else repr(value)
    raise _mismatch(value, path, "string")


def flag(value: Any, path: str) -> bool:
    value = _single(value, False)
    if isinstance(value, bool | int | float):
        return value != 0
    if not isinstance(value, str):
        raise _mismatch(value, path, "bool")
    if value and value not in BOOLEANS:
        raise ValueError(f"cannot parse '{path}' as bool: invalid syntax")
    return BOOLEANS.get(value, False)


def _weak_number(value: Any, path: str) -> int | float:
    value = _single(value, 0)
    try:
        number = float(value) if isinstance(value, str) else value
    except ValueError:
        raise ValueError(f"cannot parse '{path}' as a number: invalid syntax") from None
    if not _is_number(number):
        raise _mismatch(value, path, "number")
    return number


def integer(value: Any, path: str, least: int = -_I64_MAX, most: int = _I64_MAX) -> int:
    number = int(_weak_number(value, path))
    if not least <= number <= most:
        raise ValueError(f"'{path}': the number {number} is out of range")
    return number


def share(value: Any, path: str) -> int | float:
    """Read a percentage, rounded to two decimals."""
    number = _weak_number(value, path)
    if abs(number) > _U32_MAX:
        raise ValueError(f"'{path}': the number {number} is out of range")
    nearest = round(number, 2)
    return int(nearest) if nearest == int(nearest) else nearest


def nanoseconds(value: Any, path: str) -> int:
    """Read a duration: a text with a unit, or a number of nanoseconds."""
    value = _single(value)
    return parse_duration(value) if isinstance(value, str) else integer(value, path)


def duration(value: Any, path: str) -> str:
    """Return the duration as text, or "" if it is 0."""
    length_ns = nanoseconds(value, path)
    return format_duration(length_ns) if length_ns else ""


def _object(value: Any, path: str) -> dict[str, Any]:
    value = _single(value, {})
    if not isinstance(value, dict):
        raise _mismatch(value, path, "map")
    return value


def anything(value: Any, path: str) -> Any:
    """Accept any value.

    A list with one object, as HCL writes a block, becomes that object, here and in nested maps.
    Raise `ValueError` for numbers over 64 bits.
    """
    if _is_block(value):
        value = _without_lists_of_one(value[0])
    _validate_numbers(value, path)
    return value


def _is_block(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 1 and isinstance(value[0], dict)


def _without_lists_of_one(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key: _without_lists_of_one(item[0] if _is_block(item) else item)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return [_without_lists_of_one(item) for item in value]
    return value


def _validate_numbers(value: Any, path: str) -> None:
    """Raise `ValueError` if the value contains a number over 64 bits: it could not be stored."""
    if isinstance(value, dict):
        for name, item in value.items():
            _validate_numbers(item, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            _validate_numbers(item, path)
    elif isinstance(value, int) and not -(1 << 63) <= value < 1 << 64:
        raise ValueError(f"{path}: the number {value} has more than 64 bits")
    elif isinstance(value, float) and not isfinite(value):
        raise ValueError(f"{path}: the number is too large")


def _list(value: Any, _path: str) -> list[Any]:
    return value if isinstance(value, list) else [value] if value != {} else []


def _members_in_order(value: Any, path: str, kind: ObjectKind) -> dict[str, Any]:
    """Return the known fields in their declared order, then the unknown fields.

    If a field is given in two spellings, the last wins.
    """
    given = {kind.fold(name): (name, item) for name, item in _object(value, path).items()}
    known = [given.pop(name) for name in kind.members if name in given]
    return dict([*known, *given.values()])


def _shown(kind: str, /, **given: Any) -> dict[str, Any]:
    """Drop an object's empty fields, except for the fields that the API always shows."""
    shown: dict[str, Any] = {}
    for field in SETTINGS[kind]:
        if field.name in given:
            is_object = field.kind in SETTINGS and not field.many
            if given[field.name] or is_object or field.is_always_rendered or field.kind == "limit":
                shown[field.name] = given[field.name]
        elif field.is_always_rendered:
            shown[field.name] = _unset(field)
    return shown


def _object_kind(kind: str) -> ObjectKind:
    named: Callable[[str], Kind] = str  # pass names of kinds on; `LENIENT_BODY` resolves them
    members = {
        folded(each.name): Member(each.name, each.as_type(named, ListKind, MapKind), each.name)
        for each in SETTINGS[kind]
    }
    return ObjectKind(members, partial(_shown, kind), fold=folded)


def _integers(least: int, most: int) -> Leaf:
    schema = {"type": "integer", "minimum": least, "maximum": most}
    return Leaf(partial(integer, least=least, most=most), schema)


_DURATION: Final = {"oneOf": [DURATION, {"type": "integer"}]}

#: The parser for every kind of entry or nested object in `SETTINGS`. It raises `ValueError`.
LENIENT_BODY: Final[Dialect] = Dialect(
    kinds={
        "text": Leaf(text, {"type": "string"}),
        "lower": Converted("text", str.lower),
        "upper": Converted("text", str.upper),
        "protocol": Converted("lower", lambda name: name or "tcp"),
        "bool": Leaf(flag, {"type": "boolean"}),
        "int": _integers(-_I64_MAX, _I64_MAX),
        "uint": _integers(0, _U32_MAX),
        "limit": "uint",  # like "uint", but 0 differs from "not set"
        "share": Leaf(share, {"type": "number"}),
        "nanoseconds": Leaf(nanoseconds, _DURATION),
        "duration": Leaf(duration, _DURATION),
        "any": Leaf(anything),
        **{kind: _object_kind(kind) for kind in SETTINGS},
    },
    as_list=_list,
    as_map=lambda value, path: {} if value == [] else _object(value, path),
    as_object=_members_in_order,
    unknown=lambda _name, path, _kind: ValueError(f"invalid config key {quote(path)}"),
)


def _unset(field: Setting) -> Any:
    """Return the value that is shown for a field which is not set."""
    return None if field.many else LENIENT_BODY.read(field.kind, None, "")
