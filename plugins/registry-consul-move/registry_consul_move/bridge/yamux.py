"""The accepting side of yamux, without a socket: many streams of bytes on one connection.

Source: https://github.com/hashicorp/yamux/blob/master/spec.md

A frame has a header of 12 bytes. Each direction of a stream has a window: the bytes that the sender
may still send. The receiver enlarges it as it consumes them. Only the client opens streams here.

The one maintained implementation in Python is a part of py-libp2p. It runs only on trio and on
libp2p's own connections, and brings nearly 30 packages.
"""

import enum
import struct
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from registry.errors import RemoteProtocolError

#: The frame header: version, type, flags, stream id, and a number. Depending on the type, the
#: number is a length, a window increment, or the id of a ping.
HEAD: Final = struct.Struct(">BBHII")
DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN = 1
ACK = 2
FIN = 4
RST = 8

WINDOW_BYTES: Final = 256 << 10

#: The most streams per connection, equal to the limit for requests from one of our own agents.
STREAMS_MAX: Final = 32_768

#: Streams take turns with frames of this size, so that a large reply does not delay the others.
_FRAME_BYTES_MAX: Final = 64 << 10

#: The limit for unsent control frames, in bytes. It allows two frames for each stream.
_CONTROL_BYTES_MAX: Final = 2 * STREAMS_MAX * HEAD.size

#: The memory of an idle stream.
_STREAM_BYTES: Final = 256


class End(enum.Enum):
    CLOSED = "closed"  # the client sends no more, but may still read
    RESET = "reset"


class Event(NamedTuple):
    """Bytes of a stream, or its end."""

    stream: int
    content: bytes | End


@dataclass(slots=True)
class _Stream:
    receive_window: int = WINDOW_BYTES
    send_window: int = WINDOW_BYTES
    unsent: bytearray = field(default_factory=bytearray)
    is_closed_here: bool = False  # if set, a FIN is sent once `unsent` is empty
    is_closed_there: bool = False


class Yamux:
    """One connection. The methods for a stream do nothing if that stream has ended."""

    def __init__(self) -> None:
        self._streams: dict[int, _Stream] = {}
        #: The streams that have bytes to send and room in their window. The first one is next.
        self._sendable: OrderedDict[int, _Stream] = OrderedDict()
        self._control = bytearray()
        self._head = b""  # the start of a frame header that is still incomplete
        #: The data frame that is arriving.
        self._body_stream = self._body_flags = self._body_bytes_left = 0
        self.unsent_bytes = 0
        #: The number of pings sent since the last bytes were received.
        self.unanswered_pings = 0
        self.is_ending = False

    @property
    def held_bytes(self) -> int:
        """The memory of the streams, without their unsent bytes."""
        return len(self._streams) * _STREAM_BYTES + len(self._control)

    # Receiving

    def receive(self, data: bytes) -> Iterator[Event]:
        """Yield the events in `data`. Raises `RemoteProtocolError`; `ConnectionError` for b"".

        After `reset`, the stream has no more events, not even in the same `data`.
        """
        if not data:
            raise ConnectionResetError("the client has closed the connection")
        self.unanswered_pings = 0
        data = self._head + data
        start = 0
        while len(data) - start >= (1 if self._body_bytes_left else HEAD.size):
            if self._body_bytes_left:
                part = data[start : start + self._body_bytes_left]
                start += len(part)
                self._body_bytes_left -= len(part)
                if self._body_stream in self._streams:
                    yield Event(self._body_stream, part)
            else:
                self._handle_head(*HEAD.unpack_from(data, start))
                start += HEAD.size
            if not self._body_bytes_left and (end := self._handle_end()):
                yield Event(self._body_stream, end)
        self._head = data[start:]
        if len(self._control) > _CONTROL_BYTES_MAX:
            raise RemoteProtocolError("it sends yamux frames, but does not read the answers")

    def _handle_head(self, version: int, kind: int, flags: int, stream_id: int, n: int) -> None:
        if version or kind > GO_AWAY:
            raise RemoteProtocolError("it sent an invalid yamux frame")
        self._body_stream, self._body_flags = stream_id, flags if kind < PING else 0
        if kind == PING and flags & SYN:
            self._send_control(PING, ACK, 0, n)
        if kind >= PING:
            return  # GO_AWAY forbids only new streams, and this side opens none
        if flags & SYN:
            self._open(stream_id)
        stream = self._streams.get(stream_id)
        if kind == DATA:
            self._begin_body(stream, n)
        elif stream is not None:
            stream.send_window += n
            if stream.unsent and stream.send_window:
                self._sendable[stream_id] = stream

    def _open(self, stream_id: int) -> None:
        if stream_id % 2 == 0 or stream_id in self._streams:
            raise RemoteProtocolError("it opened a yamux stream with a wrong id")
        if self.is_ending or len(self._streams) >= STREAMS_MAX:
            self._send_control(WINDOW_UPDATE, RST, stream_id)
        else:
            self._streams[stream_id] = _Stream()
            self._send_control(WINDOW_UPDATE, ACK, stream_id)

    def _begin_body(self, stream: _Stream | None, length: int) -> None:
        """Begin a data frame. Skip it if its stream is unknown, as after our own reset."""
        if length > (stream.receive_window if stream else WINDOW_BYTES):
            raise RemoteProtocolError("it sent more than the window of a yamux stream")
        if stream is not None:
            if length and stream.is_closed_there:
                raise RemoteProtocolError("it sent on a yamux stream that it had closed")
            stream.receive_window -= length
        self._body_bytes_left = length

    def _handle_end(self) -> End | None:
        """Handle the FIN or RST flag of the frame just received.

        Returns how the frame ends its stream, or None if it does not.
        """
        if (stream := self._streams.get(self._body_stream)) is None:
            return None
        if self._body_flags & RST:
            self._forget(self._body_stream)
            return End.RESET
        if not self._body_flags & FIN or stream.is_closed_there:
            return None
        stream.is_closed_there = True
        if stream.is_closed_here and not stream.unsent:
            self._forget(self._body_stream)
        return End.CLOSED

    def allow_more(self, stream_id: int) -> None:
        """Note that all received bytes are consumed, so the client may send a full window again."""
        stream = self._streams.get(stream_id)
        if stream is not None and stream.receive_window <= WINDOW_BYTES // 2:
            self._send_control(WINDOW_UPDATE, 0, stream_id, WINDOW_BYTES - stream.receive_window)
            stream.receive_window = WINDOW_BYTES

    # Sending

    def send(self, stream_id: int, data: bytes) -> None:
        if (stream := self._streams.get(stream_id)) is None:
            return
        stream.unsent += data
        self.unsent_bytes += len(data)
        if stream.send_window:
            self._sendable[stream_id] = stream

    def close(self, stream_id: int) -> None:
        """End this direction of a stream after its unsent bytes."""
        stream = self._streams.get(stream_id)
        if stream is not None and not stream.is_closed_here:
            stream.is_closed_here = True
            if not stream.unsent:
                self._send_fin(stream_id, stream)

    def reset(self, stream_id: int) -> None:
        """End both directions of a stream at once."""
        if stream_id in self._streams:
            self._forget(stream_id)
            self._send_control(WINDOW_UPDATE, RST, stream_id)

    def ping(self) -> None:
        self.unanswered_pings += 1
        self._send_control(PING, SYN, 0)

    def go_away(self) -> None:
        """Refuse new streams. The client then opens them on a new connection."""
        self.is_ending = True
        self._send_control(GO_AWAY, 0, 0)

    def data_to_send(self) -> bytes:
        """Return about `_FRAME_BYTES_MAX` bytes of pending frames, or b"" if none can be sent."""
        frames, self._control = self._control, bytearray()
        while self._sendable and len(frames) < _FRAME_BYTES_MAX:
            frames += self._data_frame(*self._sendable.popitem(last=False))
        return bytes(frames)

    def _data_frame(self, stream_id: int, stream: _Stream) -> bytes:
        part = stream.unsent[: min(stream.send_window, _FRAME_BYTES_MAX)]
        del stream.unsent[: len(part)]
        stream.send_window -= len(part)
        self.unsent_bytes -= len(part)
        if stream.unsent and stream.send_window:
            self._sendable[stream_id] = stream
        elif stream.is_closed_here and not stream.unsent:
            self._send_fin(stream_id, stream)
        return HEAD.pack(0, DATA, 0, stream_id, len(part)) + part

    def _send_fin(self, stream_id: int, stream: _Stream) -> None:
        self._send_control(WINDOW_UPDATE, FIN, stream_id)
        if stream.is_closed_there:
            self._forget(stream_id)

    def _forget(self, stream_id: int) -> None:
        self._sendable.pop(stream_id, None)
        self.unsent_bytes -= len(self._streams.pop(stream_id).unsent)

    def _send_control(self, kind: int, flags: int, stream_id: int, n: int = 0) -> None:
        self._control += HEAD.pack(0, kind, flags, stream_id, n)
