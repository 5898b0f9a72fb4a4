"""Readers for the two formats of configuration files: JSON and HCL 1.

Both return one mapping in the spelling of the JSON form. An HCL block becomes a list of mappings,
one for each time that its name appears. The decoder accepts a list of one mapping where it needs a
mapping, so `services { ... }` may appear once or several times.
"""

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, NoReturn

from registry.errors import ConfigError, HclError
from registry.values.text.hcl import HclReader, parse_integer, without_surrogates
from registry.values.text.json_lines import JsonLines
from registry.values.text.json_syntax import explained

Load = Callable[[Path, str], Mapping[str, Any]]

_SURROGATE = re.compile(r"\\u[dD][89a-fA-F]|[\ud800-\udfff]")
_ONE_OBJECT = 'a file holds one object; list several services as {"services": [{...}, {...}]}'
_STRING_OR_COMMENT = re.compile(r'"(?:[^"\\]|\\.)*"?|#.*|//.*')
#: The start of `{{ port }}`, `{% if %}`, `<%= port %>`, `${PORT}` or `$PORT`.
_TEMPLATE = re.compile(r"\{\{[- ]*[\w.$(]|\{%|<%|\$[{(A-Za-z_]")


def load_json(path: Path, text: str) -> Mapping[str, Any]:
    """Read JSON. If a member appears twice, the last one wins, as in Go.

    Raises `ConfigError` that names file, line and column.
    """
    try:
        value = json.loads(text, parse_constant=_no_constant, parse_int=parse_integer)
        value = without_surrogates(value) if _SURROGATE.search(text) else value
    except json.JSONDecodeError as raised:
        error = explained(raised)
        where = f"{path}:{error.lineno}:{error.colno}"
        reason = _template_reason(text, error.lineno) or error.msg
        if raised.msg == "Extra data" and text.startswith(("{", ","), raised.pos):
            reason = _ONE_OBJECT
        raise ConfigError(f"invalid JSON: {reason}", file=where) from None
    except RecursionError:
        raise ConfigError("invalid JSON: nested too deeply", file=str(path)) from None
    except ValueError as error:
        raise ConfigError(f"invalid JSON: {_lowered(str(error))}", file=str(path)) from None
    if not isinstance(value, dict):
        raise ConfigError(
            "invalid JSON: a configuration file holds one object, {...}", file=f"{path}:1"
        )
    return value


def _template_reason(text: str, line: int) -> str:
    """Return the remedy if a line (from 1) has a template outside its strings, or else ""."""
    written = "".join(text.split("\n")[line - 1 : line])
    if _TEMPLATE.search(_STRING_OR_COMMENT.sub('""', written)):
        return "this line has an unfilled template; render the file, or write the value itself"
    return ""


def load_hcl(path: Path, text: str) -> Mapping[str, Any]:
    """Read HCL 1. Text that starts with `{` is read as JSON, with trailing commas allowed.

    Raises `ConfigError` that names file, line and column.
    """
    text = text.replace("\r\n", "\n")  # also in a here-document, as Consul does
    if text.lstrip().startswith("{"):
        try:
            return load_json(path, text)
        except ConfigError:
            with suppress(HclError):
                return HclReader(text).read()
            raise
    try:
        return HclReader(text).read()
    except HclError as error:
        where = f"{path}:{error.line}:{error.column}"
        reason = _template_reason(text, error.line) or error.reason
        raise ConfigError(f"invalid HCL: {reason}", file=where) from None


def line_of(text: str, path: str) -> int | None:
    """Return the line of the key `path` ("service.port", "services[1].checks[0].http").

    If the key itself is missing, this is the line of the nearest key above it, or None. A reader
    must have accepted `text`.
    """
    lines = _lines_of(text)
    wanted = path.casefold()
    while wanted:
        # A block that appears once has an index in the path, but none in the text.
        for spelling in (wanted, wanted.replace("[0]", "")):
            if line := lines.get(spelling):
                return line
        # Try the parent key next: "a.b[1]" becomes "a.b", and then "a".
        wanted = wanted[: max(wanted.rfind("."), wanted.rfind("["), 0)]
    return None


@lru_cache(maxsize=1)  # cached, because each definition in a file looks up its line
def _lines_of(text: str) -> dict[str, int] | JsonLines:
    """Return the line of each key, by path; empty if the text cannot be parsed."""
    if text.lstrip(" \t\r\n").startswith("{"):
        with suppress(ValueError, IndexError, RecursionError):  # then it is HCL
            return JsonLines(text)
    try:
        reader = HclReader(text, finds_lines=True)
        reader.read()
    except HclError:
        return {}
    return reader.lines


def repeated_keys(text: str) -> list[tuple[str, int]]:
    """Return the path and line of each key in JSON or HCL that replaces an earlier one."""
    with suppress(ValueError, RecursionError):
        json.loads(text or "{}", object_pairs_hook=_refuse_repeats)
        return []
    try:
        reader = HclReader(text, finds_lines=True)
        reader.read()
    except HclError:
        return []
    return reader.replaced


def _refuse_repeats(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        raise ValueError("a name is repeated")


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"not a JSON number: {name}")


def _lowered(message: str) -> str:
    """Lower the first letter of `message`, unless the message starts with a code or name."""
    return message[:1].lower() + message[1:] if message[1:2].islower() else message


#: Readers by file suffix.
FORMATS: dict[str, Load] = {".json": load_json, ".hcl": load_hcl}
