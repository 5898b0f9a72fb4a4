"""Queues or refuses a new connection by peeking at its first packet, to survive floods.

Setting up a connection only to refuse its request costs as much as a small write. Without
screening, a session renewal would wait for seconds in the kernel's backlog, behind the flood. So a
busy agent lets the request of a new connection wait in its socket (`registry.runtime.listener`).

The parsing here can be rough: a request that is served is read again by `protocol`, and a refusal
always closes the connection.
"""

import re
from functools import lru_cache
from typing import Final

from registry.http.api import decode_path
from registry.http.connections.admission import (
    HIGH_PRIORITY_PATHS,
    ConnectionLimit,
    flow_of,
    priority_of,
)
from registry.http.connections.heads import closing_response, last_response
from registry.http.dispatch.pipeline import RequestPipeline
from registry.runtime.fairness.fair_queue import Flow
from registry.runtime.fairness.flow_keys import FlowKey
from registry.runtime.fairness.priority import Priority
from registry.runtime.listener import AcceptDecision

_HEAD_BYTES_MAX: Final = 4 << 10

_REQUEST_LINE: Final = re.compile(r"(GET|PUT|POST|DELETE) (/[^ ?]*+)\??([^ ]*+) HTTP/1\.1\r")
_HEADER: Final = re.compile(
    r"\n(?i:(content-length|transfer-encoding|x-consul-token|authorization)): *([^\r]*)",
    re.ASCII,
)

_HIGH_PRIORITY: Final = "|".join(HIGH_PRIORITY_PATHS).encode()
_AREA: Final = re.compile(rb"[A-Z]++ (?!%b|/v1/stream)/v1/\w++" % _HIGH_PRIORITY)

_encoded = lru_cache(maxsize=1)(closing_response)


def area_of(packet: bytes) -> bytes | None:
    """Return the method and the start of the path, such as `PUT /v1/kv`, to group connections.

    Return None if the request may have priority (`HIGH_PRIORITY_PATHS`) or may be a blocking read.
    """
    area = _AREA.match(packet)
    return area[0] if area and packet.find(b"index=") < 0 and packet.find(b"hash=") < 0 else None


def verdict_of(
    pipeline: RequestPipeline, limit: ConnectionLimit, caller: FlowKey, packet: bytes
) -> AcceptDecision | None:
    """Decide from its first packet what a busy agent does with a new connection.

    Return None to serve it at once. Otherwise return `(flow, refusal)`: the queue in which it waits
    (None to refuse it now), and the response to send if it is refused.
    """
    kind = _classify(pipeline, caller, packet)
    if kind is None or kind[0] is Priority.HIGH:
        return None
    priority, flow = kind
    if 0 < limit.maximum <= (count := limit.counts[caller[-1]]):
        return None, last_response(429, limit.refusal(count + 1))
    if priority is Priority.BLOCKING:
        return None
    refusal = pipeline.waited_too_long
    return flow, _encoded(refusal.status, refusal.head, refusal.body)


def _classify(
    pipeline: RequestPipeline, caller: FlowKey, packet: bytes
) -> tuple[Priority, Flow] | None:
    """Return the priority and the queueing key of the request in `packet`.

    Return None unless the packet holds exactly one complete request for a core endpoint.
    """
    end = packet.find(b"\r\n\r\n", 0, _HEAD_BYTES_MAX)
    if end < 0 or not (line := _REQUEST_LINE.match(head := packet[:end].decode("latin-1"))):
        return None
    headers = {name.lower(): text for name, text in _HEADER.findall(head)}
    body_bytes = len(packet) - end - 4
    if headers.get("content-length", "0") != str(body_bytes) or "transfer-encoding" in headers:
        return None
    method = line[1]
    raw_path = line[2].encode("latin-1")
    query = line[3].encode("latin-1")
    if (match := pipeline.router.route(method, raw_path, decode_path(raw_path))) is None:
        return None
    pattern = match.endpoint.pattern
    return (
        priority_of(method, pattern, query, body_bytes),
        flow_of(caller, method, pattern, query, headers),
    )
