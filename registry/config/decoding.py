"""Decodes what a configuration file or the body of a registration contains into typed values.

`read_value` reads one value of a `ValueKind`, and `decode` all keys of a file. An unknown member or
a value of the wrong type is a `InvalidKey` with Consul's text, which differs between files and
HTTP.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Literal, NamedTuple, TypeAlias

from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.key_table import KEYS, ROOT, Key
from registry.errors import closest_name, did_you_mean
from registry.values.absent_features import absence_reason, is_absent
from registry.values.durations import parse_duration

DefinitionOrigin = Literal["file", "http"]
#: A text names a plain kind, as in `registry.config.key_table` and `hooks.CheckField`.
ValueKind: TypeAlias = "str | ListKind | MapKind | ObjectKind"
#: Like Consul, files take a list of one value for these.
_SCALARS = ("string", "bool", "int", "uint", "float")


class ListKind(NamedTuple):
    item: ValueKind
    null_is: Literal["wrong", "skipped", "empty"] = "wrong"


class MapKind(NamedTuple):
    item: ValueKind


class ObjectMember(NamedTuple):
    """A member of an object: the field that it fills, its kind, and its names in lower case."""

    target: str  # "": accepted, but without effect
    kind: ValueKind
    file: tuple[str, ...]
    http: tuple[str, ...]
    api_name: str = ""  # its name in the API's document


@dataclass(frozen=True)
class ObjectKind:
    """An object. `build` makes its value from the members that are set, by target."""

    members: Sequence[ObjectMember]
    go_type: str = "map[string]interface {}"
    build: Callable[[dict[str, Any], DefinitionOrigin], Any] = lambda found, _: found
    is_mesh: bool = False  # underscores in names do not count, and absent features are unknown
    is_lenient: bool = False  # unknown members are ignored over HTTP

    @cached_property
    def by_name(self) -> dict[str, dict[str, ObjectMember]]:
        """The members by source and name. Of several with one name, the last wins."""
        return {
            "file": {name: each for each in self.members for name in each.file},
            "http": {name: each for each in self.members for name in each.http},
        }


def read_value(kind: ValueKind, path: str, value: Any, source: DefinitionOrigin = "file") -> Any:
    """Return `value` as `kind`, by the rules of its source. Raises `InvalidKey`."""
    readers = _HTTP_READERS if source == "http" else _FILE_READERS
    match kind:
        case "any":
            return _plain(value)
        case "open":
            return _plain(readers["object"](path, value))
        case "header":
            lines = read_value(MapKind("strings"), path, value, source)
            return {name: list(each) for name, each in lines.items()}
        case str() if source == "file" and kind in _SCALARS and _is_list_of_one(value):
            return readers[kind](path, value[0])
        case str():
            return readers[kind](path, value)
        case MapKind():
            return {
                name: read_value(kind.item, f"{path}[{name}]", item, source)
                for name, item in readers["object"](path, value).items()
                if item is not None
            }
        case ListKind():
            items = readers["list"](path, value)
            if kind.null_is == "empty":
                items = [item or {} for item in items]
            return [
                read_value(kind.item, f"{path}[{number}]", item, source)
                for number, item in enumerate(items)
                if item is not None or kind.null_is != "skipped"
            ]
        case ObjectKind():
            return kind.build(_read_members(kind, path, value, source), source)


def _read_members(
    kind: ObjectKind, where: str, value: Any, source: DefinitionOrigin
) -> dict[str, Any]:
    is_http = source == "http"
    given = _http_typed(Mapping, kind.go_type, where, value) if is_http else _object(where, value)
    found: dict[str, Any] = {}
    for written, item in given.items():
        name, path = written.casefold(), _below(where, written)
        member = kind.by_name[source].get(name.replace("_", "") if kind.is_mesh else name)
        if member is None:
            if (kind.is_lenient and is_http) or (not kind.is_mesh and is_absent(written, item)):
                continue
            reason = f'json: unknown field "{written}"' if is_http else f"invalid config key {path}"
            hint = absence_reason(written) or ("" if is_http else _member_hint(kind, written))
            raise InvalidKey(path, reason + hint)
        if item is not None:
            found[member.target] = read_value(member.kind, path, item, source)
    found.pop("", None)
    return found


def _is_list_of_one(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 1


def _member_hint(kind: ObjectKind, written: str) -> str:
    members = kind.by_name["file"]
    name = closest_name(written, members)
    return did_you_mean(name and members[name].file[0])


def _plain(value: Any) -> Any:
    """Replace each list of one mapping, as HCL returns blocks, by the mapping."""
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        if len(value) == 1 and isinstance(value[0], Mapping):
            return _plain(value[0])
        return [_plain(item) for item in value]
    return value


def _below(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


# The keys of a file


@dataclass(slots=True)
class Decoded:
    """The content of one file.

    `values` holds the keys that take effect, nested as in the file; `ignored` holds the others, by
    path. `definitions` are (path, mapping) under "services", "checks" and "watches", in file order.
    """

    values: dict[str, Any]
    ignored: dict[str, Any]
    definitions: dict[str, list[tuple[str, Mapping[str, Any]]]]


def decode(mapping: Mapping[str, Any], errors: ErrorCollector) -> Decoded:
    """Return the valid keys of one file, in lower case, and add the others to `errors`."""
    decoded = Decoded({}, {}, {"services": [], "checks": [], "watches": []})

    def add(key: Key, value: Any, target: dict[str, Any]) -> None:
        for name, member, item in _keys_below(key, key.path, value, errors):
            with errors.collect():
                if member.kind == "definition":
                    decoded.definitions[f"{name}s"].append((name, _object(name, item)))
                elif member.kind == "definitions":
                    given = enumerate(read_value(ListKind("object"), name, item))
                    decoded.definitions[name] += [(f"{name}[{at}]", each) for at, each in given]
                elif member.kind == "object":
                    add(member, item, target.setdefault(name, {}))
                    if not target[name]:
                        del target[name]
                elif member.use in ("core", "old"):
                    target[name] = _key_value(member, member.path, item)
                else:
                    decoded.ignored[member.path] = _key_value(member, member.path, item)

    add(ROOT, mapping, decoded.values)
    return decoded


def _keys_below(
    key: Key, path: str, value: Any, found: ErrorCollector
) -> Iterator[tuple[str, Key, Any]]:
    """Yield (name, key, value) of each member that is set. An unknown member is an error."""
    for written, item in _object(path, value).items():
        name = written.casefold()
        if name not in key.members:
            unknown = _below(path, written)
            found.add(InvalidKey(unknown, f"invalid config key {unknown}{_key_hint(key, name)}"))
        elif item is not None:
            yield name, key.members[name], item


def _key_hint(section: Key, name: str) -> str:
    """Suggest the key that `name` means: at another depth, spelled alike, or in another section."""
    same = [
        path for path, key in KEYS.items() if key.use == "core" and f".{path}".endswith(f".{name}")
    ]
    moved = [path for path in same if path == name or path.startswith(section.path)]
    sibling = closest_name(name, section.members)
    alike = [section.members[sibling].path] if sibling else []
    return did_you_mean(next(iter(moved + alike + same), ""))


def _key_value(key: Key, path: str, value: Any) -> Any:
    """Return the value of a key. Durations stay text, so that files and defaults look alike."""
    match key.kind:
        case "duration":
            _duration(path, value)
            return value
        case "durations":
            texts = read_value("map", path, value)
            read_value(MapKind("duration"), path, texts)
            return texts
        case "objects":
            items = enumerate(_list(path, value))
            return [_entry(key, f"{path}[{number}]", item) for number, item in items]
        case "objects-by-name":
            blocks = value if isinstance(value, list) else [value]  # HCL has one for each name
            named = [pair for block in blocks for pair in _object(path, block).items()]
            return {name: _entry(key, f"{path}[{name}]", item) for name, item in named}
    return read_value(key.kind, path, value)


def _entry(key: Key, path: str, value: Any) -> dict[str, Any]:
    """Return one object of a key that holds several."""
    errors = ErrorCollector()
    given = _keys_below(key, path, value, errors)
    read = {name: _key_value(each, _below(path, name), item) for name, each, item in given}
    errors.raise_any()
    return read


# Plain values in files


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
        return _Names("map[string]interface {}", "map", "object")
    kind = "slice" if isinstance(value, (list, tuple)) else "[]interface {}"
    return _Names("[]interface {}", kind, "null" if value is None else "array")


def _is(value: Any, types: Any) -> bool:
    """Like `isinstance`, but a bool is no number, as in JSON."""
    return types is bool if isinstance(value, bool) else isinstance(value, types)


def _fits_64_bits(number: float) -> bool:
    return -(1 << 63) <= number < 1 << 63


def _typed(types: Any, expected: str, path: str, value: Any) -> Any:
    if not _is(value, types):
        reason = f"expected type '{expected}', got unconvertible type '{_names(value).go_type}'"
        raise InvalidKey(path, f"'{path}' {reason}")
    return value


def _integer(expected: str, path: str, value: Any) -> int:
    """Return a 64-bit integer. Accepts 8500.0, because JSON has only one type of number."""
    is_whole = isinstance(value, float) and value.is_integer()
    number: int = _typed(int, expected, path, int(value) if is_whole else value)
    if not _fits_64_bits(number):
        raise InvalidKey(path, f"'{path}' is out of range: {_float(path, value):g}")
    if number < 0 and expected == "uint":
        raise InvalidKey(path, f"cannot parse '{path}', {number} overflows uint")
    return number


def _float(path: str, value: Any) -> float:
    if not abs(_typed((int, float), "float64", path, value)) <= sys.float_info.max:
        raise InvalidKey(path, f"'{path}' is out of range")
    return float(value)


def _duration(path: str, value: Any) -> int:
    """Return nanoseconds of text with a unit; rejects numbers (compatibility.md, section 4.1)."""
    text = _typed(str, "string", path, value)
    try:
        return parse_duration(text)
    except ValueError as error:
        raise InvalidKey(path, f'{path}: invalid duration: "{text}": {error}') from None


def _list(path: str, value: Any) -> Sequence[Any]:
    if not isinstance(value, (list, tuple)):
        got = _names(value).go_kind
        raise InvalidKey(path, f"'{path}': source data must be an array or slice, got {got}")
    return value


def _object(path: str, value: Any) -> Mapping[str, Any]:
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


_FILE_READERS: dict[str, Callable[[str, Any], Any]] = {
    "string": partial(_typed, str, "string"),
    "bool": partial(_typed, bool, "bool"),
    "int": partial(_integer, "int"),
    "uint": partial(_integer, "uint"),
    "float": _float,
    "duration": _duration,
    "strings": lambda path, value: tuple(read_value(ListKind("string", "skipped"), path, value)),
    "map": partial(read_value, MapKind("string")),
    "opens": partial(read_value, ListKind("open")),
    "list": _list,
    "object": _object,
}


# Plain values in HTTP bodies


def _http_typed(types: Any, expected: str, path: str, value: Any) -> Any:
    if _is(value, types) and (not isinstance(value, (int, float)) or _fits_64_bits(value)):
        return value
    got, field = _names(value).json, path.partition(".")[2]
    target = f"Go struct field {field}" if field else "Go value"
    raise InvalidKey(path, f"json: cannot unmarshal {got} into {target} of type {expected}")


def _http_string(path: str, value: Any) -> Any:
    # Go decodes null in a list or map of strings as "".
    return "" if value is None else _http_typed(str, "string", path, value)


def _http_duration(path: str, value: Any) -> int:
    """Return nanoseconds of a number or of text with a unit; 0 for other types, as in Consul."""
    if _is(value, (int, float)):
        return int(_http_typed((int, float), "time.Duration", path, value))
    try:
        return parse_duration(value) if isinstance(value, str) else 0
    except ValueError as error:
        raise InvalidKey(path, str(error)) from None


def _http_strings(path: str, value: Any) -> tuple[str, ...]:
    return tuple(_http_string(path, item) for item in _http_typed(list, "[]string", path, value))


def _http_map(path: str, value: Any) -> dict[str, str]:
    given = _http_typed(Mapping, "map[string]string", path, value)
    return {name: _http_string(path, item) for name, item in given.items()}


_HTTP_READERS: dict[str, Callable[[str, Any], Any]] = {
    "string": _http_string,
    "bool": partial(_http_typed, bool, "bool"),
    "int": partial(_http_typed, int, "int"),
    "duration": _http_duration,
    "strings": _http_strings,
    "map": _http_map,
    "list": partial(_http_typed, list, "[]interface {}"),
    "object": partial(_http_typed, Mapping, "map[string]interface {}"),
}
