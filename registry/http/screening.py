"""Refuses the request of a new connection before the connection gets a transport.

A client opens a connection for each request that finds the others busy, and a connection costs
as much as a small write. So without this, a flood of small requests would leave no time for work.
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from registry.http.asgi import split_target
from registry.http.pipeline import RequestPipeline
from registry.http.protocol import RETRY_AFTER, ConnectionLimit, last_response
from registry.http.urgency import flow_of, urgency_of
from registry.runtime.pacing.admission import Lanes
from registry.runtime.pacing.bursts import BurstQueue
from registry.runtime.shares import CallerPath, Urgency

_HEAD_BYTES_MAX, _REQUEST_BYTES_MAX = 4 << 10, 16 << 10

_REQUEST_LINE: Final = re.compile(rb"(GET|PUT|POST|DELETE) (/\S*) HTTP/1\.[01]\r")
_HEADER: Final = re.compile(
    r"\n(content-length|transfer-encoding|x-consul-token|authorization): *([^\r]*)", re.IGNORECASE
)


class _Request(NamedTuple):
    method: str
    target: bytes
    headers: dict[str, str]  # only those of `_HEADER`
    body_bytes: int


@dataclass(frozen=True, slots=True)
class Screen:
    """Refuses only what `ApiProtocol` would refuse, and leaves everything unusual to it."""

    pipeline: RequestPipeline
    limit: ConnectionLimit
    lanes: Lanes
    bursts: BurstQueue

    def refuses(self, sock: socket.socket, caller: CallerPath, opening: int) -> bool:
        """Return True after a refusal. `opening` connections of the caller are not yet read."""
        count = self.limit.counts[caller[-1]]
        # A single one may replace a connection whose end is not yet seen.
        is_over_limit = opening and 0 < self.limit.maximum <= count
        if not (is_over_limit or self.lanes[Urgency.USUAL].has_limits()):
            return False
        if (request := _peek(sock)) is None:
            return False
        if is_over_limit:
            refusal = last_response(429, self.limit.refusal(count + 1), RETRY_AFTER)
        elif self._is_excess(request, caller, opening):
            response = self.pipeline.waited_too_long
            refusal = response.head + b"Connection: close\r\n\r\n" + response.body
        else:
            return False
        with suppress(OSError):
            sock.recv(_REQUEST_BYTES_MAX)  # closing with unread input would reset the connection
            sock.send(refusal)
        return True

    def _is_excess(self, request: _Request, caller: CallerPath, opening: int) -> bool:
        method, (path, query) = request.method, split_target(request.target)
        if (match := self.pipeline.router.route(method, path)) is None:
            return False
        pattern = match.endpoint.pattern
        lane = self.lanes[urgency_of(method, pattern, query, request.body_bytes)]
        flow = flow_of(caller, method, pattern, query, request.headers)
        return lane.refuses(flow, ahead=opening + len(self.bursts.waiting))


def _peek(sock: socket.socket) -> _Request | None:
    """Return the request if exactly one has arrived, and leave it in the socket."""
    try:
        head, is_whole, body = sock.recv(_REQUEST_BYTES_MAX, socket.MSG_PEEK).partition(b"\r\n\r\n")
    except OSError:
        return None
    if not is_whole or len(head) > _HEAD_BYTES_MAX or not (line := _REQUEST_LINE.match(head)):
        return None
    headers = {name.lower(): text for name, text in _HEADER.findall(head.decode("latin-1"))}
    if headers.get("content-length", "0") != str(len(body)) or "transfer-encoding" in headers:
        return None
    return _Request(line[1].decode(), line[2], headers, len(body))
