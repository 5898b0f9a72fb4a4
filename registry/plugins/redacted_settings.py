"""The settings of plugins for reports, with secrets hidden.

A value is shown only if the plugin has declared a field for it. So the values of a mapping, such as
HTTP headers, are hidden unless they are structs.

A field is secret if its type says so (`registry.hooks.Secret`), or if its name sounds like a secret
and its value is not a number. `registry.redaction` hides the secrets in URLs.
"""

import enum
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec
from msgspec.inspect import (
    CollectionType,
    DictType,
    Metadata,
    StructType,
    TupleType,
    UnionType,
    type_info,
)

from registry.redaction import MASK, redact_urls, sounds_secret

#: Deeper values are shown as "…".
_DEPTH_MAX = 20


def redacted_settings(settings: msgspec.Struct) -> dict[str, Any]:
    """The fields as JSON data, with the names that they have in the configuration."""
    return _struct(settings, 0)


def redacted_unread(settings: object) -> Any:
    """The names in raw settings. Without their type, any text or number may be a secret."""
    return _undeclared(settings, 0)


def _undeclared(value: object, depth: int) -> Any:
    if depth > _DEPTH_MAX:
        return "…"
    if isinstance(value, msgspec.Struct):
        return _struct(value, depth)
    if isinstance(value, Mapping):
        return {str(key): _undeclared(item, depth + 1) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_undeclared(item, depth + 1) for item in value]
    return value if isinstance(value, bool) or value in (None, "") else MASK


def _struct(struct: msgspec.Struct, depth: int) -> dict[str, Any]:
    marked = _marked(type(struct))
    fields = zip(struct.__struct_fields__, struct.__struct_encode_fields__, strict=True)
    return {
        shown: _field((name, shown), getattr(struct, name), depth, marked=name in marked)
        for name, shown in fields
    }


def _field(names: tuple[str, ...], value: object, depth: int, *, marked: bool) -> Any:
    if marked or (any(map(sounds_secret, names)) and not isinstance(value, (bool, int, float))):
        return value if value is None or value == "" else MASK
    return _value(value, depth + 1)


def _value(value: object, depth: int) -> Any:
    if depth > _DEPTH_MAX:
        return "…"
    if isinstance(value, msgspec.Struct):
        return _struct(value, depth)
    if isinstance(value, Mapping):
        return _undeclared(value, depth)
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_value(item, depth + 1) for item in value]
    if isinstance(value, enum.Enum):
        return _value(value.value, depth + 1)
    if isinstance(value, str | Path):
        return redact_urls(str(value))
    try:
        return msgspec.to_builtins(value)
    except TypeError, msgspec.ValidationError:
        return f"a value of type {type(value).__name__}"


@lru_cache(maxsize=256)
def _marked(kind: type[msgspec.Struct]) -> frozenset[str]:
    """The fields whose type is a secret or contains one."""
    info = type_info(kind)
    assert isinstance(info, StructType)
    return frozenset(field.name for field in info.fields if _is_secret(field.type))


def _is_secret(info: msgspec.inspect.Type) -> bool:
    if isinstance(info, Metadata):
        return bool((info.extra or {}).get("secret")) or _is_secret(info.type)
    if isinstance(info, UnionType):
        return any(_is_secret(each) for each in info.types)
    if isinstance(info, TupleType):
        return any(_is_secret(each) for each in info.item_types)
    if isinstance(info, CollectionType):
        return _is_secret(info.item_type)
    return isinstance(info, DictType) and _is_secret(info.value_type)
