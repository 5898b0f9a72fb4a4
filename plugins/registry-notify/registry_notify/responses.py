"""What a receiver's HTTP response says about the next attempt, also if Apprise has received it."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from email.utils import parsedate_to_datetime
from functools import cache
from typing import Any, NamedTuple

#: The longest `Retry-After` that counts, so that one wrong header cannot silence the alarms.
RETRY_AFTER_S_MAX = 3600.0


class Response(NamedTuple):
    status: int
    retry_after: str  # the header, or ""

    @property
    def pause_s(self) -> float:
        """How long the receiver asks us to wait, as seconds or a date (RFC 9110, 10.2.3)."""
        asked_s = 0.0
        with suppress(ValueError, OverflowError):
            asked_s = parsedate_to_datetime(self.retry_after).timestamp() - time.time()
        with suppress(ValueError):
            asked_s = float(self.retry_after)
        return min(asked_s, RETRY_AFTER_S_MAX) if asked_s > 0 else 0.0


_recorded: ContextVar[list[Response] | None] = ContextVar("recorded", default=None)


@contextmanager
def recording() -> Iterator[list[Response]]:
    """Collect the responses that the library requests gets within this block, and only there."""
    _observe_requests()
    responses: list[Response] = []
    with _recorded.set(responses):
        yield responses


@cache
def _observe_requests() -> None:
    """Wrap `Session.send`. Apprise takes no session or hook, and its result has no headers."""
    from requests import Session  # imported here: only agents with settings need it

    send = Session.send

    def observed(*arguments: Any, **options: Any) -> Any:
        response = send(*arguments, **options)
        if (responses := _recorded.get()) is not None:
            pause = response.headers.get("Retry-After", "")
            responses.append(Response(response.status_code, pause))
        return response

    Session.send = observed  # type: ignore[method-assign]
