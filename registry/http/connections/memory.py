"""Limits the memory that all connections hold together: large requests, and slowly read responses.

Each connection has limits of its own, but a client can open many. Beyond the totals, the address
that holds the most loses its largest request or response
(`registry.runtime.fairness.budget.Budget`).
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from registry.http.api import ApiResponse
from registry.runtime.fairness.budget import Budget, Claim
from registry.runtime.fairness.flow_keys import FlowKey

#: Total memory of all requests, from their first byte until they are answered.
REQUEST_BYTES_MAX: Final = 128 << 20

#: The memory limit for all responses to slow clients. A client is slow if its send buffer is full
#: at two checks in a row.
RESPONSE_BYTES_MAX: Final = 128 << 20

#: Requests up to this size, which is most of them, do not count against the memory budget.
FREE_BYTES: Final = 4096

#: The memory of the objects for one header or query parameter, raw and decoded, however short.
FIELD_BYTES: Final = 352

#: This much memory of a connection's objects is not counted. A browser's request needs less.
FREE_OBJECT_BYTES: Final = 16 << 10


def object_bytes_of(target: bytes, header_count: int, head_bytes: int) -> int:
    """Estimate the memory of the objects that a head is parsed into, without its own bytes."""
    fields = header_count + target.count(b"&") + target.count(b";")
    # One wide character makes Python store every character of a text in four bytes.
    return fields * FIELD_BYTES + 4 * head_bytes


@dataclass(slots=True)
class ClientMemory:
    """The memory budgets for the requests and responses of one HTTP server."""

    requests: Budget = field(default_factory=lambda: Budget(REQUEST_BYTES_MAX, "large requests"))
    responses: Budget = field(default_factory=lambda: Budget(RESPONSE_BYTES_MAX, "unread answers"))
    #: `id()` of a response body -> the number of slow clients that are reading it. The body's size
    #: is divided among these clients.
    readers: Counter[int] = field(default_factory=Counter)


class ConnectionMemory:
    """Charges the requests and the response of one connection to the server's memory budgets.

    When a budget is exceeded, it may call a `drop` callback, which must free that memory.
    """

    def __init__(self, shared: ClientMemory, caller: FlowKey) -> None:
        self._shared = shared
        self._caller = caller
        self.requests: Claim | None = None
        self._response: Claim | None = None
        #: `_body_id` and `_body_bytes` are the `id()` and size of the latest response body.
        #: `_counted_id` is the body under which this connection is counted in `readers`.
        self._body_id = self._body_bytes = self._counted_id = 0

    def hold_requests(self, size: int, drop: Callable[[], None]) -> None:
        if size > FREE_BYTES:
            self.requests = self.requests or Claim(self._shared.requests, self._caller, drop)
            self.requests.resize(size)
        elif self.requests is not None:
            self.release_requests()

    def release_requests(self) -> None:
        if self.requests is not None:
            self.requests.release()
            self.requests = None

    def begin_response(self, response: ApiResponse) -> None:
        """Remember the body that is about to be sent, in case the client reads it slowly."""
        self._body_id, self._body_bytes = id(response.body), len(response.body)
        if pieces := response.pieces:
            self._body_id = id(pieces[0])
            self._body_bytes += sum(map(len, pieces))

    def hold_response(self, unsent_bytes: int, drop: Callable[[], None]) -> None:
        """Charge the response to the budget. Called periodically while the send buffer is full."""
        readers = self._shared.readers
        budget = self._shared.responses
        if self._response is None:
            self._response = Claim(budget, self._caller, drop)
            self._counted_id = self._body_id
            readers[self._counted_id] += 1
            return
        # Charge this client's share of the body, plus any unsent bytes beyond the body. Those
        # belong to a stream or to an earlier response.
        size = self._body_bytes // readers[self._counted_id]
        size += max(0, unsent_bytes - self._body_bytes)
        # Cap the charge, so that a few responses of any size always fit.
        self._response.resize(min(size, budget.total // 4))

    def release_response(self) -> None:
        if self._response is not None:
            self._response.release()
            self._response = None
            self._shared.readers[self._counted_id] -= 1
            if not self._shared.readers[self._counted_id]:
                del self._shared.readers[self._counted_id]
