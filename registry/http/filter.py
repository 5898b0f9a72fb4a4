"""The `?filter=` expressions of listings (compatibility.md, section 1.12).

    Service.Port == 80 and (Node.Meta.os == linux or "v1" in Service.Tags) and not Checks is empty

`filter.lark` has the grammar. An expression is compiled to a function that takes an item as plain
data with the API's field names and returns a boolean. The fields and their types follow from the
type of the items. Compiling raises an error if an operator or a value does not fit the type of the
field, even if no item has that field.

A selector that passes through a list of objects matches if any of them matches. If a map lacks the
key, `==` and `in` are false, and all other operators are true, even `matches`, as in Consul.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache, lru_cache
from importlib.resources import files
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from registry.errors import Rejected
from registry.goflags import BOOLEANS
from registry.http.api import HttpError
from registry.state.mesh.settings import SETTINGS
from registry.state.regexp import PatternError, compile_pattern
from registry.values.quote import quote

if TYPE_CHECKING:
    from lark import Lark, Tree

Predicate = Callable[[Mapping[str, Any]], bool]

#: Longest expression in characters, and deepest nesting of `not` and parentheses.
LENGTH_MAX, DEPTH_MAX = 8192, 64

TOO_LARGE = "Bad request: the filter expression is too large"

_PREFIX = "Failed to create boolean expression evaluator: "


class ListOf(msgspec.Struct, frozen=True):
    """A list of objects."""

    item: Mapping[str, Any]


class MapOf(msgspec.Struct, frozen=True):
    """A map from text to values of one kind."""

    item: Any


#: Type of a field: `str`, `int`, `bool` or `list` (of texts), the fields of an object, a list or a
#: map.
FilterField = type | Mapping[str, Any] | ListOf | MapOf
Selectors = Mapping[str, FilterField]

#: Fields of items that an expression cannot select, like all untyped ones.
_UNSELECTABLE = {"CreateIndex", "ModifyIndex", "ContentHash", "Ports", "ServicePorts"}


@cache
def selectors_of(kind: type) -> Selectors:
    """Return the fields that an expression can select in items of a type."""
    hints = get_type_hints(kind, include_extras=True)
    names = getattr(kind, "__struct_encode_fields__", hints)
    return _selectable(zip(names, map(_field_of, hints.values()), strict=True))


def _selectable(fields: Iterable[tuple[str, FilterField | None]]) -> Selectors:
    return {name: field for name, field in fields if field and name not in _UNSELECTABLE}


def _field_of(hint: Any) -> FilterField | None:
    """Return the type of a field with this annotation, or None if it is untyped."""
    if hint in (str, int, bool, Any):
        return None if hint is Any else hint
    origin, parts = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return _setting_of(parts[1])
    if origin is dict:
        return _map_of(_field_of(parts[1]))
    if origin in (list, tuple):
        return _list_of(_field_of(parts[0]))
    return _field_of(parts[0]) if parts else selectors_of(hint)  # `X | None` is X


def _setting_of(kind: str) -> FilterField | None:
    """Return the type of a mesh setting."""
    if kind not in SETTINGS:
        return {"text": str, "int": int, "bool": bool}.get(kind)
    return _selectable(
        (each.name, each.as_type(_setting_of, _list_of, _map_of)) for each in SETTINGS[kind]
    )


def _list_of(item: FilterField | None) -> FilterField | None:
    return list if item is str else ListOf(item) if isinstance(item, Mapping) else None


def _map_of(item: FilterField | None) -> FilterField | None:
    return MapOf(item) if item else None


class FilterError(Rejected):
    """The expression is invalid."""


class FilterTooLarge(FilterError):
    """The expression exceeds a limit, but may be valid."""


def _too_deep() -> FilterTooLarge:
    return FilterTooLarge(f"nested deeper than {DEPTH_MAX}")


#: Parentheses, and quoted text, in which parentheses do not count.
_NESTING = re.compile(r'"[^"]*"|`[^`]*`|[()]')


def _check_size(expression: str) -> None:
    """Raise `FilterTooLarge` for an expression that would keep the parser busy."""
    if len(expression) > LENGTH_MAX:
        raise FilterTooLarge(f"longer than {LENGTH_MAX} characters")
    depth = 0
    for found in _NESTING.finditer(expression):
        depth += {"(": 1, ")": -1}.get(found[0], 0)
        if depth > DEPTH_MAX:
            raise _too_deep()


#: Characters to strip around an expression.
_SPACES = " \t\r\n"


@lru_cache(maxsize=256)
def _parsed(expression: str) -> Tree[Any]:
    _check_size(expression)
    from lark.exceptions import LarkError

    try:
        return _parser().parse(expression.strip(_SPACES))
    except LarkError as problem:
        raise FilterError(_syntax_error(problem)) from None


def _syntax_error(problem: Any) -> str:
    """Return line, column and offset of a syntax error."""
    line, column = getattr(problem, "line", -1), getattr(problem, "column", -1)
    position = getattr(problem, "pos_in_stream", None)
    if position is None or line is None or line < 0:
        return "unexpected end of the expression"
    return f"{line}:{column} ({position}): no match found"


@cache
def _parser() -> Lark:
    """Create the parser when the first filter arrives: most agents never need it."""
    from lark import Lark

    grammar = files("registry.http").joinpath("filter.lark").read_text("utf-8")
    return Lark(grammar, parser="lalr", maybe_placeholders=False)


async def prepare_parser() -> None:
    """Create the parser in a thread if it does not exist yet: this takes 60 ms."""
    if not _parser.cache_info().currsize:
        await asyncio.to_thread(_parser)


def compile_filter(expression: str, kind: type) -> Predicate:
    """Compile an expression to a function of an item of this type, given as plain data.

    An empty expression matches every item.

    Raise `HttpError`: 500 with Consul's text for an invalid expression, or 400 if the expression
    exceeds our own limits, which Consul does not have.
    """
    if not expression:
        return lambda item: True
    try:
        return _compile(_parsed(expression), selectors_of(kind), DEPTH_MAX)
    except FilterTooLarge as problem:
        raise HttpError(400, f"{TOO_LARGE}: {problem}") from None
    except FilterError as problem:
        raise HttpError(500, f"{_PREFIX}{problem}") from None


def _compile(tree: Tree[Any], selectors: Selectors, depth: int) -> Predicate:
    if depth < 0:
        raise _too_deep()
    kind = str(tree.data)
    if kind in ("or_expression", "and_expression"):
        parts = [_compile(child, selectors, depth - 1) for child in tree.children]
        decide = any if kind == "or_expression" else all
        return lambda item: decide(part(item) for part in parts)
    if kind == "negation":
        inner = _compile(tree.children[0], selectors, depth - 1)
        return lambda item: not inner(item)
    return _compile_match(tree, selectors)


#: Operator token -> its name in error texts, its positive form, and whether it is negated.
_OPERATORS = {
    "EQUAL": ("Equal", "equal", False),
    "NOT_EQUAL": ("Not Equal", "equal", True),
    "CONTAINS": ("Contains", "in", False),
    "NOT_CONTAINS": ("Not Contains", "in", True),
    "IN": ("In", "in", False),
    "NOT_IN": ("Not In", "in", True),
    "MATCHES": ("Matches", "matches", False),
    "NOT_MATCHES": ("Not Matches", "matches", True),
    "IS_EMPTY": ("Is Empty", "empty", False),
    "IS_NOT_EMPTY": ("Is Not Empty", "empty", True),
}


def _compile_match(tree: Tree[Any], selectors: Selectors) -> Predicate:
    value: Any
    operator: Any
    selector: Any
    if str(tree.data) == "membership":
        value, operator, selector = tree.children
    elif str(tree.data) == "emptiness":
        selector, operator, value = *tree.children, None
    else:
        selector, operator, value = tree.children
    name, form, negated = _OPERATORS[operator.type]
    path = _path(selector)
    field = _resolve(path, selectors)
    if form not in _forms(field):
        # "x contains v" is the same as "v in x", and errors name the latter.
        shown = name.replace("Contains", "In")
        raise FilterError(f'Invalid match operator "{shown}" for selector {_quoted(path)}')
    test = _test(form, field, _value(value), _quoted(path))
    holds = (lambda found: not test(found)) if negated else test
    missing = form == "matches" or (form == "empty") != negated
    reader = _reader(path, selectors)
    return lambda item: reader(item, holds, missing)


def _quoted(path: tuple[str, ...]) -> str:
    return quote(".".join(path))


def _path(selector: Tree[Any]) -> tuple[str, ...]:
    parts: list[str] = []
    for child in selector.children:
        if isinstance(child, str):
            parts.append(child.removeprefix("."))
        else:
            parts.append(_unquoted(child.children[0]))
    return tuple(parts)


def _unquoted(token: Any) -> str:
    """Return the text of a quoted or backquoted token."""
    if token.type == "RAW":
        return str(token[1:-1])
    return _unescaped(str(token[1:-1]))


INVALID_TEXT = "invalid syntax"

_LETTERS = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True))
#: A backslash with a letter, a hexadecimal or octal code point, or something else.
_ESCAPE = re.compile(
    r"""\\(?: ([abfnrtv\\"]) | x([0-9a-fA-F]{2}) | u([0-9a-fA-F]{4}) | U([0-9a-fA-F]{8})
        | ([0-3][0-7]{2}) | )""",
    re.VERBOSE,
)


def _unescaped(text: str) -> str:
    """Replace the escapes of a quoted text. Raise `FilterError` for an invalid one."""
    if "\n" in text:
        raise FilterError(INVALID_TEXT)
    return _ESCAPE.sub(_character, text)


def _character(escape: re.Match[str]) -> str:
    letter, *hexadecimal, octal = escape.groups()
    if letter:
        return _LETTERS[letter]
    digits = next(filter(None, hexadecimal), "")
    number = int(digits, 16) if digits else int(octal, 8) if octal else -1
    if not 0 <= number < 0x110000 or 0xD800 <= number < 0xE000:
        raise FilterError(INVALID_TEXT)
    return chr(number)


def _value(tree: Tree[Any] | None) -> str:
    if tree is None:
        return ""
    if str(tree.data) == "bare":
        return ".".join(_path(tree.children[0]))
    token: Any = tree.children[0]
    return str(token) if token.type == "NUMBER" else _unquoted(token)


def _resolve(path: tuple[str, ...], selectors: Selectors) -> FilterField:
    """Return the type of the selected field. Raise `FilterError` if it does not exist."""
    field: Any = selectors
    for at, part in enumerate(path):
        if isinstance(field, ListOf):
            field = field.item
        if isinstance(field, MapOf):
            field = field.item
        elif isinstance(field, Mapping) and part in field:
            field = field[part]
        else:
            raise FilterError(f"Selector {_quoted(path[: at + 1])} is not valid")
    found: FilterField = field
    return found


def _forms(field: FilterField) -> tuple[str, ...]:
    """Return the positive forms of the operators that a field supports."""
    if isinstance(field, type):
        return {
            str: ("equal", "in", "matches"),
            int: ("equal",),
            bool: ("equal",),
            list: ("in", "empty"),
        }[field]
    if isinstance(field, MapOf):
        return ("in", "empty")
    return ("empty",) if isinstance(field, ListOf) else ()


def _test(form: str, field: FilterField, value: str, selector: str) -> Callable[[Any], bool]:
    """Return the test for a field's value. `selector` is already quoted."""
    if form == "empty":
        return lambda found: not found
    if form == "in":
        return lambda found: value in found
    if form == "matches":
        try:
            return compile_pattern(value).found_in
        except PatternError as problem:
            raise FilterError(
                f"Failed to compile regular expression {quote(value)}: "
                f"error parsing regexp: {problem}"
            ) from None
    wanted = _coerced(field, value, selector)
    return lambda found: bool(found == wanted)


def _coerced(field: FilterField, value: str, selector: str) -> str | int | bool:
    if field is str:
        return value
    result = BOOLEANS.get(value) if field is bool else _number(value)
    if result is None:
        parser = "ParseBool" if field is bool else "ParseInt"
        raise FilterError(
            f"Failed to coerce value {quote(value)} for selector {selector}: "
            f"strconv.{parser}: parsing {quote(value)}: invalid syntax"
        )
    return result


def _number(text: str) -> int | None:
    """Parse a 64-bit integer, decimal or with prefix 0x, 0o, 0b or 0 (octal), or return None."""
    sign, digits = (-1, text[1:]) if text.startswith("-") else (1, text.removeprefix("+"))
    if not digits.isascii() or not digits[:1].isdigit() or len(digits) > 64:
        return None
    octal = len(digits) > 1 and digits[0] == "0" and digits[1:].isdigit()
    try:
        number = sign * (int(digits, 8) if octal else int(digits, 0))
    except ValueError:
        return None
    return number if -(1 << 63) <= number < 1 << 63 else None


_Read = Callable[[Any, Callable[[Any], bool], bool], bool]


def _reader(path: tuple[str, ...], field: Any) -> _Read:
    """Return a function that finds the value at `path` in an item and applies a test to it."""
    if isinstance(field, ListOf) and path:
        inner = _reader(path, field.item)
        return lambda items, test, missing: any(inner(item, test, missing) for item in items or ())
    if not path:
        empty = field() if isinstance(field, type) else {}
        return lambda found, test, missing: test(empty if found is None else found)
    part = path[0]
    if isinstance(field, MapOf):
        below = _reader(path[1:], field.item)
        return lambda found, test, missing: (
            below(found[part], test, missing) if part in (found or ()) else missing
        )
    # A field that is omitted in an object has the empty value of its type.
    below = _reader(path[1:], field[part])
    return lambda found, test, missing: below((found or {}).get(part), test, missing)
