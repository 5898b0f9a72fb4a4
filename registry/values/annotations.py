"""Reads annotations, for code that derives readers and rules from them.

Annotations are texts, and compiling them is a noticeable part of an agent's start.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cache
from types import SimpleNamespace
from typing import Any, get_type_hints

import msgspec


@cache
def struct_fields(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Like `msgspec.structs.fields`, which compiles all annotations again in each call."""
    return msgspec.structs.fields(kind)


def return_type(function: Callable[..., Any], default: Any = None) -> Any:
    """Return the type of a function's result, without compiling the types of its parameters."""
    if "return" not in function.__annotations__:
        return default
    result = SimpleNamespace(__annotations__={"return": function.__annotations__["return"]})
    return get_type_hints(result, inspect.unwrap(function).__globals__)["return"]
