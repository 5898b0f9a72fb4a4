"""Compiles filters without an event loop."""

from registry.http.requests.filter import filter_errors
from registry.server.reads.filters import Predicate, compile_expression


def compile_filter(expression: str, kind: type) -> Predicate:
    """Return the compiled expression, or raise the `HttpError` that a request would get."""
    with filter_errors():
        return compile_expression(expression, kind)
