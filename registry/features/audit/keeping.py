"""Chooses the lines that outlast their archive, so that a flood rotates only itself away."""

from __future__ import annotations

from datetime import datetime
from itertools import count
from typing import Final

import msgspec

from registry.runtime.shares import CallerPath, FairOrder, caller_at

#: Writes share by this many segments of their path.
_SEGMENTS_MAX: Final = 6


class _Auth(msgspec.Struct, frozen=True):
    accessor_id: str = ""


class _Request(msgspec.Struct, frozen=True):
    operation: str = ""
    endpoint: str = ""
    remote_addr: str = ""


class _Response(msgspec.Struct, frozen=True):
    status: str | None = None  # "" if the request was cancelled


class _Payload(msgspec.Struct):
    auth: _Auth = _Auth()
    request: _Request = _Request()
    response: _Response = _Response()


class _Line(msgspec.Struct):
    created_at: datetime
    payload: _Payload


_decode = msgspec.json.Decoder(_Line).decode


class KeptLines:
    """Lines of at most `bytes_max`. The caller that has the most loses its oldest."""

    def __init__(self, bytes_max: int, since_s: float) -> None:
        self._bytes_max, self._since_s = bytes_max, since_s
        self._lines: dict[int, bytes] = {}
        self._order = FairOrder[int]()
        self._numbers = count()

    def add(self, line: bytes) -> None:
        """Ignores a line that is torn, or older than `since_s`."""
        try:
            parsed = _decode(line)
        except (ValueError, msgspec.DecodeError):
            return
        if parsed.created_at.timestamp() < self._since_s:
            return
        self._lines[number := next(self._numbers)] = line
        self._order.put(number, _caller_of(parsed.payload), len(line))
        while self._order.size > self._bytes_max:
            self._order.remove(dropped := self._order.next_to_drop())
            del self._lines[dropped]

    def content(self) -> bytes:
        return b"".join(self._lines.values())


def _caller_of(payload: _Payload) -> CallerPath:
    """Writes that may have had an effect get shares of their own, by status and path."""
    request, status, accessor = payload.request, payload.response.status, payload.auth.accessor_id
    address = caller_at(request.remote_addr.rpartition(":")[0].strip("[]"))
    is_write = request.operation in ("PUT", "POST", "DELETE", "PATCH")
    if not is_write or status is None or status.startswith(("3", "4")):
        return accessor, "other", *address
    return accessor, status[:1], *address, *request.endpoint.split("/")[2 : 2 + _SEGMENTS_MAX]
