"""What a receiver's HTTP response says about the next attempt, also if Apprise has received it."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from email.utils import parsedate_to_datetime
from functools import partial
from types import ModuleType
from typing import Any, NamedTuple

#: The longest `Retry-After` that counts, so that one wrong header cannot silence the alarms.
RETRY_AFTER_S_MAX = 3600.0
#: The functions of the library requests that send a request.
_SENDING = ("request", "get", "head", "options", "post", "put", "patch", "delete")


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
    """Collect the responses that Apprise's loaded services get within this block.

    Apprise takes no session or hook, and its result has no headers. So the name `requests` is
    replaced in the modules of its services. The library itself, which other plugins use, stays.
    """
    import requests  # imported here: only agents with settings need it

    for name, module in sys.modules.copy().items():
        if name.startswith("apprise.plugins.") and vars(module).get("requests") is requests:
            vars(module)["requests"] = _Hooked(requests)
    responses: list[Response] = []
    with _recorded.set(responses):
        yield responses


class _Hooked:
    """Stands for the module `requests`, and gives each request a hook for its response."""

    def __init__(self, requests: ModuleType) -> None:
        self._requests = requests

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._requests, name)
        return partial(found, hooks={"response": _record}) if name in _SENDING else found


def _record(response: Any, **_: Any) -> None:
    if (responses := _recorded.get()) is not None:
        responses.append(Response(response.status_code, response.headers.get("Retry-After", "")))
