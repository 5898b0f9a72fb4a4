"""Keeps the text of a registration from changing the structure of a rendered file.

Whoever registers a service chooses its name, address, tags and metadata. Text with an unsafe
character becomes `Untrusted`: a string with the exact text, for conditions, and with a second form
for printing. Each operation of a template that makes a new string runs on both forms, so the
template's own characters in `"server " ~ name ~ ";"` stay. All other text is a plain `str`.
"""

import re
from collections.abc import Callable, Iterator, Set, ValuesView
from typing import Any, Final, Self, SupportsIndex, override

import msgspec
from jinja2.utils import Namespace

_UNSAFE: Final = re.compile(r"[^\w.:/@=\[\]-]")


class Untrusted(str):
    """Text with unsafe characters of a registration. In `printed`, each of them is `_`."""

    __slots__ = ("printed",)
    printed: str

    def __new__(cls, text: str, printed: str | None = None) -> Self:
        made = super().__new__(cls, text)
        made.printed = _UNSAFE.sub("_", text) if printed is None else printed
        return made

    @override
    def __getitem__(self, at: SupportsIndex | slice) -> str:
        return untrusted(super().__getitem__(at))

    @override
    def __iter__(self) -> Iterator[str]:
        return map(untrusted, super().__iter__())

    @override
    def __repr__(self) -> str:
        return repr(self.printed)


def untrusted(text: str) -> str:
    """Return the text of a registration as a template gets it."""
    return Untrusted(text) if _UNSAFE.search(text) else text


def printed(value: Any, replaced: set[str]) -> Any:
    """Return a value with all untrusted text in its printed form, and add that text to a set."""
    match value:
        case Untrusted():
            replaced.add(str(value))
            return value.printed
        case dict():
            return {printed(key, replaced): printed(item, replaced) for key, item in value.items()}
        case list() | Set() | ValuesView():
            return [printed(item, replaced) for item in value]
        case tuple():
            return tuple(printed(item, replaced) for item in value)
        case Namespace():
            return Namespace(printed(value._Namespace__attrs, replaced))
        case msgspec.Struct():
            return type(value)(*printed(msgspec.structs.astuple(value), replaced))
    return value


def tracked(operation: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
    """Run an operation without side effects, and keep untrusted what it makes of untrusted text.

    No argument may be an iterator, because the operation may run twice.
    """
    result = operation(*arguments, **named)
    if type(result) in (list, tuple) and arguments and isinstance(arguments[0], Untrusted):
        return type(result)(untrusted(part) if type(part) is str else part for part in result)
    if not isinstance(result, str) or isinstance(result, Untrusted) or not _UNSAFE.search(result):
        return result
    replaced: set[str] = set()
    safe_arguments, safe_named = printed((arguments, named), replaced)
    if not replaced:
        return result
    try:
        safe_result = str(operation(*safe_arguments, **safe_named))
    except Exception:  # it depends on the exact text
        return Untrusted(result)
    return result if safe_result == result else Untrusted(result, safe_result)
