"""The fields of a struct type, for code that derives readers and rules from its annotations."""

from __future__ import annotations

from functools import cache

import msgspec


@cache
def struct_fields(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Like `msgspec.structs.fields`, which compiles all annotations again in each call."""
    return msgspec.structs.fields(kind)
