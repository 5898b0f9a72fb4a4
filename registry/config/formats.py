"""Readers for the two formats of configuration files: JSON and HCL 1.

Both return one mapping in the spelling of the JSON form. An HCL block becomes a list of mappings,
one for each time that its name appears. The decoder accepts a list of one mapping where it needs a
mapping, so `services { ... }` may appear once or several times.

This module has its own HCL parser, because the published Python parsers read version 2 of the
language. They reject what existing files often contain (quoted keys, several attributes on a line,
commas between them) and return expressions instead of values. The parser also finds the line of a
key in both formats, which `json` cannot do.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from registry.errors import ConfigError

Load = Callable[[Path, str], Mapping[str, Any]]

#: Limit of nesting: deeper than any key needs, and well below the interpreter's own limit.
DEPTH_MAX = 64


def load_json(path: Path, text: str) -> Mapping[str, Any]:
    """Read JSON. If a member appears twice, the last one wins, as in Go.

    Raises `ConfigError` that names file, line and column.
    """
    try:
        value = json.loads(text, parse_constant=_no_constant, parse_int=_integer)
    except json.JSONDecodeError as error:
        where = f"{path}:{error.lineno}:{error.colno}"
        raise ConfigError(f"invalid JSON: {_lowered(error.msg)}", file=where) from None
    except RecursionError:
        raise ConfigError("invalid JSON: nested too deeply", file=str(path)) from None
    except ValueError as error:
        raise ConfigError(f"invalid JSON: {_lowered(str(error))}", file=str(path)) from None
    if not isinstance(value, dict):
        raise ConfigError(
            "invalid JSON: a configuration file holds one object, {...}", file=f"{path}:1"
        )
    return dict(_without_surrogates(value))


def load_hcl(path: Path, text: str) -> Mapping[str, Any]:
    """Read HCL 1. Text that starts with `{` is read as JSON, which is valid HCL.

    Raises `ConfigError` that names file, line and column.
    """
    return load_json(path, text) if text.lstrip().startswith("{") else _Reader(text, path).read()


def line_of(text: str, path: str) -> int | None:
    """Return the line of the key `path` ("service.port", "services[1].checks[0].http").

    If the key itself is missing, this is the line of the nearest key above it, or None. A reader
    must have accepted `text`.
    """
    lines = _lines_of(text)
    wanted = path.casefold() if lines else ""
    while wanted:
        # A block that appears once has an index in the path, but none in the text.
        for spelling in (wanted, wanted.replace("[0]", "")):
            if spelling in lines:
                return lines[spelling]
        # Cut at the last separator. Keys may contain separators, but each cut makes the path
        # shorter.
        wanted = wanted[: max(wanted.rfind("."), wanted.rfind("["), 0)]
    return None


@lru_cache(maxsize=1)  # each definition in a file asks for a line
def _lines_of(text: str) -> dict[str, int]:
    """Return the line of each key, by path; empty if the text cannot be parsed."""
    try:
        reader = _Reader(text, Path())
        reader.read()
    except ConfigError:
        return {}
    return reader.lines


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"not a JSON number: {name}")


def _integer(digits: str) -> int | float:
    # No key takes longer numbers, and Python refuses to convert very long ones.
    return int(digits) if len(digits) <= 40 else float(digits)


def _lowered(message: str) -> str:
    """Lower the first letter of `message`, unless the message starts with a code or name."""
    return message[:1].lower() + message[1:] if message[1:2].islower() else message


def _without_surrogates(value: Any) -> Any:
    """Replace unpaired surrogates by U+FFFD: JSON can escape them, but UTF-8 cannot encode them."""
    if isinstance(value, str):
        return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if isinstance(value, list):
        return [_without_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {_without_surrogates(k): _without_surrogates(v) for k, v in value.items()}
    return value


class _Token(NamedTuple):
    kind: str  # "word", "string", "number", "{", "}", "[", "]", "=", ":", ",", "end"
    text: str
    line: int
    column: int


_TOKENS = re.compile(
    r"""
      (?P<skip>   [ \t\r\n]+ | \#[^\n]* | //[^\n]* | /\*.*?\*/ )
    | (?P<heredoc> <<(?P<dash>-?)(?P<tag>[^\W\d]\w*)[ \t\r]*\n
                   (?P<content>.*?)^[ \t]*(?P=tag)(?=[\s,\]}]|\Z) )
    | (?P<string> "(?: \$\{[^}\n]*\} | \\. | [^"\\\n] )*+" )
    | (?P<number> -?(?: 0[xX][0-9a-fA-F]+ | (?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)? )
                  (?![\w.]) )
    | (?P<word>   [^\W\d][\w.\-]* )
    | (?P<mark>   [{}\[\]=:,] )
    | (?P<wrong>  . )
    """,
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)

_ESCAPES = re.compile(r"\\(?:u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|x([0-9a-fA-F]{2})|([0-7]{3})|(.))")
_SIMPLE_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "a": "\a", "b": "\b", "f": "\f", "v": "\v"}
_WORDS = {"true": True, "false": False, "null": None}


class _Reader:
    """Recursive descent parser for HCL 1 and JSON. It treats the members of JSON as attributes.

        body  = { key+ [ "=" | ":" ] value [","] }
        value = string | number | true | false | "{" body "}" | "[" [ value { "," value } ] "]"

    `lines` maps the path of each key and element to its line.
    """

    def __init__(self, text: str, path: Path) -> None:
        self.lines: dict[str, int] = {}
        self._path = path
        self._tokens = self._scan(text)
        self._ahead = next(self._tokens)

    def read(self) -> dict[str, Any]:
        is_json = self._ahead.kind == "{"
        body: dict[str, Any] = self._value("", 0) if is_json else self._body("end", "", 0)
        self._expect("end")
        return body

    def _body(self, closing: str, path: str, depth: int) -> dict[str, Any]:
        body: dict[str, Any] = {}
        while self._ahead.kind != closing:
            first = self._ahead
            if first.kind not in ("word", "string"):
                self._fail(f"expected a key, found {_shown(first)}", first)
            key, *labels = self._keys()
            blocks = body.get(key)
            member = f"{path}.{key}" if path else key
            self.lines.setdefault(member.casefold(), first.line)
            if isinstance(blocks, list) and blocks:
                member += f"[{len(blocks)}]"
                self.lines[member.casefold()] = first.line
            member = ".".join((member, *labels))
            if self._ahead.kind in ("=", ":") and not labels:
                self._next()
            elif self._ahead.kind != "{":
                self._fail(f"expected {'a block' if labels else '= or a block'} after {key}")
            value = self._value(member, depth)
            for label in reversed(labels):
                value = {label: value}
            # An object may be repeated, with or without "=".
            if isinstance(value, dict):
                value = [value]
                if isinstance(blocks, list):
                    value = [*blocks, *value]
            body[key] = value
            if self._ahead.kind == ",":
                self._next()
        return body

    def _keys(self) -> list[str]:
        keys = []
        while self._ahead.kind in ("word", "string"):
            token = self._next()
            keys.append(self._unquoted(token) if token.kind == "string" else token.text)
        return keys

    def _value(self, path: str, depth: int) -> Any:
        token = self._next()
        if depth > DEPTH_MAX:
            self._fail("nested too deeply", token)
        if token.kind == "{":
            body = self._body("}", path, depth + 1)
            self._expect("}")
            return body
        if token.kind == "[":
            return self._list(path, depth + 1)
        if token.kind == "string":
            return self._unquoted(token)
        if token.kind == "heredoc":
            return token.text
        if token.kind == "number":
            return _number(token.text)
        if token.kind == "word" and token.text in _WORDS:
            return _WORDS[token.text]
        self._fail(f"expected a value, found {_shown(token)}", token)

    def _list(self, path: str, depth: int) -> list[Any]:
        items: list[Any] = []
        while self._ahead.kind != "]":
            member = f"{path}[{len(items)}]"
            self.lines[member.casefold()] = self._ahead.line
            items.append(self._value(member, depth))
            if self._ahead.kind == ",":
                self._next()
            elif self._ahead.kind != "]":
                self._fail(f"expected , or ] in a list, found {_shown(self._ahead)}")
        self._expect("]")
        return items

    def _unquoted(self, token: _Token) -> str:
        def replace(match: re.Match[str]) -> str:
            code = match.group(1) or match.group(2) or match.group(3)
            if code or match.group(4):
                number = int(code, 16) if code else int(match.group(4), 8)
                if number > 0x10FFFF:
                    self._fail("an escape beyond the last character", token)
                return chr(number)
            return _SIMPLE_ESCAPES.get(match.group(5), match.group(5))

        return str(_without_surrogates(_ESCAPES.sub(replace, token.text[1:-1])))

    def _expect(self, kind: str) -> None:
        token = self._next()
        if token.kind != kind:
            self._fail(f"expected {kind}, found {_shown(token)}", token)

    def _next(self) -> _Token:
        token, self._ahead = self._ahead, next(self._tokens, self._ahead)  # "end" repeats
        return token

    def _scan(self, text: str) -> Iterator[_Token]:
        """Yield the tokens, without comments and white space."""
        line, line_start = 1, 0
        for match in _TOKENS.finditer(text):
            kind, found = str(match.lastgroup), match.group()
            column = match.start() - line_start + 1
            if kind == "wrong":
                self._fail(f"unexpected {found!r}", _Token(kind, found, line, column))
            if kind == "heredoc":
                content = match["content"]
                yield _Token(kind, _dedent(content) if match["dash"] else content, line, column)
            elif kind != "skip":
                yield _Token(found if kind == "mark" else kind, found, line, column)
            if "\n" in found:
                line, line_start = line + found.count("\n"), match.start() + found.rindex("\n") + 1
        yield _Token("end", "", line, len(text) - line_start + 1)

    def _fail(self, reason: str, token: _Token | None = None) -> NoReturn:
        at = token or self._ahead
        raise ConfigError(f"invalid HCL: {reason}", file=f"{self._path}:{at.line}:{at.column}")


def _dedent(content: str) -> str:
    """Remove the indentation that all lines share, for a here-document that begins with `<<-`."""
    lines = content.splitlines(keepends=True)
    indents = [len(line) - len(line.lstrip(" \t")) for line in lines if line.strip()]
    margin = min(indents, default=0)
    return "".join(line[margin:] for line in lines)


def _number(text: str) -> int | float:
    digits = text.lstrip("-")
    if digits[:2].lower() == "0x":
        return int(text, 16)
    if re.fullmatch(r"[0-9]+", digits) is None:
        return float(text)
    octal = len(digits) > 1 and digits.startswith("0") and re.fullmatch(r"[0-7]+", digits)
    return int(text, 8) if octal and len(digits) <= 40 else _integer(text)


def _shown(token: _Token) -> str:
    return "the end of the file" if token.kind == "end" else repr(token.text)


#: Readers by file suffix.
FORMATS: dict[str, Load] = {".json": load_json, ".hcl": load_hcl}
