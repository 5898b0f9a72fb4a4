"""Serves the calls on the streams of one connection: one at a time on each stream."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from registry.errors import Overloaded, RemoteProtocolError
from registry.hooks import ServerConnection
from registry.runtime.pacing.step_queue import wait_for_slice

from .memory import Memory
from .messages import NO_LEADER, RATE_LIMITED, Request, Requests
from .single_stream import SingleStream
from .yamux import End, Event, Yamux

#: The server drops a connection after 30 s of silence. A client pings only every 30 s, so the
#: bridge sends its own pings more often.
PING_INTERVAL_S = 10.0
UNANSWERED_PINGS_MAX: Final = 3

#: The time in which a request must arrive, once it has begun.
REQUEST_S_MAX = 30.0

#: One read can hold thousands of calls. After this many events, other connections get a turn.
EVENTS_PER_STEP: Final = 16

#: They also get a turn after this many bytes, because frames such as pings cause no event. A longer
#: call waits for its turn before it is decoded.
_BYTES_PER_STEP: Final = 4096

#: The error for calls on a connection that is about to end. Old clients retry after this text, but
#: not after a closed connection.
ENDING: Final = f"{NO_LEADER} on this connection, which the server is ending"


@dataclass(slots=True, eq=False)
class _Stream:
    """The state of a stream that is receiving a request or running a call."""

    id: int
    requests: Requests
    held_bytes: int = 0
    deadline: float = math.inf
    call: asyncio.Task[None] | None = None
    query: Request | None = None  # the request of `call`, if it is a blocking query
    is_closed: bool = False  # by the client


class Streams:
    """The streams of one connection. `answer` returns the reply to a request."""

    def __init__(
        self,
        connection: ServerConnection,
        memory: Memory,
        multiplexer: Yamux | SingleStream,
        answer: Callable[[Request], Awaitable[bytes]],
        *,
        request_bytes_max: int,
    ) -> None:
        self._connection = connection
        self._memory = memory
        self._multiplexer = multiplexer
        self._request_bytes_max = request_bytes_max
        self._answer = answer
        self._streams: dict[int, _Stream] = {}
        self._held_bytes = 0
        self._refuses_calls = False
        self._changed = asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    async def run(self, received: bytes) -> None:
        """Serve until the connection ends, and cancel its calls. `received` are its first bytes."""
        async with self._tasks as tasks:
            helpers = (self._read(received), self._watch(), self._end_when_asked())
            running = [tasks.create_task(each) for each in helpers]
            try:
                await self._write()
            finally:
                for stream in list(self._streams.values()):
                    self._drop(stream)
            for task in running:
                task.cancel()

    async def _read(self, received: bytes) -> None:
        data = received or await self._connection.read()
        while True:
            for number, event in enumerate(self._multiplexer.receive(data[:_BYTES_PER_STEP]), 1):
                self._handle(event)
                if not number % EVENTS_PER_STEP:
                    self._note_change()
                    await asyncio.sleep(0)
            self._note_change()
            if not data:
                return
            if data := data[_BYTES_PER_STEP:]:
                await asyncio.sleep(0)
            else:
                data = await self._connection.read()

    async def _write(self) -> None:
        while not self._is_finished():
            await self._changed.wait()
            self._changed.clear()
            while data := self._multiplexer.data_to_send():
                await self._connection.write(data)
                self._hold()
                await asyncio.sleep(0)  # let other tasks run: writing to a fast reader never waits

    def _is_finished(self) -> bool:
        return (
            self._multiplexer.is_ending
            and not self._changed.is_set()
            and not self._multiplexer.unsent_bytes
            and all(each.call is None for each in self._streams.values())
        )

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(PING_INTERVAL_S)
            if self._multiplexer.unanswered_pings >= UNANSWERED_PINGS_MAX:
                raise TimeoutError
            now = time.monotonic()
            for stream in [each for each in self._streams.values() if each.deadline < now]:
                self._reset(stream, "its request did not arrive in time")
            self._multiplexer.ping()
            self._note_change()

    async def _end_when_asked(self) -> None:
        await self._connection.ending()
        self._multiplexer.go_away()
        self._refuses_calls = True
        for stream in list(self._streams.values()):
            if stream.call is not None and stream.query is not None:
                stream.call.cancel()
                self._reply(stream, stream.query.reply(error=ENDING))
        self._note_change()

    def _note_change(self) -> None:
        self._hold()
        self._changed.set()

    def _hold(self) -> None:
        self._memory.hold(
            unfinished_bytes=self._held_bytes + self._multiplexer.held_bytes,
            unsent_bytes=self._multiplexer.unsent_bytes,
        )

    def _handle(self, event: Event) -> None:
        if (stream := self._streams.get(event.stream)) is None:
            stream = _Stream(event.stream, Requests(self._request_bytes_max))
            self._streams[stream.id] = stream
        if event.content is End.RESET:
            self._drop(stream)
        elif event.content is End.CLOSED:
            stream.is_closed = True
            self._advance(stream)
        else:
            self._advance(stream, event.content)

    def _advance(self, stream: _Stream, data: bytes = b"") -> None:
        """Buffer received bytes, and start the stream's next call unless one is running."""
        try:
            if data:
                stream.requests.add(data)
            if stream.call is None and (request := stream.requests.take()):
                self._start_call(stream, request)
        except RemoteProtocolError as error:
            self._reset(stream, str(error))
            return
        self._held_bytes += stream.requests.held_bytes - stream.held_bytes
        stream.held_bytes = stream.requests.held_bytes
        # Closing a stream cancels a blocking query. Any other call is short, and runs to its end.
        if stream.is_closed and (stream.call is None or stream.query is not None):
            self._drop(stream)
            self._multiplexer.close(stream.id)
        elif stream.call is None:
            self._multiplexer.allow_more(stream.id)
            if stream.held_bytes:
                stream.deadline = min(stream.deadline, time.monotonic() + REQUEST_S_MAX)
            else:
                self._drop(stream)

    def _start_call(self, stream: _Stream, request: Request) -> None:
        stream.deadline, stream.query = math.inf, request if request.blocks() else None
        stream.call = self._tasks.create_task(self._call(stream, request))

    async def _call(self, stream: _Stream, request: Request) -> None:
        if self._refuses_calls:
            self._reply(stream, request.reply(error=ENDING))
            return
        size = len(request.head.method) + len(request.arguments)
        work = partial(self._answer_in_turn, request)
        try:
            reply = await self._connection.call(size, work, blocks=stream.query is not None)
        except Overloaded as error:
            reply = request.reply(error=f"{RATE_LIMITED}: {error}")
        self._reply(stream, reply)

    async def _answer_in_turn(self, request: Request) -> bytes:
        if len(request.arguments) > _BYTES_PER_STEP:
            await wait_for_slice(len(request.arguments))
        return await self._answer(request)

    def _reply(self, stream: _Stream, reply: bytes) -> None:
        stream.call = stream.query = None
        self._multiplexer.send(stream.id, reply)
        self._advance(stream)
        self._note_change()

    def _reset(self, stream: _Stream, reason: str) -> None:
        self._connection.warn(f"a call is dropped: {reason}")
        self._drop(stream)
        self._multiplexer.reset(stream.id)

    def _drop(self, stream: _Stream) -> None:
        del self._streams[stream.id]
        self._held_bytes -= stream.held_bytes
        if stream.call is not None:
            stream.call.cancel()
