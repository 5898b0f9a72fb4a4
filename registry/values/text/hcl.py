"""A parser for HCL 1 and JSON, the formats of configuration files and of ACL rules.

The project has its own HCL parser, because the published Python parsers read version 2 of the
language. They reject what existing files often contain (quoted keys, several attributes on a line,
commas between them) and return expressions instead of values. The parser also finds the line of a
key in both formats, which `json` cannot do.

Rule texts come from the network, so time and memory are linear in the length of the text.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple, NoReturn

from registry.characters import SPACES, TextPattern, literal
from registry.errors import HclError, InvalidText
from registry.values.sizes import limits
from registry.values.text.hazards import line_at
from registry.values.text.quote import quote

#: Limit of nesting: deeper than any key needs, and well below the interpreter's own limit.
DEPTH_MAX = limits.EXPRESSION_NESTING.maximum


def parse_integer(digits: str) -> int | float:
    # Parse very long numbers as floats: no setting needs them, and `int` may refuse them.
    return int(digits) if len(digits) <= 40 else float(digits)


def without_surrogates(value: Any) -> Any:
    """Replace unpaired surrogates by U+FFFD: JSON can escape them, but UTF-8 cannot encode them."""
    if isinstance(value, str):
        return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if isinstance(value, list):
        return [without_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {without_surrogates(k): without_surrogates(v) for k, v in value.items()}
    return value


class _Token(NamedTuple):
    kind: str  # "word", "string", "number", "{", "}", "[", "]", "=", ":", ",", "end"
    text: str
    line: int
    column: int


_TOKENS = TextPattern(
    r"""
      (?P<skip>   [ \t\r\n]+ | \#[^\n]* | //[^\n]* | /\*.*?\*/ )
    | (?P<heredoc> <<(?P<dash>-?)(?P<tag>[^\W\d]\w*)[ \t\r]*\n
                   (?P<content>.*?)^[ \t]*(?P=tag)(?=[\s,\]}]|\Z) )
    | (?P<string> "(?> \$\{ (?> (?!\$\{) [^}\n] )*+ \} | \\. | [^"\\\n] )*+" )
    | (?P<number> -?(?: 0[xX][0-9a-fA-F]+ | (?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)? )
                  (?![\w.]) )
    | (?P<word>   [^\W\d][\w.\-]* )
    | (?P<mark>   [{}\[\]=:,] )
    | (?P<wrong>  . )
    """,
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)

_ESCAPES = re.compile(r"\\(?:u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|x([0-9a-fA-F]{2})|([0-7]{3})|(.))")
#: The group matches only in an escape that HCL does not have.
_ANY_ESCAPE = re.compile(
    r'\\(?:u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|x[0-9a-fA-F]{2}|[0-7]{3}|[abfnrtv"\\]|(.))', re.DOTALL
)
_LONE_RETURN = re.compile(r"\r[ \t]*+\S")
_BREAKS = "\n\v\f\r\x1c\x1d\x1e\x85\u2028\u2029"
_LINE = re.compile(f"[^{_BREAKS}]*+(?:\r\n|[{_BREAKS}])|[^{_BREAKS}]+")
_SIMPLE_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "a": "\a", "b": "\b", "f": "\f", "v": "\v"}
_WORDS = {"true": True, "false": False, "null": None}
_DESCRIPTIONS = {
    "end": "the end of the file",
    "word": "a word without quotes",
    "string": "a string",
    "heredoc": "a string",
    "number": "a number",
}


class HclReader:
    """Recursive descent parser for HCL 1 and JSON. It treats the members of JSON as attributes.

        body  = { key+ [ "=" | ":" ] value [","] }
        value = string | number | true | false | "{" body "}" | "[" [ value { "," value } ] "]"

    Raises `HclError`. With `finds_lines`, `lines` maps the path of each key and element to its
    line, and `replaced` lists the path and line of each key that replaces an earlier one.
    With `joins_lists`, a repeated list is added to the earlier one and does not replace it.
    """

    def __init__(self, text: str, *, finds_lines: bool = False, joins_lists: bool = False) -> None:
        self.lines: dict[str, int] = {}
        self.replaced: list[tuple[str, int]] = []
        self._finds_lines = finds_lines
        self._joins_lists = joins_lists
        self._tokens = self._scan(text)
        self._ahead = next(self._tokens)
        self._is_json = self._ahead.kind == "{"

    def read(self) -> dict[str, Any]:
        body: dict[str, Any] = self._value("", 0) if self._is_json else self._body("end", "", 0)
        self._expect("end")
        return body

    def _body(self, closing: str, path: str, depth: int) -> dict[str, Any]:
        body: dict[str, Any] = {}
        while self._ahead.kind != closing:
            first = self._ahead
            if first.kind not in ("word", "string"):
                self._fail(f"expected a key, found {_render(first)}", first)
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
            value = self._value(member, depth + len(labels))
            for label in reversed(labels):
                value = {label: value}
            # A repeated object, with or without "=", is appended to a list. With `joins_lists`,
            # repeated lists are joined. Any other repeated key replaces the earlier value.
            repeats = isinstance(value, dict) or (self._joins_lists and isinstance(value, list))
            if isinstance(value, dict):
                value = [value]
            if self._finds_lines and key in body and (self._is_json or not repeats):
                self.replaced.append((f"{path}.{key}" if path else key, first.line))
            if repeats and isinstance(blocks, list):
                blocks.extend(value)
            else:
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
        if not self._finds_lines:
            # Track key paths only if line numbers are wanted, because each member would copy its
            # path, which may be long.
            path = ""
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
        self._fail(f"expected a value, found {_render(token)}", token)

    def _list(self, path: str, depth: int) -> list[Any]:
        items: list[Any] = []
        while self._ahead.kind != "]":
            member = f"{path}[{len(items)}]"
            self.lines[member.casefold()] = self._ahead.line
            items.append(self._value(member, depth))
            if self._ahead.kind == ",":
                self._next()
            elif self._ahead.kind != "]":
                self._fail(f"expected , or ] in a list, found {_render(self._ahead)}")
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

        return str(without_surrogates(_ESCAPES.sub(replace, token.text[1:-1])))

    def _expect(self, kind: str) -> None:
        token = self._next()
        if token.kind != kind:
            self._fail(f"expected {kind}, found {_render(token)}", token)

    def _next(self) -> _Token:
        # At the end of the input, the "end" token is returned again and again.
        token, self._ahead = self._ahead, next(self._tokens, self._ahead)
        return token

    def _scan(self, text: str) -> Iterator[_Token]:
        line = 1
        line_start = 0
        for match in _TOKENS.for_text(text).finditer(text):
            kind = str(match.lastgroup)
            found = match.group()
            column = match.start() - line_start + 1
            if kind == "wrong":
                self._fail(f"unexpected {literal(found)}", _Token(kind, found, line, column))
            if kind == "heredoc":
                content = match["content"]
                yield _Token(kind, _dedent(content) if match["dash"] else content, line, column)
            elif kind != "skip":
                yield _Token(found if kind == "mark" else kind, found, line, column)
            if "\n" in found:
                line = line + found.count("\n")
                line_start = match.start() + found.rindex("\n") + 1
        yield _Token("end", "", line, len(text) - line_start + 1)

    def _fail(self, reason: str, token: _Token | None = None) -> NoReturn:
        at = token or self._ahead
        raise HclError(reason, at.line, at.column)


def validate_clear(text: str) -> None:
    """Raise `InvalidText` for what `HclReader` accepts, but probably not as it was meant.

    The reader itself must stay as it is, because stored policies depend on it.
    """
    if "\\" not in text and not _LONE_RETURN.search(text):
        return
    is_json = text.lstrip().startswith("{")
    for match in _TOKENS.for_text(text).finditer(text):
        if match.lastgroup == "string":
            escapes = (each for each in _ANY_ESCAPE.finditer(match[0]) if each[1])
            if unknown := next((it for it in escapes if not (is_json and it[1] == "/")), None):
                reason = r"this backslash begins no escape; write a backslash in a string as \\"
                raise InvalidText(reason, line_at(text, match.start() + unknown.start()))
        elif match[0].startswith(("#", "//")) and _LONE_RETURN.search(match[0]):
            reason = "this comment hides the next lines, because they end in CR; save them with LF"
            raise InvalidText(reason, line_at(text, match.start()))


def quote_hcl(text: str) -> str:
    """Quote a string for HCL. `${` is escaped, because it would start an interpolation."""
    return quote(text).replace("${", r"\u0024{")


def top_level_parts(text: str) -> Iterator[tuple[list[str], str]]:
    """Yield the comments and the text of each top-level member of a valid text.

    Comments after the last member come with an empty text. JSON is one member.
    """
    comments: list[str] = []
    words: list[str] = []
    depth = 0
    for match in _TOKENS.for_text(text).finditer(text):
        found = match.group()
        if match.lastgroup == "skip":
            comments += [found.rstrip()] if found.strip() else []
        elif words or found != ",":
            depth += (found in ("{", "[")) - (found in ("}", "]"))
            is_last = found in ("}", "]") or words[-1:] in (["="], [":"])
            words.append(found)
            if is_last and not depth:
                yield comments, " ".join(words)
                comments = []
                words = []
    if comments:
        yield comments, ""


def _dedent(content: str) -> str:
    """Remove the indentation that all lines share, for a here-document that begins with `<<-`."""
    lines = _LINE.findall(content)
    indents = [len(line) - len(line.lstrip(" \t")) for line in lines if line.strip(SPACES)]
    margin = min(indents, default=0)
    return "".join(line[margin:] for line in lines)


def _number(text: str) -> int | float:
    digits = text.lstrip("-")
    if digits[:2] in ("0x", "0X"):
        # Python refuses to print very long integers, so treat them as infinite.
        return int(text, 16) if len(digits) <= 1000 else float("inf")
    if re.fullmatch(r"[0-9]+", digits) is None:
        return float(text)
    octal = len(digits) > 1 and digits.startswith("0") and re.fullmatch(r"[0-7]+", digits)
    return int(text, 8) if octal and len(digits) <= 40 else parse_integer(text)


def _render(token: _Token) -> str:
    """Describe a token for an error. A value is not shown, because it may be a secret."""
    return _DESCRIPTIONS.get(token.kind) or literal(token.text)
