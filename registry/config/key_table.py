"""All keys of a configuration file, from `registry.config.values` and `unsupported_keys`.

Uses of a key:

- core: takes effect.
- old: the former name of a core key, still accepted.
- ignored: its value never reaches the agent; `registry.config.unsupported_keys` says why.
- none: a field that files cannot set.

Kinds: string, bool, int, uint, float; duration (a string such as "10s"); strings (a list); map (of
strings); durations (a map of durations); object; objects (a list of them); objects-by-name (a map
of them); open (an object with any members) and opens (a list of them); definition and definitions,
which `registry.config.definition_reader` reads.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal, get_args, get_origin

from msgspec import Struct, field
from msgspec.structs import FieldInfo, fields

from registry.config.merge import key_name, named_section
from registry.config.unsupported_keys import ROWS
from registry.config.values import OLD_TLS_NAMES, AgentConfig
from registry.values.fields.bounds import Unsigned

KeyUse = Literal["", "core", "old", "none", "ignored"]

#: The keys that hold definitions, and their kinds.
_DEFINITIONS = {
    "check": "definition",
    "checks": "definitions",
    "service": "definition",
    "services": "definitions",
    "watches": "definitions",
}

_KINDS: Mapping[Any, str] = {
    str: "string",
    bool: "bool",
    int: "int",
    float: "float",
    tuple[str, ...]: "strings",
    dict[str, str]: "map",
    dict[str, list[str]]: "header",
    Mapping[str, Any]: "open",
}


class Key(Struct):
    """One configuration key. `reloads` and `is_secret` also apply to the keys nested in it."""

    path: str
    kind: str
    use: KeyUse
    members: dict[str, Key] = field(default_factory=dict)  # the keys below it, by name
    attribute: str = ""  # the path of its field in `AgentConfig`, if it has one
    reloads: bool = False  # takes effect without a restart
    is_secret: bool = False  # reports of reloads must not show its value
    old_names: tuple[str, ...] = ()
    flat_name: str = ""


def kind_of(described: FieldInfo) -> str:
    """Return the kind of value that a field of a struct takes."""
    hint, *marks = _unpacked(described.type)
    if described.name.endswith("_ns"):
        return "duration" if hint is int else "durations"
    if get_args(Unsigned)[1] in marks:
        return "uint"
    if named_section(hint):
        return "objects-by-name"
    return "object" if isinstance(described.default, Struct) else _KINDS[hint]


def _unpacked(hint: Any) -> tuple[Any, ...]:
    """Split an `Annotated` hint into its type and its markers."""
    return get_args(hint) if get_origin(hint) is Annotated else (hint,)


def _derived(section: type[Struct], above: str = "", use: KeyUse = "core") -> Iterator[Key]:
    for each in fields(section):
        hint, *marks = _unpacked(each.type)
        attribute = above + each.name
        stated: Any = {"use": use} | dict(mark for mark in marks if isinstance(mark, tuple))
        key = Key(key_name(attribute), kind_of(each), attribute=attribute, **stated)
        if key.use != "none":
            yield key
        if key.path in OLD_TLS_NAMES:
            key.old_names = (OLD_TLS_NAMES[key.path],)
        yield from (Key(name, key.kind, "old") for name in key.old_names)
        if key.kind == "object":
            yield from _derived(hint, f"{attribute}.", key.use)
        elif key.kind == "objects-by-name":
            for member in _derived(get_args(hint)[1], f"{attribute}.", key.use):
                yield Key(member.path, member.kind, member.use)


def _add(key: Key) -> Key:
    *names, name = re.split(r"\.(?!\d)", key.path)  # `disable_compat_1.9` is one name
    above = ".".join(names)
    parent = (KEYS.get(above) or _add(Key(above, "object", key.use))) if above else ROOT
    KEYS[key.path] = parent.members[name] = key
    return key


#: The whole file as one object, and all keys by path.
ROOT = Key("", "object", "core")
KEYS: dict[str, Key] = {}
for _key in _derived(AgentConfig):
    _add(_key)
for _path, _kind in _DEFINITIONS.items():
    _add(Key(_path, _kind, "core"))
for _row in ROWS.values():
    # `switch` names the setting that makes a key work. A key without a switch is always ignored,
    # even if `AgentConfig` has a field for it.
    if not _row.switch:
        (KEYS.get(_row.path) or _add(Key(_row.path, _row.kind, ""))).use = "ignored"
# `PluginSelection` is in a lower layer and cannot import `RELOADS` and `SECRET`, so set them here.
KEYS["plugins.settings"].reloads = KEYS["plugins.settings"].is_secret = True

#: Former names and the keys that replace them. If a file sets both, the new name wins.
OLD_NAMES = dict(sorted((old, key.path) for key in KEYS.values() for old in key.old_names))
