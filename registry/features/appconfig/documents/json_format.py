"""Reads and writes JSON."""

import json
import re
from typing import Any, Final

from registry.errors import InvalidInput
from registry.features.appconfig.documents.values import (
    Scalar,
    Untyped,
    Unwritable,
    decimal,
    for_json,
    integer,
    json_of,
)

_STRING: Final = r'("(?:[^"\\]|\\.)*+"?)'
_COMMENT: Final = re.compile(_STRING + r"|//[^\r\n]*|/\*.*?\*/|(/\*.*)", re.DOTALL)
_LAST_COMMA: Final = re.compile(_STRING + r"|,(?=\s*[\]}])", re.DOTALL)

_DECODER: Final = json.JSONDecoder(
    parse_float=decimal, parse_constant=decimal, parse_int=lambda text: integer(text, int(text))
)


def read_json(text: str) -> Any:
    """Parse JSON, allowing comments and trailing commas as .NET does. An empty file is null."""
    text = _LAST_COMMA.sub(_blanked, without_comments(text))
    try:
        return _DECODER.decode(text) if text.strip() else None
    except json.JSONDecodeError as error:
        place = f"at line {error.lineno}, column {error.colno}"
        raise InvalidInput(f"JSON is malformed ({place})") from None


def without_comments(text: str) -> str:
    return _COMMENT.sub(_blanked, text)


def _blanked(match: re.Match[str]) -> str:
    """Replace a comment or trailing comma by spaces, so that errors keep their positions."""
    return match[0] if match.lastindex else re.sub(".", " ", match[0])


def guessed(value: Any) -> Any:
    """Parse untyped text as a JSON number, boolean, null, list or mapping, if it is valid."""
    if not isinstance(value, Untyped) or not value.startswith(tuple("-0123456789tfn[{")):
        return value
    try:
        found = _DECODER.decode(value)
        write_json(found)
    except ValueError, Unwritable, RecursionError:
        return value
    return found


def write_json(tree: Any) -> bytes:
    return json_of(tree, _finite)


def _finite(value: Any) -> Any:
    if isinstance(value, Scalar) and value.kind == "nonfinite":
        raise Unwritable("JSON has no infinity or NaN: read it as yaml, or put the value in quotes")
    return for_json(value)
