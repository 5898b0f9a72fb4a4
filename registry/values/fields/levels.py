"""The feature level that a command, query or call needs, by its type and the fields that it sets.

During an upgrade, an older server would silently drop fields that it does not know. So each new
field or message declares a feature level, and is used only once the servers have that level:

    owner: Annotated[str, Since(2)] = ""     # a field, at any depth
    level = 2                                # a command, a query, a call or a member of a union

`registry.state.level` explains where the needed level is compared with the levels of the servers.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any, Final, NamedTuple, get_args, get_origin

import msgspec

from registry.values.fields.annotations import struct_fields


@dataclass(frozen=True, slots=True)
class Since:
    """Marks a field: any value but its default needs this feature level."""

    level: int


class Advisory:
    """Marks a field of a call or a result that only advises people or a cache, and needs no level.

    Older agents ignore it or leave it empty. It must not be stored, or change any result.
    """


class Need(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A feature level, and the name of the type or field that needs it."""

    level: int
    name: str = ""


NO_NEED: Final = Need(1)


class _Field(NamedTuple):
    name: str
    default: Any
    need: Need


def need_of(value: Any) -> Need:
    """Return the highest feature level that a struct or anything in it needs.

    For speed, it skips the fields whose types cannot contain anything that declares a level.
    """
    kind: Any = type(value)
    level = getattr(kind, "level", 1)
    need = Need(level, kind.__name__) if type(level) is int and level > 1 else NO_NEED
    for field in _fields_to_read(kind):
        if (part := getattr(value, field.name)) != field.default:
            need = max(need, field.need, *map(need_of, _structs_in(part)))
    return need


def level_of_field(field: msgspec.structs.FieldInfo) -> int:
    """The level that a field declares, or 1."""
    marks = getattr(field.type, "__metadata__", ())
    return next((mark.level for mark in marks if isinstance(mark, Since)), 1)


@cache
def _fields_to_read(kind: type[msgspec.Struct]) -> tuple[_Field, ...]:
    found = []
    for field in struct_fields(kind):
        level = level_of_field(field)
        if level > 1 or _may_have_need(field.type, {kind}):
            factory = field.default_factory
            default = field.default if factory is msgspec.NODEFAULT else factory()
            need = Need(level, f"{kind.__name__}.{field.name}") if level > 1 else NO_NEED
            found.append(_Field(field.name, default, need))
    return tuple(found)


def _may_have_need(hint: Any, outer: set[type]) -> bool:
    if origin := get_origin(hint):  # such as `list[Node]` or `Command[T]`
        return any(_may_have_need(it, outer) for it in (origin, *get_args(hint)))
    if not (isinstance(hint, type) and issubclass(hint, msgspec.Struct)):
        return False
    # For a base class such as `Command`, or a recursive type, the level depends on the value.
    if hint in outer or hint.__subclasses__() or type(getattr(hint, "level", None)) is int:
        return True
    return any(
        level_of_field(field) > 1 or _may_have_need(field.type, outer | {hint})
        for field in struct_fields(hint)
    )


def _structs_in(value: Any) -> Iterator[msgspec.Struct]:
    if isinstance(value, msgspec.Struct):
        yield value
    elif isinstance(value, dict | list | tuple | set | frozenset):
        parts: Iterable[Any] = value.values() if isinstance(value, dict) else value
        for part in parts:
            yield from _structs_in(part)
