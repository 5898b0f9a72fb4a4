"""Decodes the JSON of a response into its type from `registry.api_objects`.

msgspec alone is not enough, for two reasons. It rejects a word that a newer agent has added to a
choice. And its import would slow the start of the commands that read only a `TypedDict`.
"""

from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import (
    Any,
    Literal,
    NoReturn,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from registry.errors import RemoteProtocolError

_JSON_NAMES: dict[type, str] = {
    dict: "an object",
    list: "a list",
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "true or false",
}

_field_types = cache(get_type_hints)


def decode[T](data: object, kind: type[T]) -> T:
    """Convert parsed JSON to `kind`. Raises `RemoteProtocolError` if it has another shape.

    A struct drops the fields that it does not know. A `TypedDict` keeps them, and raises the error
    for a missing field only when that field is read. An unknown word of a `Literal` or a `StrEnum`
    stays a string.
    """
    return cast("T", _decode(data, kind, "$"))


class Decoded[T]:
    """A decoded `value` with its `json`, so that -format=json can print all that the agent sent."""

    def __init__(self, data: Any, kind: type[T]) -> None:
        self.value = decode(data, kind)
        self.json = data


class _Fields(dict[str, Any]):
    """A JSON object at `path` in a response."""

    def __init__(self, data: object, path: str) -> None:
        super().__init__(_expect(data, dict, path))
        self._path = path

    def __missing__(self, name: str) -> NoReturn:
        raise _shape_error(f"{self._path}.{name} is missing")


def _decode(data: object, kind: Any, path: str) -> Any:
    origin = get_origin(kind)
    arguments = get_args(kind)
    if kind is Any:
        return data
    if kind in _JSON_NAMES:
        return _expect(data, kind, path)
    if origin is Literal:
        return _expect(data, type(arguments[0]), path)
    if origin in (Union, UnionType) and arguments[1:] == (NoneType,):
        return None if data is None else _decode(data, arguments[0], path)
    if origin is list:
        items = enumerate(_expect(data, list, path))
        return [_decode(item, arguments[0], f"{path}[{at}]") for at, item in items]
    if origin is dict:
        pairs = _expect(data, dict, path).items()
        return {key: _decode(item, arguments[1], f"{path}[{key!r}]") for key, item in pairs}
    if is_typeddict(kind):
        return _decode_typed_dict(data, kind, path)
    return _decode_with_msgspec(data, kind, path)


def _decode_typed_dict(data: object, kind: type, path: str) -> _Fields:
    fields = _Fields(data, path)
    for name, field_type in _field_types(kind).items():
        if name in fields:
            fields[name] = _decode(fields[name], field_type, f"{path}.{name}")
    return fields


def _decode_with_msgspec(data: object, kind: Any, path: str) -> Any:
    import msgspec

    try:
        return msgspec.convert(data, kind)
    except msgspec.ValidationError as error:
        if isinstance(kind, type) and issubclass(kind, StrEnum):
            return _expect(data, str, path)
        if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
            raise _shape_error(f"{path}: {error}") from error
    # Decode each field, which accepts a new word, or else finds the field that is wrong.
    given = _Fields(data, path)
    values = {
        field.name: _decode(given[field.encode_name], field.type, f"{path}.{field.encode_name}")
        for field in msgspec.structs.fields(kind)
        if field.required or field.encode_name in given
    }
    return kind(**values)


def _expect(data: object, kind: type, path: str) -> Any:
    if type(data) is kind or (kind is float and type(data) is int):
        return data
    raise _shape_error(f"{path} is not {_JSON_NAMES[kind]}")


def _shape_error(reason: str) -> RemoteProtocolError:
    return RemoteProtocolError(
        f"the answer has an unexpected shape ({reason}); "
        "check the address, and use the command of the agent's version"
    )
