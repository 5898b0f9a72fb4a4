"""Checks values that a plugin provides or returns against the types in `registry.hooks`.

The structs there do not check their arguments. Without this module, a wrong value would cause an
error only when it is used, long after the plugin was loaded and far from the plugin's code.
"""

import inspect
import typing
from annotationlib import Format
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from functools import cache
from types import UnionType

import msgspec

_NONE = type(None)


def field_error(item: msgspec.Struct) -> str | None:
    """The error text for the first field with a wrong type, or None if all are correct."""
    for name, kind in _fields(type(item)):
        if error := _value_error(getattr(item, name), kind):
            return f"{type(item).__name__}.{name}: {error}"
    return None


def functions_error(item: msgspec.Struct) -> str | None:
    """The error text for the first function that cannot be called as its field declares."""
    for name, kind in _fields(type(item)):
        function = getattr(item, name)
        for declared in _alternatives(kind):
            is_function = typing.get_origin(declared) is Callable and function is not None
            if is_function and (error := _call_error(function, *typing.get_args(declared))):
                return f"{type(item).__name__}.{name}: {error}"
    return None


def _call_error(function: Callable[..., object], arguments: object, result: object) -> str | None:
    is_awaited = result is typing.Any or typing.get_origin(result) in (Awaitable, Coroutine)
    if inspect.iscoroutinefunction(function) and not is_awaited:
        if typing.get_origin(result) is AsyncIterator:
            return "must be an async generator: use `yield`"
        return "must be `def`, not `async def`"
    if not isinstance(arguments, list):  # `Callable[..., T]`
        return None
    try:
        inspect.signature(function, follow_wrapped=False, annotation_format=Format.STRING).bind(
            *arguments
        )
    except ValueError:  # some functions that are written in C have no signature
        return None
    except TypeError as error:
        noun = "argument" if len(arguments) == 1 else "arguments"
        return f"must take {len(arguments)} {noun}: {error}"
    return None


def _alternatives(kind: typing.Any) -> tuple[typing.Any, ...]:
    return typing.get_args(kind) if isinstance(kind, UnionType) else (kind,)


@cache
def _fields(kind: type[msgspec.Struct]) -> list[tuple[str, typing.Any]]:
    """Names and types of the fields. Cached, because the lookup is slow."""
    return [(field.name, field.type) for field in msgspec.structs.fields(kind)]


def _value_error(value: object, kind: typing.Any) -> str | None:
    if typing.get_origin(kind) is type:
        return _type_error(value)
    arguments = _alternatives(kind)
    if any(typing.get_origin(each) is Callable for each in arguments):
        is_valid = callable(value) or (value is None and _NONE in arguments)
        return None if is_valid else f"Expected a function, got `{type(value).__name__}`"
    try:
        # Without `builtin_types`, msgspec would accept a str for bytes, as base64.
        msgspec.convert(value, kind, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        if typing.get_origin(kind) is typing.Literal:
            return f"{error}; available: {', '.join(map(str, typing.get_args(kind)))}"
        return str(error)
    return None


def _type_error(value: object) -> str | None:
    """The error text unless `value` is a type that msgspec can convert to."""
    if not (isinstance(value, type | typing.NewType) or typing.get_origin(value)):
        return f"Expected a type, got `{type(value).__name__}`"
    try:
        msgspec.json.Decoder(value)
    except Exception as error:  # this evaluates the plugin's annotations
        return str(error)
    return None
