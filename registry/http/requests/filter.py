"""The errors of `?filter=` (`registry.server.reads.filters`) as HTTP statuses."""

from collections.abc import Iterator
from contextlib import contextmanager

from registry.http.api import HttpError
from registry.server.reads.filters import FilterTooLarge, InvalidFilter

TOO_LARGE = "Bad request: the filter expression is too large"


@contextmanager
def filter_errors() -> Iterator[None]:
    """Convert the errors of compiling a filter inside the `with` block to `HttpError`.

    The status is 500 with Consul's text for an invalid expression, or 400 if the expression exceeds
    our own limits, which Consul does not have.
    """
    try:
        yield
    except FilterTooLarge as error:
        raise HttpError(400, f"{TOO_LARGE}: {error}") from None
    except InvalidFilter as error:
        raise HttpError(500, f"Failed to create boolean expression evaluator: {error}") from None
