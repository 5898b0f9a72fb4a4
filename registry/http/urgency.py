"""Chooses the lane and the flow of a request (`registry.runtime.pacing.admission`)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from registry.runtime.fair_queue import Flow
from registry.runtime.shares import VITAL_BYTES_MAX, CallerPath, Urgency

#: The beginnings of the patterns whose loss would end a session, an instance or the agent itself.
VITAL: Final = (
    "/v1/status/",
    "/v1/session/renew/",
    "/v1/lease/renew",
    *(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update")),
)

_STREAM: Final = "/v1/stream"
_BLOCKS: Final = re.compile(rb"(?:^|&)(?:index=[1-9]|hash=\w|wait=\d)")
_SETS_APART: Final = re.compile(rb"(?:^|&)((?:token|dc)=[^&]*|stale|cached)")


def urgency_of(method: str, pattern: str, query: bytes, body_bytes: float) -> Urgency:
    """`pattern` is that of the endpoint, or "" for the route of a plugin."""
    if pattern.startswith(VITAL) and body_bytes <= VITAL_BYTES_MAX:
        return Urgency.VITAL
    if method == "GET" and (pattern == _STREAM or (query and _BLOCKS.search(query))):
        return Urgency.BLOCKING
    return Urgency.USUAL


def flow_of(
    caller: CallerPath, method: str, pattern: str, query: bytes, headers: Mapping[str, str]
) -> Flow:
    """Requests to one endpoint differ by their token, and by the agent that answers them."""
    token = headers.get("x-consul-token") or headers.get("authorization")
    return caller, (method, pattern), (token, *_SETS_APART.findall(query)) if query else (token,)
