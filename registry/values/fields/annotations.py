"""Reads type annotations cheaply, for code that derives parsers and rules from them.

Annotations are stored as strings, and evaluating them is a noticeable part of an agent's start.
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
    """A cached `msgspec.structs.fields`, which would evaluate all annotations at each call."""
    return msgspec.structs.fields(kind)


def return_type(function: Callable[..., Any], default: Any = None) -> Any:
    """Return the type of a function's result, without compiling the types of its parameters."""
    if "return" not in function.__annotations__:
        return default
    result = SimpleNamespace(__annotations__={"return": function.__annotations__["return"]})
    return get_type_hints(result, inspect.unwrap(function).__globals__)["return"]
