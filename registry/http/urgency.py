"""Chooses the lane of a request (`registry.runtime.pacing.admission`) from its head."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from registry.runtime.shares import VITAL_BYTES_MAX, Urgency

#: The beginnings of the patterns whose loss would end a session, an instance or the agent itself.
VITAL: Final = (
    "/v1/status/",
    "/v1/session/renew/",
    "/v1/lease/renew",
    *(f"/v1/agent/check/{verb}/" for verb in ("pass", "warn", "fail", "update")),
)

_BLOCKS: Final = re.compile(rb"(?:^|&)(?:index=[1-9]|hash=\w|wait=\d)")


def urgency_of(method: str, pattern: str, query: bytes, headers: Mapping[str, str]) -> Urgency:
    """`pattern` is that of the endpoint, or "" for the route of a plugin."""
    if pattern.startswith(VITAL) and int(headers.get("content-length", 0)) <= VITAL_BYTES_MAX:
        return Urgency.VITAL
    if method == "GET" and (pattern == "/v1/stream" or (query and _BLOCKS.search(query))):
        return Urgency.BLOCKING
    return Urgency.USUAL
