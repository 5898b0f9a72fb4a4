"""Reads type annotations, for code that derives parsers and rules from them."""

from annotationlib import Format, get_annotations
from collections.abc import Callable
from functools import cache
from types import NoneType
from typing import Any

import msgspec


@cache
def struct_fields(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """A cached `msgspec.structs.fields`, which would resolve all annotations at each call."""
    return msgspec.structs.fields(kind)


def return_type(function: Callable[..., Any], default: Any = None) -> Any:
    """Return the type of a function's result, even if only mypy knows those of its parameters."""
    annotations = get_annotations(function, format=Format.FORWARDREF)
    return (annotations["return"] or NoneType) if "return" in annotations else default
