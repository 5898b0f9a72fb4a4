"""Checks what a plugin's function returns, before the agent uses it."""

import inspect
import typing
from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import CoroutineType
from typing import Any

import msgspec

from registry.escapes import escape_bytes
from registry.plugins.fields import field_error


class WrongResult(TypeError):
    """A plugin's function has returned a value of the wrong type."""


def is_async(function: Any) -> bool:
    method = getattr(function, "__call__", None)  # noqa: B004 - gets the method itself
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(method)


def returning(kind: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a plain or async function, so that its result is `checked` within the call."""
    return converting(lambda result: checked(result, kind), function)


def converting(
    convert: Callable[[object], object], function: Callable[..., Any]
) -> Callable[..., Any]:
    """Wrap a plain or async function, so that its result is converted within the call.

    That belongs in the plugin's thread, because reading a generator or a mapping may run its code.
    """

    async def call_async(*arguments: object) -> object:
        return await _converted(convert, function(*arguments))

    def call(*arguments: object) -> object:
        result = function(*arguments)
        return _converted(convert, result) if inspect.iscoroutine(result) else convert(result)

    return call_async if is_async(function) else call


async def _converted(convert: Callable[[object], object], result: Awaitable[object]) -> object:
    return convert(await result)


def close_coroutine(coroutine: CoroutineType[Any, Any, Any]) -> None:
    """Close a coroutine. If it is a wrapper of `converting`, close the plugin's too."""
    if coroutine.cr_code is _converted.__code__ and coroutine.cr_frame is not None:
        close_coroutine(coroutine.cr_frame.f_locals["result"])
    coroutine.close()


def checked(result: object, kind: Any) -> Any:
    r"""Return a copy of the result that the agent can store and send. Raises `WrongResult`.

    `kind` is a class, `Mapping[str, Any]`, or `list[…]`, which takes any collection. Characters
    that UTF-8 cannot encode are written out, as in `caf\xe9`.
    """
    origin = typing.get_origin(kind) or kind
    is_collection = isinstance(result, Iterable) and not isinstance(result, str | bytes)
    if not (is_collection if origin is list else isinstance(result, origin)):
        given = "None" if result is None else type(result).__name__
        raise WrongResult(f"returned {given}, expected {_name_of(kind)}")
    if origin is list:
        assert isinstance(result, Iterable)
        return [checked(each, *typing.get_args(kind)) for each in result]
    copies: dict[int, tuple[object, object]] = {}
    result = _plain(result, copies)
    if origin is Mapping:
        _validate_keys(copy for _, copy in copies.values())
    if isinstance(result, msgspec.Struct) and (error := field_error(result)):
        raise WrongResult(error)
    return result


def _validate_keys(containers: Iterable[object]) -> None:
    """Raise `WrongResult` for a key that JSON cannot have, such as YAML's `80:` or `on:`."""
    for key in (key for each in containers if isinstance(each, dict) for key in each):
        if not isinstance(key, str):
            raise WrongResult(f"returned the key {key!a}, which must be a string")


def _name_of(kind: Any) -> str:
    if typing.get_origin(kind) is list:
        return f"a list of {_name_of(*typing.get_args(kind))}"
    return "a mapping" if typing.get_origin(kind) is Mapping else str(kind.__name__)


def _plain(value: object, copies: dict[int, tuple[object, object]]) -> object:
    """Copy a value into built-in types. `copies` has each container and its copy, by its id.

    A container is copied only once, because the aliases of YAML can repeat it a billion times.
    """
    if isinstance(value, str):
        return escape_bytes(str.__str__(value))
    if isinstance(value, bytes):
        return bytes.__bytes__(value)
    if id(value) in copies:
        return copies[id(value)][1]
    copy: object
    if isinstance(value, Mapping):
        copy = {_plain(key, copies): _plain(each, copies) for key, each in value.items()}
    elif isinstance(value, list):
        copy = [_plain(each, copies) for each in value]
    elif isinstance(value, tuple):
        make = getattr(value, "_make", tuple)  # a named tuple keeps its class
        copy = make(_plain(each, copies) for each in value)
    elif isinstance(value, msgspec.Struct):
        fields = msgspec.structs.asdict(value).items()
        copy = msgspec.structs.replace(value, **{name: _plain(it, copies) for name, it in fields})
    else:
        return value
    copies[id(value)] = value, copy
    return copy
