"""How values are decoded in configuration files (`FILE`) and HTTP bodies (`DEFINITION_BODY`).

An unknown member or a value of the wrong type is an `InvalidKey` with Consul's text, which differs
between the two. The names of kinds are those of `registry.config.key_table` and `hooks.CheckField`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from registry.config.error_collector import InvalidKey
from registry.errors import closest_name, did_you_mean
from registry.values.absent_features import absence_reason
from registry.values.decoding import Converted, Dialect, Leaf, ListKind, MapKind, ObjectKind
from registry.values.durations import DURATION, parse_duration

_GO_MAP: Final = "map[string]interface {}"


class _Names(NamedTuple):
    """What Consul's errors call a value of one type."""

    go_type: str
    go_kind: str
    json: str


def _names(value: Any) -> _Names:
    if isinstance(value, bool):
        return _Names("bool", "bool", "bool")
    if isinstance(value, (int, float)):
        return _Names("float64", "float64", "number")
    if isinstance(value, str):
        return _Names("string", "string", "string")
    if isinstance(value, Mapping):
        return _Names(_GO_MAP, "map", "object")
    kind = "slice" if isinstance(value, (list, tuple)) else "[]interface {}"
    return _Names("[]interface {}", kind, "null" if value is None else "array")


def _is(value: Any, types: Any) -> bool:
    """Like `isinstance`, but a bool is no number, as in JSON."""
    return types is bool if isinstance(value, bool) else isinstance(value, types)


def _fits_64_bits(number: float) -> bool:
    return -(1 << 63) <= number < 1 << 63


def _plain(value: Any) -> Any:
    """Unwrap each list that has a single mapping, which is how HCL returns a block."""
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        if len(value) == 1 and isinstance(value[0], Mapping):
            return _plain(value[0])
        return [_plain(item) for item in value]
    return value


_ANY: Final = Leaf(lambda value, _: _plain(value))
_INTS: Final = Converted(ListKind("int", null_is="skipped"), tuple)
_HEADER: Final = MapKind(Converted("strings", list), null_is="skipped")


# Files


def _typed(types: Any, expected: str, value: Any, path: str) -> Any:
    if not _is(value, types):
        reason = f"expected type '{expected}', got unconvertible type '{_names(value).go_type}'"
        raise InvalidKey(path, f"'{path}' {reason}")
    return value


def _integer(expected: str, value: Any, path: str) -> int:
    """Return a 64-bit integer. Accepts 8500.0, because JSON has only one type of number."""
    is_whole = isinstance(value, float) and value.is_integer()
    number: int = _typed(int, expected, int(value) if is_whole else value, path)
    if not _fits_64_bits(number):
        raise InvalidKey(path, f"'{path}' is out of range: {_float(value, path):g}")
    if number < 0 and expected == "uint":
        raise InvalidKey(path, f"cannot parse '{path}', {number} overflows uint")
    return number


def _float(value: Any, path: str) -> float:
    if not abs(_typed((int, float), "float64", value, path)) <= sys.float_info.max:
        raise InvalidKey(path, f"'{path}' is out of range")
    return float(value)


def _duration(value: Any, path: str) -> int:
    """Parse "10s" to nanoseconds. A bare number is rejected (compatibility.md, section 4.1)."""
    text = _typed(str, "string", value, path)
    try:
        return parse_duration(text)
    except ValueError as error:
        raise InvalidKey(path, f'{path}: invalid duration: "{text}": {error}') from None


def _list(value: Any, path: str) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        got = _names(value).go_kind
        raise InvalidKey(path, f"'{path}': source data must be an array or slice, got {got}")
    return value


def _object(value: Any, path: str) -> Mapping[str, Any]:
    """Return a mapping. Accepts a list of one mapping, because HCL returns blocks that way."""
    if isinstance(value, (list, tuple)) and len(value) <= 1:
        value = value[0] if value else {}
    if not isinstance(value, Mapping):
        is_repeated = isinstance(value, list) and len(value) > 1 and isinstance(value[0], Mapping)
        hint = "; a file may have this block only once" if is_repeated else ""
        if is_repeated and path.rpartition(".")[2] in ("service", "check"):
            hint += f", but any number of `{path.rpartition('.')[2]}s` blocks"
        raise InvalidKey(path, f"'{path}' expected a map, got '{_names(value).go_kind}'{hint}")
    return value


def _scalar(read: Callable[[Any, str], Any]) -> Leaf:
    """Wrap a scalar's reader so that it also accepts `[value]`, as Consul does."""

    def read_scalar(value: Any, path: str) -> Any:
        return read(value[0] if isinstance(value, list) and len(value) == 1 else value, path)

    return Leaf(read_scalar)


def _unknown_key(name: str, path: str, kind: ObjectKind) -> InvalidKey:
    alike = closest_name(name, kind.members)
    hint = absence_reason(name) or did_you_mean(alike and kind.members[alike].name)
    return InvalidKey(path, f"invalid config key {path}{hint}")


FILE: Final = Dialect(
    kinds={
        "string": _scalar(partial(_typed, str, "string")),
        "bool": _scalar(partial(_typed, bool, "bool")),
        "int": _scalar(partial(_integer, "int")),
        "uint": _scalar(partial(_integer, "uint")),
        "float": _scalar(_float),
        "ints": _INTS,
        "duration": Leaf(_duration),
        "strings": Converted(ListKind("string", null_is="skipped"), tuple),
        "map": MapKind("string", null_is="skipped"),
        "header": _HEADER,
        "any": _ANY,
        "object": Leaf(_object),
        "open": Converted("object", _plain),
        "opens": ListKind("open"),
    },
    as_list=_list,
    as_map=_object,
    as_object=lambda value, path, _: _object(value, path),
    unknown=_unknown_key,
)


# Bodies of registrations


def _http_typed(types: Any, expected: str, value: Any, path: str) -> Any:
    if _is(value, types) and (not isinstance(value, (int, float)) or _fits_64_bits(value)):
        return value
    got, field = _names(value).json, path.partition(".")[2]
    target = f"Go struct field {field}" if field else "Go value"
    raise InvalidKey(path, f"json: cannot unmarshal {got} into {target} of type {expected}")


def _http_string(value: Any, path: str) -> Any:
    # Go decodes null in a list or map of strings as "".
    return "" if value is None else _http_typed(str, "string", value, path)


def _http_duration(value: Any, path: str) -> int:
    """Convert a number or a text such as "10s" to nanoseconds. As in Consul, other types give 0."""
    if _is(value, (int, float)):
        return int(_http_typed((int, float), "time.Duration", value, path))
    try:
        return parse_duration(value) if isinstance(value, str) else 0
    except ValueError as error:
        raise InvalidKey(path, str(error)) from None


def _http_strings(value: Any, path: str) -> tuple[str, ...]:
    return tuple(_http_string(item, path) for item in _http_typed(list, "[]string", value, path))


def _http_map(value: Any, path: str) -> dict[str, str]:
    given = _http_typed(Mapping, "map[string]string", value, path)
    return {name: _http_string(item, path) for name, item in given.items()}


def _unknown_field(name: str, path: str, _kind: ObjectKind) -> InvalidKey:
    return InvalidKey(path, f'json: unknown field "{name}"{absence_reason(name)}')


_TEXT: Final = {"type": "string"}
_http_object: Final = partial(_http_typed, Mapping, _GO_MAP)

DEFINITION_BODY: Final = Dialect(
    kinds={
        "string": Leaf(_http_string, _TEXT),
        "bool": Leaf(partial(_http_typed, bool, "bool"), {"type": "boolean"}),
        "int": Leaf(partial(_http_typed, int, "int"), {"type": "integer"}),
        "ints": _INTS,
        "duration": Leaf(_http_duration, {"oneOf": [DURATION, {"type": "integer"}]}),
        # Lists and maps of strings have their own readers, because Consul's errors name the Go type
        # and not the position of the wrong item.
        "strings": Leaf(_http_strings, {"type": "array", "items": _TEXT}),
        "map": Leaf(_http_map, {"type": "object", "additionalProperties": _TEXT}),
        "header": _HEADER,
        "any": _ANY,
        "open": Converted(Leaf(_http_object, {"type": "object"}), _plain),
    },
    as_list=partial(_http_typed, list, "[]interface {}"),
    as_map=_http_object,
    as_object=lambda value, path, kind: _http_typed(
        Mapping, kind.type_name or _GO_MAP, value, path
    ),
    unknown=_unknown_field,
)
