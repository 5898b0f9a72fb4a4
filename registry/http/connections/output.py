"""Stands between uvicorn and the transport, to adjust and to limit what uvicorn writes."""

import asyncio
from collections.abc import Sequence
from typing import Final, override

from uvicorn.protocols.http.flow_control import FlowControl

from registry.http.api import HeaderName
from registry.http.connections.memory import ConnectionMemory
from registry.runtime import sockets

#: Over TLS, long bodies are written in slices of this size. The TLS layer copies all that it is
#: given, and flow control does not see that copy.
TLS_SLICE_BYTES: Final = 64 * 1024

#: A body up to this size is joined with its head for one write. A longer body is not copied.
_COPIED_BYTES_MAX: Final = 8192


class Output(FlowControl):
    """The flow control of one connection, and the transport as uvicorn's requests see it."""

    def __init__(self, transport: asyncio.Transport, memory: ConnectionMemory) -> None:
        super().__init__(transport)
        self._wire = transport
        self.memory = memory
        self.is_closing = transport.is_closing
        self.is_tls = not transport.can_write_eof()
        if self.is_tls:
            transport.set_write_buffer_limits(high=TLS_SLICE_BYTES)
        self._headers: Sequence[tuple[bytes, bytes]] = ()
        self._waits_for_body = False
        self._head = b""  # a head that waits for its body
        #: The send buffer must shrink below `_unsent_bytes` by `_deadline_s` (0: no deadline).
        self._unsent_bytes = 0
        self._deadline_s = 0.0

    def expect_head(self, headers: Sequence[tuple[bytes, bytes]], *, has_body: bool) -> None:
        """Announce that the next write is the head with these headers."""
        self._headers = headers
        self._waits_for_body = has_body

    def write(self, data: bytes) -> None:
        """Write `data`. A head leaves with the start of its body, which saves a packet."""
        if self._headers:
            data = _spelled(data, self._headers)
            self._headers = ()
            if self._waits_for_body:
                self._head = data
                return
        head, self._head = self._head, b""
        if self.is_closing():
            return
        if head and len(data) > _COPIED_BYTES_MAX:
            self._wire.writelines((head, data))
        elif head or data:
            self._wire.write(head + data)

    def set_reset_on_close(self, is_on: bool) -> None:
        """Choose whether the client sees an error when the connection closes, or the agent dies."""
        if not self.is_closing():
            sockets.set_reset_on_close(self._wire, is_on=is_on)

    def close(self) -> None:
        """Do nothing: the connection closes itself, once that cannot destroy the response."""

    @override
    def pause_reading(self) -> None:
        """Do nothing: uvicorn pauses so early that a disconnect would go unnoticed."""

    @override
    def resume_writing(self) -> None:
        super().resume_writing()
        self._deadline_s = 0.0

    def is_stalled(self, now_s: float, limit_s: float) -> bool:
        """Whether the client has read nothing for `limit_s`. Also charges the unsent bytes."""
        # A transport flushes before it closes, so a client that never reads would keep it open.
        if self.write_paused or self.is_closing():
            unsent_bytes = self._wire.get_write_buffer_size()
            if not self._deadline_s or unsent_bytes < self._unsent_bytes:
                self._unsent_bytes = unsent_bytes
                self._deadline_s = now_s + limit_s
            self.memory.hold_response(unsent_bytes, self._wire.abort)
        else:
            self.memory.release_response()
        return 0 < self._deadline_s < now_s


def _spelled(head: bytes, headers: Sequence[tuple[bytes, bytes]]) -> bytes:
    """Restore the capitals of header names. Scripts and some clients look for `X-Consul-Index`."""
    for name, _ in headers:
        if type(name) is HeaderName:
            head = head.replace(name.in_lower_case, name.as_spelled, 1)
    return head.replace(b"\ntransfer-encoding:", b"\nTransfer-Encoding:")
