"""Reads and writes JSON."""

import json
import re
from functools import partial
from typing import Any, Final

from registry.appconfig.documents.values import (
    ALLOW_REPEATS,
    TOO_MANY_VALUES,
    VALUES_MAX,
    Dialect,
    Scalar,
    Untyped,
    Unwritable,
    decimal,
    for_json,
    integer,
    json_of,
)
from registry.errors import InvalidInput
from registry.values.text.hazards import line_at
from registry.values.text.json_syntax import explained

_STRING: Final = r'("(?:[^"\\]|\\.)*+"?)'
_COMMENT: Final = re.compile(_STRING + r"|//[^\r\n]*|/\*.*?\*/|(/\*.*)", re.DOTALL)
_LAST_COMMA: Final = re.compile(_STRING + r"|,(?=\s*[\]}])", re.DOTALL)
_MAY_BE_RELAXED: Final = re.compile(r"/[/*]|,\s*+[\]}]")
_NAME_OR_BRACE: Final = re.compile(_STRING + r"(\s*+:)?|[{}]", re.DOTALL)
#: Names that stand for comments. Files repeat them on purpose.
_REMARK: Final = re.compile(r"//|#|[_$]+comment", re.IGNORECASE)

_decoder: Final = partial(
    json.JSONDecoder,
    parse_float=decimal,
    parse_constant=decimal,
    parse_int=lambda text: integer(text, int(text)),
)
_DECODER: Final = _decoder()


def read_json(text: str) -> Any:
    """Parse JSON, allowing comments and trailing commas as .NET does. An empty file is null."""
    return _decoded(text, _DECODER)


def read_json_file(text: str, dialect: Dialect = "") -> Any:
    """Like `read_json`, for a file that is being released. It must not repeat a name."""
    if dialect in ALLOW_REPEATS:
        return read_json(text)
    count = 0

    def mapping(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        nonlocal count
        if (count := count + len(pairs) + 1) > 2 * VALUES_MAX:
            raise InvalidInput(TOO_MANY_VALUES)
        if len(found := dict(pairs)) < len(pairs):
            names = [name for name, _ in pairs if not _REMARK.match(name)]
            if len(set(names)) < len(names):
                raise InvalidInput(f"a name is repeated (at line {_line_of_repeat(text)})")
        return found

    return _decoded(text, _decoder(object_pairs_hook=mapping))


def _decoded(text: str, decoder: json.JSONDecoder) -> Any:
    try:
        if _MAY_BE_RELAXED.search(text):
            text = _LAST_COMMA.sub(_blanked, without_comments(text))
        return decoder.decode(text) if text.strip() else None
    except json.JSONDecodeError as raised:
        error = explained(raised)
        place = f"at line {error.lineno}, column {error.colno}"
        raise InvalidInput(f"JSON is malformed ({place}): {error.msg}") from None


def _line_of_repeat(text: str) -> int:
    """Return the line of the first name that its object has had before."""
    seen: list[set[str]] = []
    for token in _NAME_OR_BRACE.finditer(text := without_comments(text)):
        if token[0] == "{":
            seen.append(set())
        elif token[0] == "}":
            seen.pop()
        elif token[2] and not _REMARK.match(name := json.loads(token[1])):
            if name in seen[-1]:
                return line_at(text, token.start())
            seen[-1].add(name)
    raise AssertionError("the parser has found a repeated name")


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
