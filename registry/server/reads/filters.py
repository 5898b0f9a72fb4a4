"""The expressions of `?filter=` and of binding rules (api-conventions.md).

    Service.Port == 80 and (Node.Meta.os == linux or "v1" in Service.Tags) and not Checks is empty

`filter.lark` has the grammar. An expression is compiled to a function that takes an API object,
or plain data with its field names, and returns a boolean. The fields and their types follow from
the type of the items. Compiling raises an error if an operator or a value does not fit the type of
the field, even if no item has that field.

A selector that passes through a list of objects matches if any of them matches. If a map lacks the
key, `==`, `in` and `is not empty` are false, and all others are true, even `matches`, as in Consul.
"""

import asyncio
import re
import threading
from collections.abc import Callable, Hashable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from importlib.resources import files
from typing import TYPE_CHECKING, Annotated, Any, cast, get_args, get_origin, get_type_hints

import msgspec

from registry.runtime.pacing.admission import run_long
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.state.regexp import (
    MEMORY_MAX,
    PatternError,
    PatternTooLarge,
    compile_pattern,
    count_classes,
    written_out_length,
)
from registry.values.proxy_settings import Setting
from registry.values.sizes import limits
from registry.values.sizes.bounded_dict import BoundedDict
from registry.values.text.goflags import BOOLEANS
from registry.values.text.quote import quote

if TYPE_CHECKING:
    from lark import Lark, Tree

Predicate = Callable[[Any], bool]

#: Longest expression in characters, and deepest nesting of `not` and parentheses.
LENGTH_MAX, DEPTH_MAX = limits.FILTER.maximum, limits.EXPRESSION_NESTING.maximum

_TOO_DEEP = f"nested deeper than {DEPTH_MAX}"


class InvalidFilter(ValueError):
    """The expression cannot be compiled. The message has the reason."""


class FilterTooLarge(InvalidFilter):
    """The expression exceeds a limit of `registry.values.sizes.limits`."""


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

#: Fields that a filter cannot select. Fields of type `Any` cannot be selected either.
_UNSELECTABLE = {"CreateIndex", "ModifyIndex", "ContentHash", "Ports", "ServicePorts"}


@cache
def selectors_of(kind: type) -> Selectors:
    """Return the fields that an expression can select in items of a type.

    `Annotated[Any, FIELDS]` stands for an object with these fields, a tuple of `Setting`.
    """
    if get_origin(kind) is Annotated:
        return cast("Selectors", _field_of(kind))
    hints = get_type_hints(kind, include_extras=True)
    names = getattr(kind, "__struct_encode_fields__", hints)
    return _selectable(zip(names, map(_field_of, hints.values()), strict=True))


def _selectable(fields: Iterable[tuple[str, FilterField | None]]) -> Selectors:
    return {name: field for name, field in fields if field and name not in _UNSELECTABLE}


def _field_of(hint: Any) -> FilterField | None:
    """Return the type of a field with this annotation, or None if it is untyped."""
    if hint in (str, int, bool, Any):
        return None if hint is Any else hint
    origin = get_origin(hint)
    parts = get_args(hint)
    if origin is Annotated:
        return _settings_of(parts[1])
    if origin is dict:
        return _map_of(_field_of(parts[1]))
    if origin in (list, tuple):
        return _list_of(_field_of(parts[0]))
    return _field_of(parts[0]) if parts else selectors_of(hint)  # `X | None` is X


_SETTING_TYPES = {"int": int, "uint": int, "bool": bool} | dict.fromkeys(
    ("text", "lower", "upper", "protocol"), str
)


def _settings_of(fields: Iterable[Setting]) -> Selectors:
    return _selectable((each.name, _setting_of(each)) for each in fields)


def _setting_of(setting: Setting) -> FilterField | None:
    one = _settings_of(setting.fields) if setting.fields else _SETTING_TYPES.get(setting.kind)
    return setting.as_type(lambda kind: one, _list_of, _map_of)


def _list_of(item: FilterField | None) -> FilterField | None:
    return list if item is str else ListOf(item) if isinstance(item, Mapping) else None


def _map_of(item: FilterField | None) -> FilterField | None:
    return MapOf(item) if item else None


#: Matches parentheses, and quoted text so that parentheses inside quotes are skipped.
_NESTING = re.compile(r'"[^"]*"|`[^`]*`|[()]')


def _validate_size(expression: str) -> None:
    """Raise `FilterTooLarge` for an expression that would keep the parser busy."""
    if len(expression) > LENGTH_MAX:
        raise FilterTooLarge(f"longer than {LENGTH_MAX} characters")
    depth = 0
    for found in _NESTING.finditer(expression):
        depth += {"(": 1, ")": -1}.get(found[0], 0)
        if depth > DEPTH_MAX:
            raise FilterTooLarge(_TOO_DEEP)


def _parsed(expression: str) -> Tree[Any]:
    _validate_size(expression)
    from lark.exceptions import LarkError

    try:
        return _parser().parse(expression.strip(" \t\r\n"))
    except LarkError as error:
        raise InvalidFilter(_syntax_error(error)) from None


def _syntax_error(error: Any) -> str:
    """Return line, column and offset of a syntax error."""
    line = getattr(error, "line", -1)
    column = getattr(error, "column", -1)
    position = getattr(error, "pos_in_stream", None)
    if position is None or line is None or line < 0:
        return "unexpected end of the expression"
    return f'{line}:{column} ({position}): write conditions such as Name == "web" or "v1" in Tags'


@cache
def _parser() -> Lark:
    """Create the parser when the first filter arrives: most agents never need it."""
    from lark import Lark

    grammar = files(__package__).joinpath("filter.lark").read_text("utf-8")
    return Lark(grammar, parser="lalr", maybe_placeholders=False)


#: One thread, so that concurrent requests create the parser only once. It also parses long filters.
_creator = ThreadPoolExecutor(1, thread_name_prefix="filters")


async def prepare_parser() -> None:
    """Create the parser in a thread if it does not exist yet: this takes 60 ms."""
    if not _parser.cache_info().currsize:
        await asyncio.get_running_loop().run_in_executor(_creator, _parser)


#: Expressions up to this length are parsed on the event loop, which takes a few milliseconds.
_SHORT_LENGTH = 512

#: A short filter is applied on the event loop if its regular expressions take at most this many
#: steps for each byte. A usual expression takes some dozens.
_CHEAP_STEPS = 128

#: The measured memory of a compiled expression, for each of its characters.
_CHARACTER_BYTES = 200

#: The estimated memory of one instruction of a regular expression.
_INSTRUCTION_BYTES = 32


class CompiledFilter(partial[bool]):
    """A `Predicate` with an estimate of its memory, without RE2's caches for matching."""

    size_bytes = 0
    #: Whether testing a few items may take too long for the event loop.
    is_costly = False
    #: Stands for this filter in cached verdicts, which must not keep the filter itself in memory.
    identity: object = None


class _Compilation(msgspec.Struct):
    """The mode of one compilation, and the regular expressions that it has compiled so far."""

    strict: bool
    patterns: int = 0
    classes: int = 0
    length: int = 0  # with repetitions written out
    instructions: int = 0
    steps_per_byte: int = 0

    def pattern_test(self, text: str) -> Predicate:
        """Compile one more pattern. The patterns of a filter share their limits."""
        self.classes += count_classes(text)
        if self.classes > (most := limits.PATTERN_CLASSES.maximum):
            raise FilterTooLarge(f"its regular expressions have more than {most} Unicode classes")
        self.length += written_out_length(text)
        if self.length > LENGTH_MAX:
            raise FilterTooLarge(
                f"longer than {LENGTH_MAX} characters, where `a{{3}}` counts as `aaa`"
            )
        try:
            pattern = compile_pattern(text)
        except PatternTooLarge as error:
            raise FilterTooLarge(error.reason) from None
        self.patterns += 1
        self.steps_per_byte += pattern.steps_per_byte
        self.instructions += pattern.instructions
        if self.instructions > (most := limits.FILTER_PATTERNS.maximum):
            raise FilterTooLarge(f"its regular expressions have more than {most} instructions")
        # A binding rule, which is `strict`, runs on the event loop whatever it costs.
        if pattern.steps_per_byte > _CHEAP_STEPS and not self.strict:
            return partial(pattern.found_in, limit=limits.FILTER_MATCH)
        return pattern.found_in


class _Compiled(threading.local):
    """The compiled expressions of each thread, by expression, type of the items and mode."""

    def __init__(self) -> None:
        self.cache = BoundedDict[Hashable, CompiledFilter](32 << 20)


_compiled = _Compiled()


async def compile_soon(expression: str, kind: type) -> CompiledFilter:
    """Like `compile_expression`, for a request: it parses a long expression in a thread."""
    if (test := _compiled.cache.use((expression, kind, False))) is not None:
        return test
    _validate_size(expression)
    await prepare_parser()
    tree = None
    if len(expression) > _SHORT_LENGTH:
        loop = asyncio.get_running_loop()
        tree = await run_long("filter", lambda: loop.run_in_executor(_creator, _parsed, expression))
    # Compiling a regular expression blocks the event loop, so queue behind other heavy work.
    await wait_for_slice(len(expression))
    return compile_expression(expression, kind, tree=tree)


def compile_expression(
    expression: str, kind: type, *, strict: bool = False, tree: Tree[Any] | None = None
) -> CompiledFilter:
    """Compile an expression to a function of an item of this type, or of its plain data.

    An empty expression matches every item. With `strict`, `matches` is false for a key that a map
    lacks. `tree` is the expression, if it is parsed already. Raises `InvalidFilter`.

    The function raises `TooLarge` if a text of the item is too long for a regular expression.
    """
    if not expression:
        return CompiledFilter(lambda item: True)
    if (test := _compiled.cache.use((expression, kind, strict))) is None:
        work = _Compilation(strict)
        tree = tree or _parsed(expression)
        test = CompiledFilter(_compile(tree, selectors_of(kind), DEPTH_MAX, work))
        test.identity = object()
        text_bytes = _CHARACTER_BYTES * len(expression)
        test.size_bytes = text_bytes + _INSTRUCTION_BYTES * work.instructions
        test.is_costly = len(expression) > _SHORT_LENGTH or work.steps_per_byte > _CHEAP_STEPS
        size_bytes = text_bytes + MEMORY_MAX * work.patterns
        _compiled.cache.put((expression, kind, strict), test, size_bytes)
    return test


def _compile(tree: Tree[Any], selectors: Selectors, depth: int, work: _Compilation) -> Predicate:
    if depth < 0:
        raise FilterTooLarge(_TOO_DEEP)
    kind = str(tree.data)
    if kind in ("or_expression", "and_expression"):
        parts = [_compile(child, selectors, depth - 1, work) for child in tree.children]
        decide = any if kind == "or_expression" else all
        return lambda item: decide(part(item) for part in parts)
    if kind == "negation":
        inner = _compile(tree.children[0], selectors, depth - 1, work)
        return lambda item: not inner(item)
    return _compile_match(tree, selectors, work)


def _compile_match(tree: Any, selectors: Selectors, work: _Compilation) -> Predicate:
    children = reversed(tree.children) if tree.data == "membership" else tree.children
    selector, token, *value = children
    # Treat "x contains v" as "v in x", which is also how error messages name it.
    operator = token.type.replace("CONTAINS", "IN")
    form = operator.replace("NOT_", "")
    negated = "NOT_" in operator
    path, field = _resolve(tuple(map(_text, selector.children)), selectors)
    if form not in _FORMS.get(field if isinstance(field, type) else type(field), ()):
        shown = operator.replace("_", " ").title()
        raise InvalidFilter(f'Invalid match operator "{shown}" for selector {_quoted(path)}')
    test = _test(form, field, _text(value[0]) if value else "", _quoted(path), work)
    holds = (lambda found: not test(found)) if negated else test
    needs_key = operator in ("EQUAL", "IN", "IS_NOT_EMPTY", "MATCHES" if work.strict else None)
    return _at_path(path, selectors, holds, missing=not needs_key)


def _quoted(path: tuple[str, ...]) -> str:
    return quote(".".join(path))


def _text(node: Any) -> str:
    """Return the text of a value or of a part of a selector. Raises `InvalidFilter`."""
    if not isinstance(node, str):  # a value without quotes is parsed like a selector
        return ".".join(map(_text, node.children))
    if node.startswith('"'):
        if "\n" in node:
            raise InvalidFilter(INVALID_TEXT)
        return _ESCAPE.sub(_character, node[1:-1])
    return node[1:-1] if node.startswith("`") else node.removeprefix(".")


INVALID_TEXT = "invalid syntax"

_LETTERS = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True))
#: An escape in a quoted string, such as \n, \x41, \u0041 or \101. The empty last alternative
#: matches an invalid escape.
_ESCAPE = re.compile(
    r"""\\(?: ([abfnrtv\\"]) | x([0-9a-fA-F]{2}) | u([0-9a-fA-F]{4}) | U([0-9a-fA-F]{8})
        | ([0-3][0-7]{2}) | )""",
    re.VERBOSE,
)


def _character(escape: re.Match[str]) -> str:
    letter, *hexadecimal, octal = escape.groups()
    if letter:
        return _LETTERS[letter]
    digits = next(filter(None, hexadecimal), "")
    number = int(digits, 16) if digits else int(octal, 8) if octal else -1
    if not 0 <= number < 0x110000 or 0xD800 <= number < 0xE000:
        raise InvalidFilter(INVALID_TEXT)
    return chr(number)


def _resolve(path: tuple[str, ...], selectors: Selectors) -> tuple[tuple[str, ...], FilterField]:
    """Return the path and type of the selected field. Raise `InvalidFilter` if it does not exist.

    After a field whose name ends in `Meta`, the rest of the path is one key, which may have dots.
    """
    field: Any = selectors
    for at, part in enumerate(path):
        if isinstance(field, ListOf):
            field = field.item
        if isinstance(field, MapOf):
            if field.item is str and path[at - 1].endswith("Meta"):
                return (*path[:at], ".".join(path[at:])), str
            field = field.item
        elif isinstance(field, Mapping) and part in field:
            field = field[part]
        else:
            raise InvalidFilter(f"Selector {_quoted(path[: at + 1])} is not valid")
    return path, field


#: Type of a field -> the operators that it supports, each also in its negated form.
_FORMS: dict[type, tuple[str, ...]] = {
    str: ("EQUAL", "IN", "MATCHES"),
    int: ("EQUAL",),
    bool: ("EQUAL",),
    list: ("IN", "IS_EMPTY"),
    MapOf: ("IN", "IS_EMPTY"),
    ListOf: ("IS_EMPTY",),
}


def _test(
    form: str, field: FilterField, value: str, selector: str, work: _Compilation
) -> Predicate:
    """Return the test for a field's value. `selector` is already quoted."""
    if form == "IS_EMPTY":
        return lambda found: not found
    if form == "IN":
        return lambda found: value in found
    if form == "MATCHES":
        try:
            return work.pattern_test(value)
        except PatternError as error:
            raise InvalidFilter(
                f"Failed to compile regular expression {quote(value)}: "
                f"error parsing regexp: {error}"
            ) from None
    wanted = _coerced(field, value, selector)
    return lambda found: bool(found == wanted)


def _coerced(field: FilterField, value: str, selector: str) -> str | int | bool:
    if field is str:
        return value
    result = BOOLEANS.get(value) if field is bool else _number(value)
    if result is None:
        parser = "ParseBool" if field is bool else "ParseInt"
        raise InvalidFilter(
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


def _at_path(path: tuple[str, ...], field: Any, test: Predicate, missing: bool) -> Predicate:
    """Apply `test` to the value at `path`. The result is `missing` if a map lacks the key."""
    if not path:
        # A field that is omitted in an object has the empty value of its type.
        empty = field() if isinstance(field, type) else {}
        return lambda found: test(empty if found is None else found)
    if isinstance(field, ListOf):
        inner = _at_path(path, field.item, test, missing)
        return lambda items: any(map(inner, items or ()))
    part = path[0]
    if isinstance(field, MapOf):
        below = _at_path(path[1:], field.item, test, missing)
        return lambda found: below(found[part]) if part in (found or ()) else missing
    below = _at_path(path[1:], field[part], test, missing)
    return lambda found: below(_field_in(found, part))


def _field_in(item: Any, name: str) -> Any:
    """Return the field that has this name in the API, or None if the item's JSON lacks it."""
    if not isinstance(item, msgspec.Struct):
        return item.get(name) if item else None
    value = getattr(item, _attributes(type(item)).get(name, ""), None)
    return None if value is msgspec.UNSET else value


@cache
def _attributes(kind: type[msgspec.Struct]) -> dict[str, str]:
    return dict(zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True))
