"""Bounds for the values in a command, and for the lengths in a query.

The type of a field can carry a bound: `flags: Unsigned`. Otherwise an integer must fit in 64 signed
bits, a float must be finite, and untyped data may be nested at most `NESTING_MAX` levels deep. It
must not contain an extension type of MessagePack.

Bounds are checked when a command is proposed, never when it is applied: a version with other bounds
may have accepted an entry of the log. Other servers may have applied that entry, and all servers
must reach the same state.
"""

import functools
import sys
import typing
from collections.abc import Iterable
from types import UnionType
from typing import Annotated, Any, Final, Union

import msgspec

from registry.values.fields.annotations import struct_fields
from registry.values.fields.bounds import Bound

#: The deepest nesting of untyped data. Without a limit, decoding could overflow the stack on some
#: servers but not on others.
NESTING_MAX: Final = 100

_INT64_MAX: Final = (1 << 63) - 1


class _Anything:
    """A placeholder type for untyped data."""


_PLAIN: Final[dict[Any, Any]] = {
    int: Annotated[int, msgspec.Meta(le=_INT64_MAX)],
    float: Annotated[float, msgspec.Meta(ge=-sys.float_info.max, le=sys.float_info.max)],
    Any: _Anything,
}


def bounds_decoder(kinds: Iterable[type[msgspec.Struct]]) -> msgspec.msgpack.Decoder[Any]:
    """A decoder for these struct types that raises `ValidationError` if a value is out of bounds.

    Use it only for this check: the decoded object is not a command.
    """
    bounded: Any = Union[tuple(map(_bounded, kinds))]  # noqa: UP007 - built from a tuple
    return msgspec.msgpack.Decoder(bounded, dec_hook=_validate_nesting)


def length_error(query: msgspec.Struct) -> str | None:
    """The error if a field of a query is longer than its `Bound` allows, or None."""
    for name, most in _length_bounds(type(query)):
        if len(getattr(query, name)) > most:
            return f"the length of `{name}` is over {most}"
    return None


@functools.cache
def _length_bounds(kind: type[msgspec.Struct]) -> list[tuple[str, int]]:
    return [
        (field.name, mark.meta.max_length)
        for field in struct_fields(kind)
        for mark in typing.get_args(field.type)
        if isinstance(mark, Bound) and mark.meta.max_length is not None
    ]


@functools.cache
def _bounded(kind: Any) -> Any:
    """The same type with its bounds as `msgspec.Meta`, which decoders enforce."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return _bounded_struct(kind)
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin is Annotated:
        bounds = [mark.meta for mark in arguments[1:] if isinstance(mark, Bound)]
        if not bounds:
            return _bounded(arguments[0])
        plain = arguments[0] if arguments[0] in _PLAIN else _bounded(arguments[0])
        return Annotated[plain, *bounds]
    if origin in (Union, UnionType):
        return Union[tuple(map(_bounded, arguments))]  # noqa: UP007 - built from a tuple
    if origin is not None:
        return origin[tuple(map(_bounded, arguments))]
    return _PLAIN.get(kind, kind)


def _bounded_struct(kind: type[msgspec.Struct]) -> type[msgspec.Struct]:
    config = kind.__struct_config__
    fields = [
        (field.name, _bounded(field.type), msgspec.field(default=None))
        if not field.required
        else (field.name, _bounded(field.type))
        for field in struct_fields(kind)
    ]
    return msgspec.defstruct(
        kind.__name__,
        fields,
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        kw_only=True,
    )


def _validate_nesting(kind: type, value: Any) -> _Anything:
    """The decoder's hook for untyped data. Raises `ValueError` if the data is nested too deeply."""
    level = [value]
    for _ in range(NESTING_MAX):
        level = [part for each in level for part in _parts(each)]
        if not level:
            return _Anything()
    raise ValueError(f"Nested more than {NESTING_MAX} deep")


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, msgspec.msgpack.Ext):  # its text would differ from server to server
        raise ValueError("An extension type of MessagePack is not allowed")
    return value if isinstance(value, list) else ()
