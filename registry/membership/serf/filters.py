"""Query filters: they select the members that must answer a query.

A filter is a type byte and a msgpack value. Type 0 is a list of node names, which must contain the
member's name. Type 1 is a tag and an RE2 expression, which must match the tag's value. All filters
of a query must match. An unreadable filter does not match, so the member does not answer.

Source: gossip.md, section 8.5.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol, TypeAlias

import msgspec

from registry.errors import RemoteProtocolError
from registry.membership.fields import from_map, pack, text_list, to_map, unpack_prefix

_NODES = 0
_TAG = 1

#: The most names in one filter. More could not fit in a query of 1024 bytes.
_NAMES_MAX = 1024


class FilterPattern(Protocol):
    """A compiled regular expression. It must match in linear time: any member can send one."""

    def found_in(self, text: str) -> bool: ...


#: Compiles an RE2 expression, which may match anywhere in the text. Raises `ValueError`. Provided
#: by a higher layer.
PatternCompiler: TypeAlias = Callable[[str], FilterPattern]


class NodeFilter(msgspec.Struct, frozen=True):
    names: tuple[str, ...]


class TagFilter(msgspec.Struct, frozen=True):
    tag: str
    expression: str = msgspec.field(name="Expr")


Filter: TypeAlias = NodeFilter | TagFilter


def encode_filter(filter_: Filter) -> bytes:
    if isinstance(filter_, NodeFilter):
        return bytes([_NODES]) + pack(list(filter_.names))
    return bytes([_TAG]) + pack(to_map(filter_))


def decode_filter(data: bytes) -> Filter:
    """Decode a node or tag filter. Raises `RemoteProtocolError` if it is invalid."""
    value, _ = unpack_prefix(data[1:])
    if data[0] == _NODES:
        return NodeFilter(text_list(_NAMES_MAX).read("names", value))
    if data[0] == _TAG:
        return from_map(TagFilter, value)
    raise RemoteProtocolError(f"no such type of filter: {data[0]}")


def all_match(
    filters: Iterable[bytes], name: str, tags: Mapping[str, str], compile_pattern: PatternCompiler
) -> bool:
    """Whether all `filters` match the member with this name and these tags."""
    return all(_matches(data, name, tags, compile_pattern) for data in filters)


def _matches(
    data: bytes, name: str, tags: Mapping[str, str], compile_pattern: PatternCompiler
) -> bool:
    try:
        filter_ = decode_filter(data)
        if isinstance(filter_, NodeFilter):
            return name in filter_.names
        return compile_pattern(filter_.expression).found_in(tags.get(filter_.tag, ""))
    except (RemoteProtocolError, ValueError):
        return False
