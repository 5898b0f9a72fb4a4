"""uvicorn's HTTP/1.1 protocol, with limits on what one connection may cost.

    transport -> `Unparsed` -> uvicorn -> `Exchange` -> application -> uvicorn -> `Output`

uvicorn builds the scope, delivers the body and frames the response. This subclass decides when
input is parsed, when the next request starts, and when the connection closes. `DESIGN.md` lists
what stock uvicorn would do instead.
"""

import asyncio
from contextvars import copy_context
from typing import Any, cast, override

import httptools
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from registry.http.api import HttpError, count_objects
from registry.http.connections import heads
from registry.http.connections.admission import Admission
from registry.http.connections.deadlines import Deadlines
from registry.http.connections.exchange import Exchange
from registry.http.connections.input_buffer import Unparsed
from registry.http.connections.memory import (
    FIELD_BYTES,
    FREE_OBJECT_BYTES,
    ClientMemory,
    ConnectionMemory,
    object_bytes_of,
)
from registry.http.connections.output import Output
from registry.http.dispatch.asgi import ON_LOOPBACK
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.listener import Accepted
from registry.runtime.pacing.step_queue import call_in_slice
from registry.values.sizes import limits

#: Reading from a connection pauses above this many queued requests or unread bytes. Below the
#: limits, reading continues while a request is served, so that a disconnect is noticed.
PIPELINED_MAX = 64
UNREAD_BYTES_MAX = 512 * 1024

#: More lines take over a millisecond to parse, so the rest of the input waits for a time slice.
_LINES_MAX = 1024

#: How long to discard further input of a rejected client, in seconds.
LINGER_S = 1.0

#: After a client's half-close, the response is still sent if it is ready within this time.
HALF_CLOSED_S_MAX = 2.0
#: The same for a blocking read. Its client has usually left, and its connection counts meanwhile.
HALF_CLOSED_BLOCKING_S_MAX = 0.25


class LimitedProtocol(HttpToolsProtocol):
    """One client connection."""

    flow: Output

    def __init__(
        self,
        config: Config,
        state: ServerState,
        deadlines: Deadlines,
        head_limit: limits.Limit,
        memory: ClientMemory,
        accepted: Accepted,
        admission: Admission,
        is_on_loopback: bool,
    ) -> None:
        super().__init__(config, state, {}, asyncio.get_running_loop())
        # A URL may contain a token. `Config(access_log=False)` would only empty a global logger,
        # which any other uvicorn in this process shares and sets up again.
        self.access_log = False
        self.url = b""
        self.headers = []
        self.admission = admission
        self._deadlines = deadlines
        self._head_limit = head_limit
        self._peer = accepted.peer
        self._is_on_loopback = is_on_loopback
        self._memory = ConnectionMemory(memory, accepted.caller)
        #: Each request runs in a copy of this context, so that it inherits no context variables.
        self._context = copy_context()
        self._context.run(current_caller.set, accepted.caller)
        self._context.run(count_objects.set, self._count_objects)
        self._unparsed = Unparsed()
        self._awaits_slice = False  # whether a call of `_parse` is queued
        self._is_parsing = False  # whether the parser is inside a request
        self._has_backlog = False  # whether `_parse` has left input for later
        self._is_reading = True
        self._head_bytes = 0  # bytes parsed since the last complete head or body part
        self._receiving: Exchange | None = None  # the request whose body is being parsed
        #: Requests without a complete response. `_task` answers the first.
        self._queue: list[Exchange] = []
        self._task: asyncio.Task[None] | None = None
        #: What to write after the last response, before closing. Once set, input is discarded.
        self._final_bytes: bytes | None = None
        #: The event loop time at which this connection times out, or 0 for never.
        self.deadline_s = 0.0

    # Called by the event loop

    @override
    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        # After a reset, the socket no longer tells uvicorn the client's address.
        self.client = self._peer if self._peer[0] else None
        self.flow = Output(transport, self._memory)
        self.deadline_s = self.loop.time() + self._deadlines.head_s

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the handler: a query must not outlive its client."""
        super().connection_lost(exc)
        self._memory.release_response()
        self._abandon_requests()
        self.admission.close()
        self._context.run(count_objects.set, None)  # break the reference cycle

    @override
    def data_received(self, data: bytes | memoryview) -> None:
        if self._final_bytes is not None:
            return
        self._unparsed.extend(data)
        if not self._awaits_slice:
            self._awaits_slice = True
            self.admission.pace(self._parse, bytes(data))
        if self._awaits_slice:
            self._apply_limits()

    @override
    def eof_received(self) -> bool:  # type: ignore[override]
        """Handle the end of input through a queue, as thousands of clients may leave at once.

        A plain connection stays open until then. A TLS connection closes by itself.
        """
        # A request that was just parsed needs two iterations to reach its handler.
        soon = self.loop.call_soon
        self.admission.pace(lambda: soon(soon, self._end_input))
        return not self.flow.is_tls

    def _end_input(self) -> None:
        if self._queue:
            self._queue[-1].cycle.keep_alive = False
            first = self._queue[0].cycle
            awaits_response = not (self._is_parsing or first.response_started)
            self.deadline_s = self.loop.time() + HALF_CLOSED_S_MAX
            if awaits_response and self.admission.is_half_close():
                if self.admission.is_blocking:
                    self.loop.call_later(HALF_CLOSED_BLOCKING_S_MAX, self.transport.close)
                return
            if self.admission.give_up():
                first.keep_alive = False  # close after the refusal
                return
        self.transport.close()

    # Input

    def _parse(self) -> None:
        """Parse input until the queue is full, or until this connection's time slice is over."""
        self._awaits_slice = False
        if self.transport.is_closing():
            return
        was_idle = not self._queue
        lines = 0
        while self._unparsed and self._final_bytes is None:
            if lines > _LINES_MAX or len(self._queue) > PIPELINED_MAX:
                break
            if (exchange := self._receiving) and exchange.content_length:
                self._feed(self._unparsed.take(exchange.content_length - exchange.body_bytes))
            else:
                piece = self._unparsed.take_lines(is_between_requests=not self._is_parsing)
                lines += piece.count(b"\n")
                self._feed(piece)
        if self._final_bytes is not None:
            self._unparsed.clear()
        self._has_backlog = bool(self._unparsed)
        self._apply_limits()
        if was_idle:
            self._start()
        if self._has_backlog and lines > _LINES_MAX:
            self._awaits_slice = True
            call_in_slice(len(self._unparsed), self._parse)

    def _feed(self, piece: bytes | bytearray) -> None:
        self._head_bytes += len(piece)
        try:
            self.parser.feed_data(piece)
            if self._head_bytes:
                heads.validate_size(self.url, self.headers, self._head_bytes, self._head_limit)
        except httptools.HttpParserUpgrade as stopped:
            # A server may ignore an upgrade (RFC 9110, 7.8), but the parser skips the body of a
            # request with one. JDK clients offer `h2c` with every request. So parse it again.
            head = heads.without_upgrade(self.parser, self.url, self.headers)
            self._unparsed[:0] = piece[stopped.args[0] :]
            self.parser = httptools.HttpRequestParser(self)
            if self._final_bytes is None:
                self._feed(head)
        except (httptools.HttpParserError, HttpError) as error:
            self._reject(*heads.rejection_of(error))

    def _apply_limits(self) -> None:
        """Pause or resume reading, and charge the connection's input to the memory budget."""
        if self.transport.is_closing():
            return
        unread_bytes = len(self._unparsed)
        held_bytes = unread_bytes + self._head_bytes
        object_bytes = len(self.headers) * FIELD_BYTES
        for exchange in self._queue:
            unread_bytes += len(exchange.cycle.body)
            held_bytes += exchange.held_bytes()
            object_bytes += exchange.object_bytes
        if object_bytes > FREE_OBJECT_BYTES:
            held_bytes += object_bytes - FREE_OBJECT_BYTES
        has_room = len(self._queue) <= PIPELINED_MAX and unread_bytes <= UNREAD_BYTES_MAX
        has_room = has_room and not (self._has_backlog and self._unparsed)
        if has_room != self._is_reading:
            self._is_reading = has_room
            (self.transport.resume_reading if has_room else self.transport.pause_reading)()
        self._memory.hold_requests(held_bytes, self._displace_requests)

    def _count_objects(self, size_bytes: int) -> None:
        if self._queue:
            self._queue[0].object_bytes += size_bytes
            self._apply_limits()

    def _on_body_read(self) -> None:
        """Resume reading if there is room now. A body stays charged until it is answered."""
        if not self._is_reading:
            self._apply_limits()

    def _displace_requests(self) -> None:
        """Free memory for other clients. Answer 429 if no request was complete, else abort."""
        if self._is_parsing and self._queue in ([], [self._receiving]):
            text = "Too many large requests from this address at the same time; retry later"
            self._reject(429, text)
        else:
            self.transport.abort()

    # Called by the parser

    @override
    def on_message_begin(self) -> None:
        # For the first request, the deadline has been running since `connection_made`.
        if self.url and self._final_bytes is None:
            self.deadline_s = self.loop.time() + self._deadlines.head_s
        self._is_parsing = True
        super().on_message_begin()

    @override
    def on_headers_complete(self) -> None:
        target = self.url
        parser = self.parser
        admission = self.admission
        heads.validate_size(target, self.headers, self._head_bytes, self._head_limit)
        if not admission.is_established and (refusal := admission.establish()):
            raise HttpError(429, refusal)
        is_connect = parser.get_method() == b"CONNECT"
        if self._final_bytes is not None or (parser.should_upgrade() and not is_connect):
            return
        version = parser.get_http_version()
        length = heads.normalize_headers(target, version, self.headers, is_unix=not self.client)
        self.url = b"/"  # see `split_target`
        self.cycle = cast("Any", None)  # bypass uvicorn's queue, which has no limit
        super().on_headers_complete()
        self.scope["raw_path"], self.scope["query_string"] = heads.split_target(target)
        cast("Any", self.scope)[ON_LOOPBACK] = self._is_on_loopback
        object_bytes = object_bytes_of(target, len(self.headers), self._head_bytes)
        self.headers = []  # a trailer must not become a header (RFC 9110, 6.5.1)
        cycle = self.cycle
        cycle.transport = cast("asyncio.Transport", self.flow)
        may_stay = version == "1.1" and not is_connect and admission.is_established
        cycle.keep_alive = may_stay and parser.should_keep_alive()
        self._receiving = Exchange(
            cycle,
            self.flow,
            admission,
            self._on_body_read,
            len(target),
            self._head_bytes,
            object_bytes,
            length,
        )
        self._queue.append(self._receiving)
        self._head_bytes = 0
        self.deadline_s = self.loop.time() + self._deadlines.body_s

    @override
    def on_body(self, body: bytes) -> None:
        self._head_bytes = 0
        if (exchange := self._receiving) is None:
            return
        exchange.body_bytes += len(body)
        if self._queue:  # the body of an answered request is discarded, and earns no time
            super().on_body(body)
            if exchange.body_bytes == exchange.content_length:
                return  # no further part needs a deadline
            now_s = self.loop.time()
            begun_s = exchange.body_begun_s = exchange.body_begun_s or now_s
            self.deadline_s = self._deadlines.of_next_part(begun_s, exchange.body_bytes, now_s)

    @override
    def on_message_complete(self) -> None:
        if self.headers:  # trailers
            heads.validate_size(self.url, self.headers, self._head_bytes, self._head_limit)
        if self._receiving is not None:
            self.headers.clear()
            # After the trailer `Connection: close`, the parser ignores all further input.
            self.cycle.keep_alive &= self.parser.should_keep_alive()
            if self._queue:
                super().on_message_complete()
                self.deadline_s = 0.0  # handlers have no deadline
                if not self.cycle.keep_alive:
                    self._final_bytes = b""
            elif not self.cycle.keep_alive:
                self._close(b"")
        self._receiving = None
        self._head_bytes = 0
        self._is_parsing = False

    # Serving

    @override
    def _start_asgi_task(self, cycle: object, app: object) -> None:
        """Do nothing: `_start` creates the task, and keeps it in order to cancel it."""

    @override
    def on_response_complete(self) -> None:
        """Do nothing: `_finish` follows, and needs no timer for each request."""

    def _start(self) -> None:
        if self._queue and not self.transport.is_closing():
            # Not `self.app`: uvicorn's debug log and tracers wrap it, and would see all tokens.
            app: Any = self.config.app
            serving = self._queue[0].run(app, self._finish)
            self._task = self.loop.create_task(serving, context=self._context.copy())
            self.tasks.add(self._task)

    def _finish(self) -> None:
        """Remove the first request. Then serve the next one, wait for one, or close."""
        exchange = self._queue.pop(0)
        exchange.cycle.body.clear()
        cast("Any", exchange.cycle.scope).clear()  # uvicorn keeps it until the next request
        self.tasks.discard(self._task)
        self._task = None
        if not (exchange.cycle.response_complete and exchange.cycle.keep_alive):
            exchange.abandon()
            self._close(b"", lingers=exchange is self._receiving)
        elif self._queue:
            self.admission.pace(self._start)
            self.data_received(b"")  # the queue has room for a request that is not yet parsed
        elif self._final_bytes is not None:
            self._close(self._final_bytes)
        else:
            self.deadline_s = self.loop.time() + self._deadlines.idle_s
        if self._memory.requests is not None or not self._is_reading:
            self._apply_limits()

    # Closing

    @override
    def shutdown(self) -> None:
        """Close the connection after the requests in progress. Called when the server stops."""
        if self._queue:
            self._queue[-1].cycle.keep_alive = False
        else:
            self.transport.close()

    def close_if_expired(self, now_s: float) -> None:
        """Close the connection if it has exceeded a deadline. The server calls this regularly."""
        if self.flow.is_stalled(now_s, self._deadlines.response_s):
            self.transport.abort()
        elif self.deadline_s and not self._is_reading and len(self._queue) > 1:
            # Extend the deadline: the client is waiting for our earlier responses.
            self.deadline_s = now_s + self._deadlines.body_s
        elif 0 < self.deadline_s < now_s and (self._has_backlog or not self._awaits_slice):
            self.transport.close()

    def _reject(self, status: int, text: str) -> None:
        """Answer the request being parsed with an error, after all earlier ones. Then close."""
        if self._final_bytes is not None:
            return
        self._final_bytes = heads.last_response(status, text)
        self.url = b""
        self.headers = []
        self.scope = self.cycle = cast("Any", None)
        self.parser = httptools.HttpRequestParser(self)  # frees any buffered header
        broken, self._receiving = self._receiving, None
        if broken is not None and self._queue:
            self._queue.pop().abandon()
        if broken is not None and broken.cycle.response_started:
            self._final_bytes = b""  # a request gets only one response
        self.deadline_s = 0.0
        if not self._queue:
            self._close(self._final_bytes)

    def _close(self, final_bytes: bytes, *, lingers: bool = True) -> None:
        """Write the last bytes. If `lingers`, discard input for up to `LINGER_S` before closing.

        Closing with unread input resets the connection, so the client might miss the response.
        """
        self._abandon_requests()
        if self.transport.is_closing():
            return
        if final_bytes:
            self.transport.write(final_bytes)
        if lingers and not self.flow.is_tls:
            self.transport.write_eof()
            self._apply_limits()
            self.deadline_s = self.loop.time() + LINGER_S
        else:
            self.transport.close()

    def _abandon_requests(self) -> None:
        self.admission.leave()
        while self._queue:
            self._queue.pop().abandon()
        self._unparsed.clear()
        self._final_bytes = b""
        self._head_bytes = 0
        self._receiving = None
        self.cycle = cast("Any", None)  # break the reference cycle
        self._memory.release_requests()
        if self._task is not None:
            self._task.add_done_callback(self.tasks.discard)
            self.admission.pace(self._task.cancel)
            self._task = None
