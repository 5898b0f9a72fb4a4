"""How values are decoded in configuration files (`FILE`) and HTTP bodies (`DEFINITION_BODY`).

An unknown member or a value of the wrong type is an `InvalidKey`. For a file, its text says what to
write instead. For a body it is Consul's text, which clients may compare. The names of kinds are
those of `registry.config.key_table` and `registry.config.check_types.CheckField`.
"""

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from registry.config.error_collector import InvalidKey
from registry.spelling import closest_name, did_you_mean
from registry.values.fields.absent_features import absence_reason
from registry.values.fields.decoder import Converted, Dialect, Leaf, ListKind, MapKind, ObjectKind
from registry.values.text.durations import DURATION, SECOND, parse_duration

_GO_MAP: Final = "map[string]interface {}"
_TEXT: Final = {"type": "string"}


def _json_type(value: Any) -> str:
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, (int, float)):
        return "number"
    if isinstance(value, str):
        return "string"
    if isinstance(value, Mapping):
        return "object"
    if isinstance(value, (list, tuple)):
        return "array"
    return "null" if value is None else type(value).__name__  # a plugin's format may have dates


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

_TYPE_WORDS: Final = {
    "bool": "a boolean",
    "number": "a number",
    "string": "a string",
    "object": "an object",
    "array": "a list",
    "null": "null",
}
_FILE_DURATION: Final = DURATION | {"pattern": r"^(0|([0-9]*\.?[0-9]+(ns|us|µs|ms|s|m|h))+)$"}
_ARGS_EXAMPLE: Final = '"args": ["program", "argument"], or "args": ["sh", "-c", "command line"]'

#: Names from the HTTP API, from old versions of Consul and from other tools, with our name.
_SYNONYMS: Final = {
    **dict.fromkeys(("script", "command", "cmd", "exec"), "args"),
    **dict.fromkeys(("url", "path", "endpoint"), "http"),
    **dict.fromkeys(("host", "hostname", "ip"), "address"),
    **dict.fromkeys(("checkid", "serviceid"), "id"),
    "servicename": "name",
    **dict.fromkeys(("health", "healthcheck"), "check"),
    **dict.fromkeys(("labels", "metadata"), "meta"),
    "description": "notes",
    "retries": "failures_before_critical",
}


def _wrong_type(path: str, wanted: str, value: Any, remedy: str = "") -> InvalidKey:
    """Return the error for a value of the wrong type. It omits the value, which may be a secret."""
    given = _json_type(value)
    reason = f"{path} must be {wanted}, not {_TYPE_WORDS.get(given, given)}"
    return InvalidKey(path, f"{reason}; {remedy}" if remedy else reason)


def _unquote_hint(value: Any) -> str:
    if isinstance(value, str) and value.startswith(("$", "{{")):
        return "the agent does not fill in variables, so write the value itself"
    return "write it without quotes" if isinstance(value, str) else ""


def _string(value: Any, path: str) -> str:
    if not isinstance(value, str):
        remedy = "put it in quotes" if isinstance(value, (int, float)) else ""
        raise _wrong_type(path, "a string", value, remedy)
    return value


def _bool(value: Any, path: str) -> bool:
    if not isinstance(value, bool):
        raise _wrong_type(path, "true or false", value, _unquote_hint(value))
    return value


def _integer(value: Any, path: str) -> int:
    """Return a 64-bit integer. Accepts 8500.0, because JSON has only one type of number."""
    if not _float(value, path).is_integer():
        raise InvalidKey(path, f"{path} must be a whole number")
    if not _fits_64_bits(value):
        raise InvalidKey(path, f"'{path}' is out of range: {value:g}")
    return int(value)


def _unsigned(value: Any, path: str) -> int:
    if (number := _integer(value, path)) < 0:
        raise InvalidKey(path, f"{path} must be 0 or more, not {number}")
    return number


def _float(value: Any, path: str) -> float:
    if not _is(value, (int, float)):
        raise _wrong_type(path, "a number", value, _unquote_hint(value))
    if not abs(value) <= sys.float_info.max:
        raise InvalidKey(path, f"'{path}' is out of range")
    return float(value)


def _duration(value: Any, path: str) -> int:
    """Parse "10s" to nanoseconds. A bare number is rejected."""
    if value != "0" and re.fullmatch(r"[0-9]{1,19}(\.[0-9]{1,9})?", str(value)):
        # A very large number was copied from the HTTP API, which counts nanoseconds.
        seconds = value if float(value) < SECOND else round(float(value) / SECOND)
        raise InvalidKey(path, f'{path} needs a unit; write "{seconds}s" for seconds')
    remedy = 'write a number with ms, s, m or h, such as "10s" or "1h30m"'
    if not isinstance(value, str):
        raise _wrong_type(path, "a duration", value, remedy)
    try:
        return parse_duration(value)
    except ValueError:
        raise InvalidKey(path, f'{path}: invalid duration: "{value}"; {remedy}') from None


def _list(value: Any, path: str) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        is_command = path.casefold().endswith(".args")
        remedy = f"write {_ARGS_EXAMPLE}" if is_command else "put it in [...]"
        raise _wrong_type(path, "a list", value, remedy)
    return value


def _object(value: Any, path: str) -> Mapping[str, Any]:
    """Return a mapping. Accepts a list of one mapping, because HCL returns blocks that way."""
    if isinstance(value, (list, tuple)) and len(value) <= 1:
        value = value[0] if value else {}
    if not isinstance(value, Mapping):
        is_repeated = isinstance(value, list) and len(value) > 1 and isinstance(value[0], Mapping)
        remedy = "a file may have this block only once" if is_repeated else 'write {"key": ...}'
        if is_repeated and (name := path.rpartition(".")[2].casefold()) in ("service", "check"):
            remedy = f'to define several, write "{name}s" in place of "{name}"'
        raise _wrong_type(path, "an object", value, remedy)
    return value


def _scalar(read: Callable[[Any, str], Any], json_type: str) -> Leaf:
    """Wrap a scalar's reader so that it also accepts `[value]`, as Consul does."""

    def read_scalar(value: Any, path: str) -> Any:
        return read(value[0] if isinstance(value, list) and len(value) == 1 else value, path)

    return Leaf(read_scalar, {"type": json_type})


def _unknown_key(name: str, path: str, kind: ObjectKind) -> InvalidKey:
    hint = absence_reason(name) or _member_hint(name.casefold(), kind)
    return InvalidKey(path, f"invalid config key {path}{hint}")


def _member_hint(name: str, kind: ObjectKind) -> str:
    """Suggest another name or another place for an unknown member."""
    if (synonym := _SYNONYMS.get(name.replace("_", ""), "")) in kind.members:
        return did_you_mean(synonym)
    if name in ("service", "services", "watch", "watches"):
        if "service_id" in kind.members and name == "service":
            return did_you_mean("service_id")
        return "; it belongs at the top level of the file"
    for member in kind.members.values():
        if isinstance(member.kind, ObjectKind) and name in member.kind.members:
            return f'; it belongs inside "{member.name}": {{...}}'
    alike = closest_name(name, kind.members)
    return did_you_mean(alike and kind.members[alike].name)


FILE: Final = Dialect(
    kinds={
        "string": _scalar(_string, "string"),
        "bool": _scalar(_bool, "boolean"),
        "int": _scalar(_integer, "integer"),
        "uint": _scalar(_unsigned, "integer"),
        "float": _scalar(_float, "number"),
        "ints": _INTS,
        "duration": Leaf(_duration, _FILE_DURATION),
        "strings": Converted(ListKind("string", null_is="skipped"), tuple),
        "map": MapKind("string", null_is="skipped"),
        "header": _HEADER,
        "any": _ANY,
        "object": Leaf(_object, {"type": "object"}),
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
    got = _json_type(value)
    field = path.partition(".")[2]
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
