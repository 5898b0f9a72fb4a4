"""Finds the flow of a request without the parser, so that a flood costs little.

A transport, the parser and a refusal together cost as much as a small write. So a busy agent lets
the request of a new connection wait in its socket, and refuses the excess of a flow unparsed.
"""

from __future__ import annotations

import re
from typing import Final

from registry.http.pipeline import RequestPipeline
from registry.http.urgency import VITAL, flow_of, urgency_of
from registry.runtime.fair_queue import Flow
from registry.runtime.shares import CallerPath, Urgency

_HEAD_BYTES_MAX: Final = 4 << 10

_REQUEST_LINE: Final = re.compile(r"(GET|PUT|POST|DELETE) (/[^ ?]*+)\??([^ ]*+) HTTP/1\.1\r")
_HEADER: Final = re.compile(
    r"\n(?i:(content-length|transfer-encoding|connection|x-consul-token|authorization)): *([^\r]*)",
    re.ASCII,
)

_VITAL: Final = "|".join(VITAL).encode()
VITAL_REQUEST: Final = re.compile(rb"[A-Z]++ (?:%b)" % _VITAL)
_AREA: Final = re.compile(rb"[A-Z]++ (?!%b|/v1/stream)/v1/\w++" % _VITAL)


def area_of(packet: bytes) -> bytes | None:
    """Return a rough kind, such as `PUT /v1/kv`, or None if the request may have another lane."""
    area = _AREA.match(packet)
    return area[0] if area and packet.find(b"index=") < 0 and packet.find(b"hash=") < 0 else None


def classify(
    pipeline: RequestPipeline, caller: CallerPath, packet: bytes
) -> tuple[Urgency, Flow, bool] | None:
    """Return the lane, the flow, and whether the connection stays after the response.

    Return None unless the packet is exactly one ordinary request to an endpoint of the core.
    """
    end = packet.find(b"\r\n\r\n", 0, _HEAD_BYTES_MAX)
    if end < 0 or not (line := _REQUEST_LINE.match(head := packet[:end].decode("latin-1"))):
        return None
    headers = {name.lower(): text for name, text in _HEADER.findall(head)}
    body_bytes = len(packet) - end - 4
    if headers.get("content-length", "0") != str(body_bytes) or "transfer-encoding" in headers:
        return None
    method, query = line[1], line[3].encode("latin-1")
    if (match := pipeline.router.route(method, line[2].encode("latin-1"))) is None:
        return None
    pattern = match.endpoint.pattern
    return (
        urgency_of(method, pattern, query, body_bytes),
        flow_of(caller, method, pattern, query, headers),
        headers.get("connection", "keep-alive") == "keep-alive",
    )
