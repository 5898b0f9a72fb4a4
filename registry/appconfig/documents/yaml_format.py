"""Reads and writes YAML.

Only the parser and the emitter of PyYAML are used. PyYAML's constructor would lose the spelling of
scalars, and supports only YAML 1.1.
"""

import re
from collections.abc import Iterator
from functools import reduce
from typing import Any, Final

import yaml

from registry.appconfig.documents.values import (
    ALLOW_REPEATS,
    BYTES_MAX,
    DEPTH_MAX,
    TOO_MANY_BYTES,
    VALUES_MAX,
    Dialect,
    Scalar,
    Secret,
    Tagged,
    TypedKey,
    decimal,
    integer,
    json_of,
    text_of,
)
from registry.errors import InvalidInput
from registry.values.text.hazards import invisible_hint, line_at

_STANDARD: Final = "tag:yaml.org,2002:"
_TYPE_TAGS: Final = {_STANDARD + each for each in ("int", "float", "bool", "null")}
_KNOWN_TAGS: Final = {None, "!", *_TYPE_TAGS, *(_STANDARD + it for it in ("str", "map", "seq"))}
#: The tags that need no value. Any other lone tag is probably text, as in `password: !abc`.
_LONE_TAGS: Final = re.compile(
    r"!(reset|override|relative|GetAZs|ruby/.+)"  # Compose, MkDocs, CloudFormation, Rails
    rf"|{_STANDARD}(str|null|map|seq|set|omap|binary|python/.+|([a-z]\w*\.){{2,}}[A-Z][\w$]*)"
)

_LOADER: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_ESCAPED_PAIR: Final = re.compile(r"\\u([dD][89abAB][0-9a-fA-F]{2})\\u([dD][c-fC-F][0-9a-fA-F]{2})")
_PAIR_OR_BACKSLASH: Final = re.compile(rf"{_ESCAPED_PAIR.pattern}|\\\\")
#: The characters that are reserved, or begin an alias, an anchor or a block.
_INDICATORS: Final = frozenset("@`%*&|>")

#: A no-break space makes one text of what looks like an indented line, a list item or a pair.
_NO_BREAK: Final = "[\xa0\u2007\u202f]"
_FALSE_SPACE: Final = re.compile(f"{_NO_BREAK}.")
_FALSE_INDENT: Final = re.compile(rf"(-|[\w.-]++:)?{_NO_BREAK}.")


def _words(**values: Any) -> dict[str, Any]:
    return {it: values[word] for word in values for it in (word, word.title(), word.upper())}


_WORDS: Final = {"": None, "~": None} | _words(null=None, true=True, false=False)
_OLD_WORDS: Final = _WORDS | _words(yes=True, no=False, on=True, off=False)
_ALL_WORDS: Final = _OLD_WORDS | _words(y=True, n=False)

_NUMBER_STARTS: Final = "+-.0123456789"
_NONFINITE: Final = r"|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)"
# Does not match 0644 or 01234. They stay text, because a number would lose the leading zero.
_INTEGER: Final = re.compile(r"[-+]?(0|[1-9][0-9]*)|0x[0-9a-fA-F]+|0o[0-7]+")
_FLOAT: Final = re.compile(
    r"[-+]?((\.[0-9]+|[0-9]+\.[0-9]*)([eE][-+]?[0-9]+)?|[0-9]+[eE][-+]?[0-9]+)" + _NONFINITE
)
_OLD_INTEGER: Final = re.compile(r"[-+]?(0|[1-9][0-9]*|0x[0-9a-fA-F]+|0b[01]+|(?P<octal>0[0-7]+))")
_BASE_60: Final = re.compile(r"[-+]?[1-9][0-9]*(:[0-5]?[0-9])+")


def scalar_of(text: str, dialect: Dialect = "") -> Any:
    """Parse an unquoted YAML scalar by the rules of YAML 1.2, or of 1.1 if the dialect uses it."""
    if dialect in ("spring", "helm", "rails", "yaml-1.1"):
        return _old_scalar(text, is_go=dialect == "helm")
    if text in _WORDS:
        value = _WORDS[text]
        return value if value is None or text.islower() else Scalar("bool", text, text.lower())
    if text[0] not in _NUMBER_STARTS:
        return text
    if _INTEGER.fullmatch(text):
        return integer(text, int(text, 0))
    return decimal(text) if _FLOAT.fullmatch(text) else text


def _old_scalar(text: str, is_go: bool) -> Any:
    """Read a scalar by the rules of YAML 1.1.

    `010` becomes 8 and `on` becomes true. The original spelling is dropped, because a client that
    gets the value as a text property would misread it.
    """
    if text in (_ALL_WORDS if is_go else _OLD_WORDS):
        return _ALL_WORDS[text]
    if text[0] not in _NUMBER_STARTS:
        return text
    digits = text.replace("_", "")
    if match := _OLD_INTEGER.fullmatch(digits):
        value = int(digits, 8 if match["octal"] else 0)
    elif is_go and _INTEGER.fullmatch(digits):
        value = int(digits, 0)
    elif not is_go and _BASE_60.fullmatch(digits):
        value = reduce(lambda high, low: high * 60 + abs(int(low)), digits.split(":"), 0)
        value *= -1 if text[0] == "-" else 1
    else:
        return decimal(digits) if _FLOAT.fullmatch(digits) else text
    return integer(str(value), value)


def read_yaml(text: str, dialect: Dialect = "") -> list[Any]:
    """Parse a YAML file, and return one value for each of its documents."""
    try:
        events = yaml.parse(_with_joined_pairs(text), _LOADER)
        composer = _Composer(events, dialect)
        return [composer.document() for it in events if isinstance(it, yaml.DocumentStartEvent)]
    except yaml.YAMLError as error:
        raise InvalidInput(f"YAML is malformed: {syntax_error(error, text)}") from None


def _with_joined_pairs(text: str) -> str:
    r"""Rewrite JSON's `\ud83d\ude00` in double quotes as `\U0001f600`, which libyaml accepts."""
    if not _ESCAPED_PAIR.search(text):
        return text

    def joined(match: re.Match[str]) -> str:
        if match[1] is None:
            return match[0]
        return f"\\U{ord(bytes.fromhex(match[1] + match[2]).decode('utf-16-be')):08x}"

    # Only the scanner knows where quotes begin. It gets harmless escapes of the same length.
    harmless = _ESCAPED_PAIR.sub(r"\\u0020\\u0020", text)
    tokens: Iterator[Any] = yaml.scan(harmless, _LOADER)
    parts: list[str] = []
    at = 0
    for token in tokens:
        if getattr(token, "style", "") == '"':
            start, end = token.start_mark.index, token.end_mark.index
            parts += text[at:start], _PAIR_OR_BACKSLASH.sub(joined, text[start:end])
            at = end
    return "".join(parts) + text[at:]


def syntax_error(error: yaml.YAMLError, text: str) -> str:
    """Say what is wrong with a text, and where."""
    if (mark := getattr(error, "problem_mark", None)) is None:
        found = yaml.reader.Reader.NON_PRINTABLE.search(text)
        return (
            f"it has a control character (at line {line_at(text, found.start() if found else 0)})"
        )
    reason = f"{getattr(error, 'problem', '')}{invisible_hint(text, mark.line + 1)}"
    line = "".join(text.splitlines()[mark.line : mark.line + 1])
    if re.match(r" *\t", line) or line[mark.column :].startswith("\t"):
        reason = "the line has a tab; use spaces"
    elif isinstance(error, yaml.scanner.ScannerError):
        start = error.context_mark or mark
        first = line[start.column : start.column + 1] if start.line == mark.line else ""
        if first in _INDICATORS:
            reason = f"put text that starts with {first} in quotes"
        elif re.match(r"[dD][89a-fA-F]", line[mark.column :]) and "escape" in reason:
            reason = r"a \u escape is half of a pair"
    return f"{reason} (at line {mark.line + 1}, column {mark.column + 1})"


class _Composer:
    """Builds the values of a file's documents from the events of the parser."""

    def __init__(self, events: Iterator[Any], dialect: Dialect) -> None:
        self._events = events
        self._dialect = dialect
        #: The value of each anchor, and what it adds to `_count` and `_characters`.
        self._anchors: dict[str | None, tuple[Any, int, int]] = {}
        #: The size of the file so far, with each alias counted as a copy.
        self._count = 0
        self._characters = 0
        self._last_line = -1  # of the latest scalar

    def document(self) -> Any:
        self._anchors.clear()
        return self.value(next(self._events), 0)

    def _grow(self, event: Any, count: int, characters: int) -> None:
        self._count += count
        self._characters += characters
        if self._count > VALUES_MAX:
            raise _error(event, f"it has over {VALUES_MAX} values, with each alias as a copy")
        if self._characters > BYTES_MAX:
            raise _error(event, TOO_MANY_BYTES)

    def value(self, event: Any, depth: int) -> Any:
        if depth > DEPTH_MAX:
            raise _error(event, f"it is nested deeper than {DEPTH_MAX}")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _error(event, "an alias has no anchor: put text that starts with * in quotes")
            value, count, characters = self._anchors[event.anchor]
            self._grow(event, count, characters)
            return value
        count, characters = self._count, self._characters
        self._grow(event, 1, len(getattr(event, "value", "")) + len(event.tag or ""))
        if isinstance(event, yaml.ScalarEvent):
            value = self._scalar(event)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [self.value(each, depth + 1) for each in self._until_end()]
        else:
            value = self._mapping(depth + 1)
        if event.tag not in _KNOWN_TAGS:
            value = Tagged(event.tag, value)
        if event.anchor:
            self._anchors[event.anchor] = value, self._count - count, self._characters - characters
        return value

    def _until_end(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _scalar(self, event: Any) -> Any:
        begins_line = event.start_mark.line != self._last_line
        self._last_line = event.start_mark.line
        false_space = _FALSE_INDENT if begins_line else _FALSE_SPACE
        if not (event.style or event.value.isascii()) and false_space.match(event.value):
            advice = "replace it by a space, or put the text in quotes"
            raise _error(event, f"a no-break space stands where YAML needs a space: {advice}")
        if event.tag and not (event.value or event.style or _LONE_TAGS.fullmatch(event.tag)):
            advice = 'put text that starts with ! in quotes, or write "" after a real tag'
            raise _error(event, f"a tag has no value: {advice}")
        if (event.style or event.tag) and event.tag not in _TYPE_TAGS:
            return event.value
        value = scalar_of(event.value, self._dialect)
        is_float = event.tag == f"{_STANDARD}float" and type(value) is int
        return decimal(f"{value}.0") if is_float else value

    def _mapping(self, depth: int) -> dict[str, Any]:
        found: dict[str, Any] = {}
        own: set[str] = set()
        for event in self._until_end():
            key = self._key(event, depth)
            value = self.value(next(self._events), depth)
            if key == "<<" and not getattr(event, "style", ""):
                for base in value if isinstance(value, list) else [value]:
                    if not isinstance(base, dict):
                        raise _error(event, "<< needs a mapping")
                    found |= {name: each for name, each in base.items() if name not in found}
            elif key in own and self._dialect not in ALLOW_REPEATS:
                raise _error(event, "a name is repeated")
            else:
                found[key] = value
                own.add(key)
        return found

    def _key(self, event: Any, depth: int) -> str:
        key = self.value(event, depth)
        self._count -= 1  # a name is no value
        if isinstance(key, str):
            return key
        if isinstance(key, (dict, list, Tagged)):
            raise _error(event, "a name is not text: put it in quotes")
        canonical = json_of(key).decode()
        if self._dialect == "spring":
            return f"[{canonical}]"
        text = getattr(event, "value", canonical)
        return TypedKey(text) if _PORTABLE.fullmatch(text) else text


def _error(event: Any, reason: str) -> InvalidInput:
    return InvalidInput(f"{reason} (at line {event.start_mark.line + 1})")


#: The spellings that mean the same in YAML 1.1 and 1.2.
_PORTABLE: Final = re.compile(
    r"[-+]?(0|[1-9][0-9]*|[0-9]+\.[0-9]*([eE][-+][0-9]+)?)|0x[0-9a-fA-F]+|(?i:true|false|null)"
    + _NONFINITE
)
#: Text that some reader may take for a number, a date, a symbol or another special value.
_AMBIGUOUS: Final = re.compile(r"[-+.:0-9]|(<<|=|_[0-9_.]*)$")
_LINE_BREAK: Final = re.compile("[\n\x85\u2028\u2029]")


def write_yaml(tree: dict[str, Any]) -> bytes:
    """Write `tree` as YAML in which parsers of both YAML 1.1 and 1.2 see the same types."""
    events = [yaml.StreamStartEvent(), yaml.DocumentStartEvent(), *_events(tree)]
    events += [yaml.DocumentEndEvent(), yaml.StreamEndEvent()]
    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    text: str = yaml.emit(events, Dumper=dumper, allow_unicode=True, width=2**31 - 1)
    return text.encode()


def _events(value: Any, tag: str | None = None) -> Iterator[yaml.Event]:
    if isinstance(value, (Secret, Tagged)):
        yield from _events(value.value, getattr(value, "tag", None))
    elif isinstance(value, dict):
        yield yaml.MappingStartEvent(None, tag, not tag)
        for key, each in value.items():
            yield _scalar_event(key, None)
            yield from _events(each)
        yield yaml.MappingEndEvent()
    elif isinstance(value, list):
        yield yaml.SequenceStartEvent(None, tag, not tag)
        for each in value:
            yield from _events(each)
        yield yaml.SequenceEndEvent()
    else:
        yield _scalar_event(value, tag)


def _scalar_event(value: Any, tag: str | None) -> yaml.Event:
    text = "null" if value is None else text_of(value)
    style = None
    if isinstance(value, Scalar) and not _PORTABLE.fullmatch(text):
        if value.kind == "date":
            style = "'"
        elif value.kind == "nonfinite":
            text = f"{value.canonical[:-3]}.{value.canonical[-3:]}"
        else:
            text = value.canonical
            # A float such as 1e3 needs a tag, because YAML 1.1 reads it as text.
            tag = None if _PORTABLE.fullmatch(text) else f"{_STANDARD}float"
    elif isinstance(value, str) and not isinstance(value, TypedKey):
        if _LINE_BREAK.search(text):
            style = '"'
        elif text.lower() in _ALL_WORDS or _AMBIGUOUS.match(text) or _FALSE_INDENT.match(text):
            style = "'"
    return yaml.ScalarEvent(None, tag, (not tag, not tag), text, style=style)
