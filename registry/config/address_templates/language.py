"""Runs Go's template language on the addresses of a machine. `template.lark` has the grammar.

A value is a string, an integer, a boolean, an `Interface` or a list of them. Everything that Go has
and this module lacks raises a `ValueError` that names it.
"""

import json
import operator
import re
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from importlib.resources import files
from typing import Any

from lark import Lark, Token, Tree, UnexpectedCharacters, UnexpectedToken

from registry.config.address_templates.functions import (
    Function,
    address_functions,
    addresses,
    attribute,
)
from registry.config.address_templates.interfaces import Interface
from registry.config.address_templates.selectors import unknown

#: The visible variables, innermost last. The variable "." is the current value.
Scopes = list[dict[str, Any]]

_BOOLEANS = {"true": True, "false": False}
_KINDS = {str: "a string", int: "a number", bool: "a boolean", list: "a list of interfaces"}

#: The path of each field in a template -> the attribute that it returns.
_FIELDS = {
    ".Name": "name",
    ".Flags": "flags",
    ".Interface.Name": "name",
    ".Interface.Flags": "flags",
    ".SockAddr": "string",
    ".SockAddr.String": "string",
    ".SockAddr.NetIP": "address",
    ".SockAddr.Type": "type",
}


def render(text: str, host: list[Interface]) -> str:
    """Return the output of the template `text`. Raises `ValueError`."""
    functions = address_functions(host) | _GO_FUNCTIONS
    try:
        return _Run(functions).body(_parse(text, functions), [{".": host, "$": host}])
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


@cache
def _parser() -> Lark:
    grammar = files(__package__).joinpath("template.lark").read_text("utf-8")
    return Lark(grammar, parser="lalr", start="body")


def _parse(text: str, functions: dict[str, Function]) -> Tree[Token]:
    """Return the syntax tree. An unknown function is an error even in a branch that never runs."""
    parser = _parser().parse_interactive(text)
    try:
        for token in parser.iter_parse():
            if token.type == "NAME" and token not in functions and token not in _BOOLEANS:
                raise unknown("the function", token, functions)
        tree: Tree[Token] = parser.feed_eof()  # type: ignore[no-untyped-call]
    except UnexpectedCharacters as error:
        reason = "a quote is not closed" if error.char in '"`' else f"unexpected {error.char}"
        raise ValueError(f"{reason} at character {(error.pos_in_stream or 0) + 1}") from None
    except UnexpectedToken as error:
        if error.token.type == "$END":
            raise ValueError("it ends too early: }} or {{ end }} is missing") from None
        at = error.token.start_pos
        reason = "a quote is not closed" if text[at] in '"`' else f"unexpected {error.token[:20]}"
        raise ValueError(f"{' '.join(reason.split())} at character {at + 1}") from None
    return tree


class _Run:
    """Evaluates the nodes of a syntax tree; each method is named after its rule."""

    def __init__(self, functions: dict[str, Function]) -> None:
        self._functions = functions

    def body(self, node: Any, scopes: Scopes) -> str:
        output = []
        for child in node.children:
            if isinstance(child, Token):
                output.append(str(child))
            elif child.data == "branch":
                output.append(self.branch(child, scopes))
            else:
                value = self.pipeline(child, scopes)
                output.append("" if _declaration(child) else _text(value))
        return "".join(output)

    def branch(self, node: Any, scopes: Scopes) -> str:
        keyword, pipeline, body, *otherwise = node.children
        scopes = [*scopes, {}]
        value = self.pipeline(pipeline, scopes)
        if keyword == "range" and not isinstance(value, list):
            raise ValueError(f"range needs a list of interfaces, not {_kind(value)}")
        if not value:
            return "".join(getattr(self, each.data)(each, [*scopes, {}]) for each in otherwise)
        if keyword != "range":
            return self.body(body, [*scopes, {".": value} if keyword == "with" else {}])
        output = []
        for index, item in enumerate(value):
            # `range $x` binds the item; `range $i, $x` binds the index and the item.
            names = reversed(re.findall(r"\$\w*", _declaration(pipeline)))
            variables = dict(zip(names, (item, index), strict=False))
            output.append(self.body(body, [*scopes, {".": item, **variables}]))
        return "".join(output)

    def pipeline(self, node: Any, scopes: Scopes) -> Any:
        declaration = _declaration(node)
        piped = list[Any]()
        for command in node.children[1:] if declaration else node.children:
            piped = [self.command(command, scopes, piped)]
        for name in re.findall(r"\$\w*", declaration):
            scope = scopes[-1] if declaration.endswith(":=") else _scope_of(name, scopes)
            scope[name] = piped[0]
        return piped[0]

    def command(self, node: Any, scopes: Scopes, piped: list[Any]) -> Any:
        first, *rest = node.children
        if first not in ("and", "or"):
            return self.operand(first, scopes, [*(self.operand(x, scopes) for x in rest), *piped])
        # `and` and `or` evaluate only as many arguments as they need.
        for each in rest:
            value = self.operand(each, scopes)
            if bool(value) == (first == "or"):
                return value
        return self.operand(first, scopes, piped or ([value] if rest else []))

    def operand(self, node: Any, scopes: Scopes, arguments: list[Any] | None = None) -> Any:
        """Return the value of one word. Only functions and methods take `arguments`."""
        arguments = arguments or []
        if isinstance(node, Tree):
            inner, closing = node.children
            return _field(self.pipeline(inner, scopes), str(closing)[1:], arguments)
        if node.type == "NAME" and node in self._functions:
            return _call(node, self._functions[node], arguments)
        if node.type == "FIELDS":
            return _field(_scope_of(".", scopes)["."], node.rstrip("."), arguments)
        if node.type == "VARIABLE":
            name, dot, path = node.partition(".")
            return _field(_scope_of(name, scopes)[name], dot + path, arguments)
        return _field(_literal(node), "", arguments)


def _declaration(pipeline: Any) -> str:
    """Return the "$name :=" at the start of a pipeline, or ""."""
    first = pipeline.children[0]
    return first if isinstance(first, Token) else ""


def _scope_of(name: str, scopes: Scopes) -> dict[str, Any]:
    for scope in reversed(scopes):
        if name in scope:
            return scope
    raise ValueError(f"the variable {name} is not defined")


def _literal(token: Token) -> object:
    if token.type == "NAME":
        return _BOOLEANS[token]
    if token.startswith("`"):
        return token[1:-1]
    with suppress(ValueError):
        if token.type == "STRING":
            return json.loads(token, strict=False)
        return int(token, 8 if re.fullmatch(r"[+-]?0\d+", token) else 0)
    remedy = "put a string with backslashes in `backquotes`" if "\\" in token else "use an integer"
    raise ValueError(f"{token} is not supported; {remedy}")


def _field(value: Any, path: str, arguments: list[Any]) -> Any:
    """Return the field of `value` at a path such as ".Name", or `value` itself for ""."""
    if path and not isinstance(value, Interface):
        raise ValueError(f"{_kind(value)} has no field {path}")
    if path == ".Attr":
        return _call(path, Function(partial(attribute, item=value), (str,)), arguments)
    if path and path not in _FIELDS:
        raise unknown("the field", path, (*_FIELDS, ".Attr"))
    if arguments:
        raise ValueError(f"{path or _kind(value)} is not a function, and takes no arguments")
    return attribute(_FIELDS[path], value) if path else value


def _call(name: str, function: Function, arguments: list[Any]) -> Any:
    types = [each for each in function.types if each is not ...]
    if len(arguments) < len(types) or (len(arguments) > len(types) and ... not in function.types):
        raise ValueError(
            f"{name} needs {len(types)} argument(s), including the one from a pipe;"
            f" it has {len(arguments)}"
        )
    for number, (argument, wanted) in enumerate(zip(arguments, types, strict=False), 1):
        if not isinstance(argument, wanted):
            raise ValueError(f"argument {number} of {name} cannot be {_kind(argument)}")
    try:
        return function.call(*arguments)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None


def _kind(value: object) -> str:
    return _KINDS.get(type(value), "an interface")


def _text(value: object) -> str:
    """Return a value's printed form. Unlike in Go, an interface prints as its plain address."""
    if isinstance(value, list):
        return addresses(value)
    if isinstance(value, Interface):
        return value.address
    return str(value).lower() if isinstance(value, bool) else str(value)


# The functions that Go gives to all templates


def _compare(test: Callable[[Any, Any], bool], first: object, *others: object) -> bool:
    for other in others:
        if type(first) is not type(other):
            raise ValueError(f"cannot compare {_kind(first)} with {_kind(other)}")
    return any(test(first, other) for other in others)


def _index(items: list[Interface], at: int) -> Interface:
    if not 0 <= at < len(items):
        raise ValueError(f"{at} is beyond the {len(items)} addresses")
    return items[at]


def _slice(value: str | list[Interface], *bounds: object) -> object:
    numbers = [each for each in bounds if isinstance(each, int)]
    limits = [0, *numbers, len(value)]
    if len(bounds) > 2 or len(numbers) < len(bounds) or limits != sorted(limits):
        raise ValueError(f"give at most two ascending numbers from 0 to {len(value)}")
    return value[limits[1] : limits[2]] if numbers else value


def _print(*values: object) -> str:
    """Concatenate the values. As in Go, put a space between two neighbouring non-strings."""
    output = []
    after_string = True
    for value in values:
        is_string = isinstance(value, str)
        output += ["" if is_string or after_string else " ", _text(value)]
        after_string = is_string
    return "".join(output)


def _printf(form: str, *values: object) -> str:
    remaining = list(values)

    def fill(match: re.Match[str]) -> str:
        if (verb := match.group()) == "%%":
            return "%"
        if verb not in ("%s", "%d", "%v"):
            raise unknown("the format", verb, ("%s", "%d", "%v", "%%"))
        if not remaining:
            raise ValueError(f"{verb} has no argument")
        value = remaining.pop(0)
        if verb != "%v" and isinstance(value, int) != (verb == "%d"):
            raise ValueError(f"{verb} cannot print {_kind(value)}")
        return _text(value)

    text = re.sub(r"%[^A-Za-z%]*.?", fill, form)
    if remaining:
        raise ValueError(f'"{form}" has too many arguments')
    return text


_SCALAR = str | int
_GO_FUNCTIONS = {
    "and": Function(lambda last: last, (object,)),  # see `_Run.command`
    "or": Function(lambda last: last, (object,)),
    "not": Function(operator.not_, (object,)),
    "eq": Function(partial(_compare, operator.eq), (_SCALAR, _SCALAR, ...)),
    **{
        name: Function(partial(_compare, getattr(operator, name)), (_SCALAR, _SCALAR))
        for name in ("ne", "lt", "le", "gt", "ge")
    },
    "len": Function(len, (str | list,)),
    "index": Function(_index, (list, int)),
    "slice": Function(_slice, (str | list, ...)),
    "print": Function(_print, (...,)),
    "println": Function(lambda *values: " ".join(map(_text, values)) + "\n", (...,)),
    "printf": Function(_printf, (str, ...)),
}
