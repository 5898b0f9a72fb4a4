"""Reads and writes TOML.

The writer is our own, because libraries move tables to the end and lose the spelling of floats.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time
from typing import Any, Final

import tomli

from registry.appconfig.documents.names import Path, leaves_of, name_of
from registry.appconfig.documents.values import (
    Scalar,
    Unwritable,
    bare,
    decimal,
    integer,
    json_of,
    mapped,
)
from registry.errors import InvalidInput
from registry.values.text.hazards import invisible_hint

_TIME: Final = re.compile(
    r"(?:\d{4}-\d\d-\d\d[Tt ])?\d\d:\d\d:\d\d(?:\.\d+)?(?:[Zz]|[-+]\d\d:\d\d)?"
)
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_BACKSLASH: Final = r"write a backslash as \\, or put the text in single quotes"
#: Our words for those messages of the parser that do not say what to change.
_REASONS: Final = {
    "Cannot overwrite a value": "a name is repeated",
    "Unescaped '\\' in a string": _BACKSLASH,
    "Invalid hex value": _BACKSLASH,
    "Unclosed array": "a comma or a closing bracket is missing before this",
    "Unclosed inline table": "a comma or a closing brace is missing before this",
    "Invalid value": 'write a value here, such as "text" in quotes, 1 or true',
}


def read_toml(text: str) -> Any:
    """Parse TOML 1.1."""
    try:
        tree = tomli.loads(text, parse_float=decimal)
    except tomli.TOMLDecodeError as error:
        place = f"at line {error.lineno}, column {error.colno}"
        reason = _REASONS.get(error.msg, error.msg[:200]) + invisible_hint(text, error.lineno)
        raise InvalidInput(f"TOML is malformed ({place}): {reason}") from None
    spellings = {}  # tomli does not keep the text of a time
    for each in _TIME.findall(text):
        with suppress(ValueError):
            spellings[tomli.loads(f"time = {each}")["time"].isoformat()] = each

    def converted(value: Any) -> Any:
        if isinstance(value, (date, time)):
            spelling = spellings.get(value.isoformat(), value.isoformat())
            return Scalar("date", spelling, spelling)
        return integer(str(value), value) if type(value) is int else value

    return mapped(tree, converted)


def write_toml(tree: dict[str, Any]) -> bytes:
    return "".join(_table((), tree)).lstrip("\n").encode()


def _table(path: Path, mapping: dict[str, Any]) -> Iterator[str]:
    """Write a table, keeping the order of its keys.

    Only trailing mappings can get a `[header]`. Earlier mappings are written with dotted keys.
    """
    pairs = dict(mapping)
    tables = []
    for word in reversed(mapping):
        if not isinstance(mapping[word], dict):
            break
        tables.append((word, pairs.pop(word)))
    if path and (pairs or not tables):
        yield f"\n[{_key(*path)}]\n"
    for rest, value in leaves_of(pairs):
        yield f"{_key(*rest)} = {_inline(value, path + rest)}\n"
    for word, table in reversed(tables):
        yield from _table((*path, word), table)


def _key(*path: str) -> str:
    return ".".join(word if _BARE_KEY.fullmatch(word) else _inline(word, path) for word in path)


def _inline(value: Any, path: Path) -> str:
    value = bare(value)
    if isinstance(value, dict):
        pairs = (f"{_key(word)} = {_inline(each, path)}" for word, each in value.items())
        return "{" + ", ".join(pairs) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(_inline(each, path) for each in value) + "]"
    if value is None:
        raise Unwritable(f"{name_of(path)} has a null, which TOML lacks: read it as json or yaml")
    if not isinstance(value, Scalar):
        return json_of(value).decode().replace("\x7f", "\\u007f")
    if value.kind == "int" and not -(1 << 63) <= int(value.canonical) < 1 << 63:
        raise Unwritable(f"{name_of(path)} is too large for TOML: read it as json or yaml")
    return value.canonical
