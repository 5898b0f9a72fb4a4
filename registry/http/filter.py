"""Compiles `?filter=` (`registry.server.reading.filters`), with errors as HTTP statuses."""

from __future__ import annotations

from registry.http.api import HttpError
from registry.server.reading.filters import (
    FilterTooLarge,
    InvalidFilter,
    Predicate,
    compile_expression,
)

TOO_LARGE = "Bad request: the filter expression is too large"


def compile_filter(expression: str, kind: type) -> Predicate:
    """Compile an expression for items of this type.

    Raise `HttpError`: 500 with Consul's text for an invalid expression, or 400 if the expression
    exceeds our own limits, which Consul does not have.
    """
    try:
        return compile_expression(expression, kind)
    except FilterTooLarge as problem:
        raise HttpError(400, f"{TOO_LARGE}: {problem}") from None
    except InvalidFilter as problem:
        raise HttpError(500, f"Failed to create boolean expression evaluator: {problem}") from None
