"""Parses the events of `/v1/stream` for clients.

`registry.http.endpoints.stream` describes what they mean.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

_END: Final = b"\n\n"


class StreamEvent(NamedTuple):
    """One server-sent event."""

    kind: str  # "reset", "change", "ready" or "problem"
    data: dict[str, Any]
    id: str = ""  # only for "ready": another connection can continue from this id


def read_events(chunks: Iterable[bytes]) -> Iterator[StreamEvent]:
    """Yield the events of a stream that arrives in chunks. Drops an incomplete event at the end."""
    unread = bytearray()
    for chunk in chunks:
        looked_at = max(0, len(unread) - 1)
        unread += chunk
        while (end := unread.find(_END, looked_at)) >= 0:
            lines = bytes(unread[:end]).split(b"\n")
            del unread[: end + len(_END)]
            looked_at = 0
            fields = dict(line.split(b": ", 1) for line in lines if b": " in line)
            if b"data" in fields:  # a block without data is a comment
                kind = fields[b"event"].decode()
                event_id = fields.get(b"id", b"").decode()
                yield StreamEvent(kind, json.loads(fields[b"data"]), event_id)
