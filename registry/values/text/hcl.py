"""A parser for HCL 1 and JSON, the formats of configuration files and of ACL rules.

The project has its own HCL parser, because the published Python parsers read version 2 of the
language. They reject what existing files often contain (quoted keys, several attributes on a line,
commas between them) and return expressions instead of values. The parser also finds the line of a
key in both formats, which `json` cannot do.

Rule texts come from the network, so time and memory are linear in the length of the text.
"""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any, NoReturn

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


_Token = re.Match[str]

#: Each match is one token with the white space before it. The group's name is the token's kind.
_TOKENS = TextPattern(
    r"""
    [ \t\r\n]*+ (?:
      (?P<string> "(?> [^"\\\n$]+ | \$\{ (?> (?!\$\{) [^}\n] )*+ \} | \\. | \$ )*+" )
    | (?P<mark>   [{}\[\]=:,] )
    | (?P<word>   [^\W\d][\w.\-]* )
    | (?P<number> -?(?: 0[xX][0-9a-fA-F]+ | (?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)? )
                  (?![\w.]) )
    | (?P<comment> \#[^\n]* | //[^\n]* | /\*.*?\*/ )
    | (?P<heredoc> <<(?P<dash>-?)(?P<tag>[^\W\d]\w*)[ \t\r]*\n
                   (?P<content>.*?)^[ \t]*(?P=tag)(?=[\s,\]}]|\Z) )
    | (?P<wrong>  . )
    | (?P<end>    \Z )
    )""",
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
_NOTHING = next(_TOKENS.for_text("").finditer(""))  # stands before the first token
_KEYS = ("word", "string")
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
        self._text = text
        self._tokens = _TOKENS.for_text(text).finditer(text)
        #: The next token, and its kind. The kind of a mark, such as "{", is the mark itself.
        self._ahead: _Token = _NOTHING
        self._kind = ""
        self._line = 1
        self._counted = 0  # the position up to which `_line` has counted the line breaks
        self._next()
        self._is_json = self._kind == "{"

    def read(self) -> dict[str, Any]:
        body: dict[str, Any] = self._value("", 0) if self._is_json else self._body("end", "", 0)
        self._expect("end")
        return body

    def _body(self, closing: str, path: str, depth: int) -> dict[str, Any]:
        body: dict[str, Any] = {}
        while self._kind != closing:
            if self._kind not in _KEYS:
                self._fail(f"expected a key, found {_render(self._ahead)}", self._ahead)
            line = self._line_ahead() if self._finds_lines else 0
            key = self._key()
            labels = []
            while self._kind in _KEYS:
                labels.append(self._key())
            blocks = body.get(key)
            member = self._note_key(path, key, labels, blocks, line) if line else ""
            if self._kind in ("=", ":") and not labels:
                self._next()
            elif self._kind != "{":
                expected = "a block" if labels else "= or a block"
                self._fail(f"expected {expected} after {key}", self._ahead)
            value = self._value(member, depth + len(labels))
            while labels:
                value = {labels.pop(): value}
            # A repeated object, with or without "=", is appended to a list. With `joins_lists`,
            # repeated lists are joined. Any other repeated key replaces the earlier value.
            if repeats := type(value) is dict:
                value = [value]
            else:
                repeats = self._joins_lists and type(value) is list
            if line and key in body and (self._is_json or not repeats):
                self.replaced.append((f"{path}.{key}" if path else key, line))
            if repeats and type(blocks) is list:
                blocks.extend(value)
            else:
                body[key] = value
            if self._kind == ",":
                self._next()
        return body

    def _note_key(self, path: str, key: str, labels: list[str], blocks: Any, line: int) -> str:
        """Add a key to `lines`, and return the path of its value. `blocks` is its earlier value."""
        member = f"{path}.{key}" if path else key
        self.lines.setdefault(member.casefold(), line)
        if isinstance(blocks, list) and blocks:
            member += f"[{len(blocks)}]"
            self.lines[member.casefold()] = line
        return ".".join((member, *labels))

    def _key(self) -> str:
        return self._next()["word"] if self._kind == "word" else self._unquoted(self._next())

    def _value(self, path: str, depth: int) -> Any:
        kind = self._kind
        token = self._next()
        if depth > DEPTH_MAX:
            self._fail("nested too deeply", token)
        if kind == "string":
            return self._unquoted(token)
        if kind == "{":
            body = self._body("}", path, depth + 1)
            self._next()
            return body
        if kind == "[":
            return self._list(path, depth + 1)
        if kind == "heredoc":
            return _dedent(token["content"]) if token["dash"] else token["content"]
        if kind == "number":
            return _number(token[kind])
        if kind == "word" and token[kind] in _WORDS:
            return _WORDS[token[kind]]
        self._fail(f"expected a value, found {_render(token)}", token)

    def _list(self, path: str, depth: int) -> list[Any]:
        items: list[Any] = []
        member = ""
        while self._kind != "]":
            if self._finds_lines:
                member = f"{path}[{len(items)}]"
                self.lines[member.casefold()] = self._line_ahead()
            items.append(self._value(member, depth))
            if self._kind == ",":
                self._next()
            elif self._kind != "]":
                self._fail(f"expected , or ] in a list, found {_render(self._ahead)}", self._ahead)
        self._next()
        return items

    def _unquoted(self, token: _Token) -> str:
        text = token["string"][1:-1]
        if "\\" in text:
            text = _ESCAPES.sub(partial(self._unescaped, token), text)
        return text if text.isascii() else without_surrogates(text)

    def _unescaped(self, token: _Token, escape: re.Match[str]) -> str:
        code = escape[1] or escape[2] or escape[3]
        if code or escape[4]:
            number = int(code, 16) if code else int(escape[4], 8)
            if number > 0x10FFFF:
                self._fail("an escape beyond the last character", token)
            return chr(number)
        return _SIMPLE_ESCAPES.get(escape[5], escape[5])

    def _expect(self, kind: str) -> None:
        is_expected = self._kind == kind
        token = self._next()
        if not is_expected:
            self._fail(f"expected {kind}, found {_render(token)}", token)

    def _next(self) -> _Token:
        """Take the next token. At the end of the input, "end" is returned again and again."""
        taken = self._ahead
        for token in self._tokens:
            kind = token.lastgroup or ""
            if kind == "mark":
                kind = token[kind]
            elif kind == "comment":
                continue
            elif kind == "wrong":
                self._fail(f"unexpected {literal(token[kind])}", token)
            self._ahead = token
            self._kind = kind
            break
        return taken

    def _line_ahead(self) -> int:
        position = _start(self._ahead)
        self._line += self._text.count("\n", self._counted, position)
        self._counted = position
        return self._line

    def _fail(self, reason: str, token: _Token) -> NoReturn:
        at = _start(token)
        raise HclError(reason, line_at(self._text, at), at - self._text.rfind("\n", 0, at))


def _start(token: _Token) -> int:
    return token.start(token.lastgroup or 0)


def validate_clear(text: str) -> None:
    """Raise `InvalidText` for what `HclReader` accepts, but probably not as it was meant.

    The reader itself must stay as it is, because stored policies depend on it.
    """
    if "\\" not in text and not _LONE_RETURN.search(text):
        return
    is_json = text.lstrip().startswith("{")
    for match in _TOKENS.for_text(text).finditer(text):
        if match["string"]:
            escapes = (each for each in _ANY_ESCAPE.finditer(match[0]) if each[1])
            if unknown := next((it for it in escapes if not (is_json and it[1] == "/")), None):
                reason = r"this backslash begins no escape; write a backslash in a string as \\"
                raise InvalidText(reason, line_at(text, match.start() + unknown.start()))
        elif (said := match["comment"]) and not said.startswith("/*") and _LONE_RETURN.search(said):
            reason = "this comment hides the next lines, because they end in CR; save them with LF"
            raise InvalidText(reason, line_at(text, _start(match)))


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
        found = match[match.lastgroup or 0]
        if match["comment"]:
            comments.append(found.rstrip())
        elif found and (words or found != ","):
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
    return _DESCRIPTIONS.get(token.lastgroup or "") or literal(token["mark"])
