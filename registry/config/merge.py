"""Merges the keys of several sources, and converts the result to typed values.

A later scalar replaces an earlier one, lists are concatenated, maps and objects are merged by
member (definitions.md).
"""

from collections.abc import Mapping
from typing import Any, get_args, get_origin

import msgspec

from registry.values.text.durations import parse_duration


def merged(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> dict[str, Any]:
    """Return a new mapping; the arguments do not change."""
    result = dict(earlier)
    for name, value in later.items():
        before = result.get(name)
        if isinstance(before, Mapping) and isinstance(value, Mapping):
            result[name] = merged(before, value)
        elif isinstance(before, (list, tuple)) and isinstance(value, (list, tuple)):
            result[name] = [*before, *value]
        else:
            result[name] = value
    return result


def flattened(values: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """Return the leaves of a nested mapping by their dotted path."""
    leaves: dict[str, Any] = {}
    for name, value in values.items():
        path = f"{above}.{name}" if above else name
        if isinstance(value, Mapping) and value:
            leaves |= flattened(value, path)
        else:
            leaves[path] = value
    return leaves


def nested(path: str, value: Any) -> dict[str, Any]:
    """Return a mapping with one leaf, at this dotted path."""
    name, _, below = path.partition(".")
    return {name: nested(below, value) if below else value}


def key_name(field: str) -> str:
    """Return a field's name or path as files spell it, including `disable_compat_1.9`."""
    return field.removesuffix("_ns").replace("_1_9", "_1.9")


def overlaid[StructT: msgspec.Struct](base: StructT, values: Mapping[str, Any]) -> StructT:
    """Return `base` with its fields replaced by the members of `values`.

    A field `x_ns` takes the duration `x`. `registry.config.decoder` has validated `values`;
    members without a field are skipped.
    """
    changes: dict[str, Any] = {}
    for field in base.__struct_fields__:
        name = key_name(field)
        if name not in values:
            continue
        if section := named_section(type(base).__annotations__.get(field)):
            changes[field] = {key: overlaid(section(), item) for key, item in values[name].items()}
        else:
            changes[field] = _typed(getattr(base, field), values[name], field.endswith("_ns"))
    return msgspec.structs.replace(base, **changes)


def with_field_of[StructT: msgspec.Struct](base: StructT, other: StructT, path: str) -> StructT:
    """Return `base` with the value that `other` has in the field at this dotted path."""
    name, _, below = path.partition(".")
    value = getattr(other, name)
    if below:
        value = with_field_of(getattr(base, name), value, below)
    return msgspec.structs.replace(base, **{name: value})


def named_section(hint: Any) -> type[msgspec.Struct] | None:
    """Return `S` if the annotation is `dict[str, S]` and `S` is a struct."""
    item: Any = get_args(hint)[1] if get_origin(hint) is dict else None
    return item if hasattr(item, "__struct_fields__") else None


def _typed(default: Any, value: Any, is_duration: bool) -> Any:
    if isinstance(default, msgspec.Struct):
        return overlaid(default, value)
    if is_duration and isinstance(value, Mapping):
        return {name: parse_duration(text) for name, text in value.items()}
    if is_duration:
        return parse_duration(value)
    return tuple(value) if isinstance(value, list) else value
