"""Decodes the keys of one configuration file by `registry.config.key_table`.

It separates effective keys, ignored keys and definitions, and collects all errors. The dialect
`FILE` reads the values.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from registry.config.check_types import BUILTIN
from registry.config.definition_reader import WATCH_FIELDS, check_kind, service_kind
from registry.config.dialects import FILE
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.file_rules import ERRORS_MAX
from registry.config.key_table import KEYS, ROOT, Key
from registry.spelling import closest_name, did_you_mean
from registry.values.fields.decoder import ListKind, MapKind

#: The key by which a file names its JSON Schema, for editors. The agent ignores it.
SCHEMA_KEY = "$schema"


class Decoded(msgspec.Struct):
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
                    decoded.definitions[f"{name}s"].append((name, FILE.as_map(item, name)))
                elif member.kind == "definitions":
                    given = enumerate(FILE.read(ListKind("object"), item, name))
                    decoded.definitions[name] += [(f"{name}[{at}]", each) for at, each in given]
                elif member.kind == "object":
                    add(member, item, target.setdefault(name, {}))
                    if not target[name]:
                        del target[name]
                elif member.use in ("core", "old"):
                    target[name] = _key_value(member, member.path, item)
                else:
                    decoded.ignored[member.path] = _key_value(member, member.path, item)

    given = {name: value for name, value in mapping.items() if name != SCHEMA_KEY}
    if wrapper := _missing_wrapper({name.casefold() for name in given}):
        unknown = [name for name in given if name.casefold() not in ROOT.members]
        shown = ", ".join(unknown[:ERRORS_MAX])
        reason = f"{shown}: not valid at the top level; put the whole definition"
        errors.add(InvalidKey(unknown[0], f"{reason} inside {wrapper}"))
        given = {name: value for name, value in given.items() if name.casefold() in ROOT.members}
    add(ROOT, given, decoded.values)
    return decoded


def _missing_wrapper(names: set[str]) -> str:
    """If these top-level keys are the fields of a definition, return what should enclose them."""
    unknown = names - ROOT.members.keys()
    if not unknown or names.isdisjoint(("name", "id", "type", "service", "check")):
        return ""
    fields = {
        '{"service": {...}}': set(service_kind("file", BUILTIN).members),
        '{"check": {...}}': set(check_kind("file", BUILTIN).members),
        '{"watches": [{...}]}': set(WATCH_FIELDS),
    }
    wrapper = max(fields, key=lambda each: len(unknown & fields[each]))
    settings = names - unknown - fields[wrapper] - {"service", "check"}
    return wrapper if unknown & fields[wrapper] and not settings else ""


def _keys_below(
    key: Key, path: str, value: Any, found: ErrorCollector
) -> Iterator[tuple[str, Key, Any]]:
    """Yield (name, key, value) of each member that is set. An unknown member is an error."""
    for written, item in FILE.as_map(value, path).items():
        name = written.casefold()
        if name not in key.members:
            unknown = _below(path, written)
            if len(found.found) >= ERRORS_MAX:
                found.add(InvalidKey(unknown, f"invalid config key {unknown}, and maybe more"))
                return
            found.add(InvalidKey(unknown, f"invalid config key {unknown}{_key_hint(key, name)}"))
        elif item is not None:
            yield name, key.members[name], item


def _key_hint(section: Key, name: str) -> str:
    """Suggest the intended key: the same name in another section, or a similar spelling."""
    same = [
        path for path, key in KEYS.items() if key.use == "core" and f".{path}".endswith(f".{name}")
    ]
    moved = [path for path in same if path == name or path.startswith(section.path)]
    sibling = closest_name(name, section.members)
    alike = [section.members[sibling].path] if sibling else []
    return did_you_mean(next(iter(moved + alike + same), ""))


def _key_value(key: Key, path: str, value: Any) -> Any:
    """Validate and return a key's value. Durations are returned as text, such as "10s"."""
    match key.kind:
        case "duration":
            FILE.read("duration", value, path)
            return value
        case "durations":
            texts = FILE.read("map", value, path)
            FILE.read(MapKind("duration"), texts, path)
            return texts
        case "objects":
            items = enumerate(FILE.as_list(value, path))
            return [_entry(key, f"{path}[{number}]", item) for number, item in items]
        case "objects-by-name":
            blocks = value if isinstance(value, list) else [value]  # HCL has one block per name
            named = [pair for block in blocks for pair in FILE.as_map(block, path).items()]
            return {name: _entry(key, f"{path}[{name}]", item) for name, item in named}
    return FILE.read(key.kind, value, path)


def _entry(key: Key, path: str, value: Any) -> dict[str, Any]:
    """Decode one object of a key whose value is a list or map of objects."""
    errors = ErrorCollector()
    given = _keys_below(key, path, value, errors)
    read = {name: _key_value(each, _below(path, name), item) for name, each, item in given}
    errors.raise_any()
    return read


def _below(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name
