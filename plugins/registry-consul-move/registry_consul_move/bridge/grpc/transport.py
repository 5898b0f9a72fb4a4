"""gRPC on one connection: each call has one request, and any number of replies.

Source: https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md

Nothing is queued. A call waits until its replies are sent, and the connection is read only while
the client keeps reading our replies.
"""

import asyncio
import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import quote

from h2 import events
from h2.exceptions import ProtocolError

from registry.errors import RemoteProtocolError
from registry.hooks import ServerConnection

from ..memory import Memory
from ..methods import CallError
from ..streams import ENDING, PING_INTERVAL_S, UNANSWERED_PINGS_MAX
from .http2 import REQUEST_BYTES_MAX, FrameSizes, Http2

#: The most streams per connection. It is lower than for yamux, because h2 scans all streams
#: whenever one opens.
STREAMS_MAX = 4096

#: The time limit for receiving a request, and for a client to open its flow-control window.
STALL_S_MAX = 30.0

#: The estimated memory use of a stream whose request has not arrived yet.
_STREAM_BYTES: Final = 4 << 10

#: Parse this many bytes, then yield to other connections. The number is small because each 9 bytes
#: can be a frame.
_BYTES_PER_STEP: Final = 256

_FRAME_BYTES_MAX: Final = 16 << 10

#: A snapshot up to this size goes out in one write, so other work cannot delay its end.
_WRITE_BYTES_MAX: Final = 256 << 10

#: Before each message: whether it is compressed, and its length.
_PREFIX: Final = struct.Struct(">?I")

#: The HTTP status of a `CallError` -> the gRPC status: INVALID_ARGUMENT, PERMISSION_DENIED,
#: RESOURCE_EXHAUSTED or UNIMPLEMENTED. Any status but the first two makes a client try another
#: server.
_STATUSES: Final = {400: 3, 403: 7, 429: 8, 501: 12}
_OK = 0
_UNAVAILABLE = 14


class Request(NamedTuple):
    path: str
    token: str
    body: bytes


#: Sends encoded messages. Raises `CallError` if the client stops reading.
Send = Callable[[Sequence[bytes]], Awaitable[None]]


@dataclass(slots=True)
class _Stream:
    id: int
    path: str
    token: str
    task: asyncio.Task[None] = field(init=False)
    body: bytearray = field(default_factory=bytearray)
    held_bytes: int = 0
    has_replied: bool = False
    has_request: asyncio.Event = field(default_factory=asyncio.Event)
    has_room: asyncio.Event = field(default_factory=asyncio.Event)


class Transport:
    """Serves one connection. `answer` sends the replies to a request, or raises `CallError`."""

    def __init__(
        self,
        connection: ServerConnection,
        memory: Memory,
        answer: Callable[[Request, Send], Awaitable[None]],
    ) -> None:
        self._connection = connection
        self._memory = memory
        self._answer = answer
        # Announce more streams than we allow. At the announced limit a client waits silently, while
        # at our real limit it gets an error.
        self._http2 = Http2(2 * STREAMS_MAX)
        self._streams: dict[int, _Stream] = {}
        self._held_bytes = self._unsent_bytes = self._unanswered_pings = 0
        #: `_turn` lets only one stream send at a time, so that each snapshot completes quickly. The
        #: client sees no instances until the snapshot is complete.
        self._turn, self._has_room = asyncio.Lock(), asyncio.Event()
        self._has_output = asyncio.Event()
        self._is_flushed = asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    async def run(self, received: bytes) -> None:
        """Serve until the connection ends, and cancel its calls. `received` are its first bytes."""
        async with self._tasks as tasks:
            writing = tasks.create_task(self._write())
            helpers = [tasks.create_task(each) for each in (self._read(received), self._ping())]
            await self._connection.ending()
            for task in helpers:
                task.cancel()
            for stream in list(self._streams.values()):
                self._finish(stream, _UNAVAILABLE, ENDING)
            self._http2.close_connection()
            await self._flush()
            writing.cancel()

    async def _write(self) -> None:
        """Write pending frames to the socket.

        Calls do not write for themselves, because a cancelled call could leave half a frame.
        """
        while True:
            await self._has_output.wait()
            self._has_output.clear()
            flushed, self._is_flushed = self._is_flushed, asyncio.Event()
            await self._connection.write(self._http2.data_to_send())
            flushed.set()

    async def _flush(self) -> None:
        self._has_output.set()
        await self._is_flushed.wait()

    async def _ping(self) -> None:
        while True:
            await asyncio.sleep(PING_INTERVAL_S)
            if self._unanswered_pings >= UNANSWERED_PINGS_MAX:
                raise TimeoutError
            self._unanswered_pings += 1
            self._http2.ping(bytes(8))
            self._has_output.set()

    async def _read(self, data: bytes) -> None:
        sizes = FrameSizes()
        try:
            while data := data or await self._connection.read():
                for start in range(0, len(data), _BYTES_PER_STEP):
                    sizes.validate(part := data[start : start + _BYTES_PER_STEP])
                    for event in self._http2.receive_data(part):
                        self._handle(event)
                    await self._flush()
                data = b""
            raise ConnectionResetError("the client has closed the connection")
        except ProtocolError as error:
            raise RemoteProtocolError("it sent invalid HTTP/2") from error
        finally:
            for stream in list(self._streams.values()):  # h2 cannot send after an error
                self._drop(stream)

    def _handle(self, event: events.Event) -> None:
        stream = self._streams.get(getattr(event, "stream_id", 0))
        match event:
            case events.RequestReceived():
                self._open(event.stream_id, dict(event.headers))
            case events.DataReceived():
                self._http2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                if stream:
                    self._add(stream, event.data)
            case events.StreamEnded() if stream:
                stream.has_request.set()
            case events.StreamReset() if stream:
                self._drop(stream)
            case events.WindowUpdated():
                (stream.has_room if stream else self._has_room).set()
            case events.RemoteSettingsChanged():  # the settings may enlarge every stream's window
                for each in self._streams.values():
                    each.has_room.set()
            case events.PingAckReceived():
                self._unanswered_pings = 0
            case events.ConnectionTerminated():
                raise ConnectionResetError("the client has ended the connection")

    def _open(self, stream_id: int, headers: dict[bytes, bytes]) -> None:
        names = b":path", b"x-consul-token"
        path, token = (headers.get(name, b"").decode(errors="replace") for name in names)
        stream = self._streams[stream_id] = _Stream(stream_id, path, token)
        is_excess = len(self._streams) > STREAMS_MAX
        stream.task = self._tasks.create_task(self._serve(stream, is_excess))
        self._hold(stream, _STREAM_BYTES + len(path) + len(token))

    def _add(self, stream: _Stream, data: bytes) -> None:
        stream.body += data
        self._hold(stream, len(data))
        if len(stream.body) > REQUEST_BYTES_MAX:
            stream.has_request.set()

    async def _serve(self, stream: _Stream, is_excess: bool) -> None:
        try:
            if is_excess:
                raise CallError(f"this client has more than {STREAMS_MAX} streams", 429)
            await self._answer(await self._request(stream), partial(self._send, stream))
        except CallError as error:
            self._finish(stream, _STATUSES.get(error.status, _UNAVAILABLE), str(error))
        else:
            self._finish(stream, _OK, "")

    async def _request(self, stream: _Stream) -> Request:
        await _wait(stream.has_request, "the request did not arrive in time")
        if len(stream.body) > REQUEST_BYTES_MAX:
            raise CallError(f"the request has more than {REQUEST_BYTES_MAX} bytes", 400)
        body = bytes(stream.body[_PREFIX.size :])
        if not stream.body.startswith(_PREFIX.pack(False, len(body))):
            raise CallError("the request is not one uncompressed message", 400)
        # Stop counting the stream's memory here. From now on it is counted with the call.
        self._hold(stream, -_STREAM_BYTES - len(stream.body))
        return Request(stream.path, stream.token, body)

    async def _send(self, stream: _Stream, messages: Sequence[bytes]) -> None:
        self._begin_reply(stream)
        data = memoryview(b"".join(_PREFIX.pack(False, len(each)) + each for each in messages))
        self._hold(stream, unsent_bytes=(size := len(data)))
        try:
            while data := await self._send_frames(stream, data):
                await _wait(stream.has_room, "the client does not read this stream")
        finally:
            self._hold(stream, unsent_bytes=-size)

    async def _send_frames(self, stream: _Stream, data: memoryview) -> memoryview:
        """Send what fits into the window of the stream, and return the rest."""
        async with self._turn:
            while data:
                while self._http2.outbound_flow_control_window <= 0:
                    await _wait(self._has_room, "the client does not read")
                if (room := self._http2.local_flow_control_window(stream.id)) <= 0:
                    break
                part = data[: min(room, _WRITE_BYTES_MAX)]
                for at in range(0, len(part), _FRAME_BYTES_MAX):
                    self._http2.send_data(stream.id, bytes(part[at : at + _FRAME_BYTES_MAX]))
                await self._flush()
                data = data[len(part) :]
        return data

    def _begin_reply(self, stream: _Stream) -> None:
        if not stream.has_replied:
            stream.has_replied = True
            headers = [(":status", "200"), ("content-type", "application/grpc")]
            self._http2.send_headers(stream.id, headers)

    def _finish(self, stream: _Stream, status: int, text: str) -> None:
        if stream.id not in self._streams:
            return
        # Send headers before the trailers. Otherwise a client retries silently, while its callers
        # get empty lists.
        self._begin_reply(stream)
        trailers = [("grpc-status", str(status)), ("grpc-message", quote(text[:500]))]
        self._http2.send_headers(stream.id, trailers, end_stream=True)
        if not self._http2.streams[stream.id].closed:  # the request is not complete
            self._http2.reset_stream(stream.id)
        self._has_output.set()
        self._drop(stream)

    def _drop(self, stream: _Stream) -> None:
        del self._streams[stream.id]
        self._hold(stream, -stream.held_bytes)
        stream.task.cancel()

    def _hold(self, stream: _Stream, held_bytes: int = 0, unsent_bytes: int = 0) -> None:
        """Adjust the connection's memory counters by these amounts, and report the totals."""
        stream.held_bytes += held_bytes
        self._held_bytes += held_bytes
        self._unsent_bytes += unsent_bytes
        self._memory.hold(unfinished_bytes=self._held_bytes, unsent_bytes=self._unsent_bytes)


async def _wait(event: asyncio.Event, failure: str) -> None:
    """Wait for an event, and clear it. Raises `CallError(failure)` after `STALL_S_MAX`."""
    try:
        async with asyncio.timeout(STALL_S_MAX):
            await event.wait()
    except TimeoutError:
        raise CallError(failure) from None
    event.clear()
