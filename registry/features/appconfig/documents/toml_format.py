"""Reads and writes TOML.

The writer is our own, because libraries move tables to the end and lose the spelling of floats.
"""

import re
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time
from typing import Any, Final

from registry.errors import InvalidInput
from registry.features.appconfig.documents.names import Path, leaves_of, name_of
from registry.features.appconfig.documents.values import (
    Scalar,
    Unwritable,
    bare,
    decimal,
    integer,
    json_of,
    mapped,
)

_TIME: Final = re.compile(
    r"(?:\d{4}-\d\d-\d\d[Tt ])?\d\d:\d\d:\d\d(?:\.\d+)?(?:[Zz]|[-+]\d\d:\d\d)?"
)
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")


def read_toml(text: str) -> Any:
    try:
        tree = tomllib.loads(text, parse_float=decimal)
    except tomllib.TOMLDecodeError as error:
        place = re.search(r" \(at [^()]*\)$", str(error))
        raise InvalidInput(f"TOML is malformed{place[0] if place else ''}") from None
    spellings = {}  # tomllib does not keep the text of a time
    for each in _TIME.findall(text):
        with suppress(ValueError):
            spellings[tomllib.loads(f"time = {each}")["time"].isoformat()] = each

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
