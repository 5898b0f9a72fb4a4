"""HTTP/1.1 on one connection.

    transport -> httptools -> queue of `_Exchange` -> `RequestPipeline` -> transport

httptools parses requests as they arrive, and each one joins the queue with its head. Only the first
in the queue is served, so responses leave in the order of their requests. If the pipeline has a
cached response, it is sent at once. Otherwise `Admission.enter` starts the request now, starts it
later, or refuses it. A request that starts runs in a task: in the pipeline if it is for an endpoint
of the core, otherwise in the Starlette application.

uvicorn's own protocol class serves the same application (`http_config.protocol`), but it is slower,
and limits neither the number of a client's connections nor their time and memory.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import deque
from collections.abc import AsyncIterator
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple, NoReturn

import httptools
import msgspec
from starlette.types import ASGIApp, Message, Scope

from registry.agent.acl.revocation import PermissionsChanged
from registry.http.api import TEXT_TYPE, ApiResponse, decode_path
from registry.http.connections.admission import Admission
from registry.http.connections.deadlines import Deadlines
from registry.http.connections.memory import FREE_BYTES, ClientMemory, ConnectionMemory
from registry.http.dispatch.asgi import FINISHED_RESPONSE, encode_headers, http_date, split_target
from registry.http.dispatch.host_header import host_of
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline
from registry.http.dispatch.routing import Match
from registry.http.responses.formatting import STATUS_LINES, encode_head
from registry.runtime.listener import Accepted
from registry.runtime.pacing.step_queue import call_in_turn, take_turn
from registry.runtime.shares import current_caller
from registry.values import limits

logger = logging.getLogger("registry.http")

#: Reading from a connection pauses above this many queued requests or unread bytes. Below the
#: limits, reading continues while a request is served, so that a disconnect is noticed.
PIPELINED_MAX = 64
UNREAD_BYTES_MAX = 512 * 1024

#: A packet with more lines than this, or a longer URL, takes over a millisecond to parse. Such work
#: is queued, so that it does not delay other clients (`registry.runtime.pacing.step_queue`).
_LINES_MAX, _SHORT_URL_BYTES = 1024, 4096

#: How long to discard further input of a rejected client, in seconds.
LINGER_S = 1.0

#: A body up to this size is joined with its head for one write. A longer body is not copied.
_COPIED_BYTES_MAX = 8192

#: Over TLS, long bodies are written in slices of this size. The TLS layer copies all that it is
#: given, and flow control does not see that copy.
_TLS_SLICE_BYTES = 64 * 1024

#: Estimated memory of a queued request, in addition to its own bytes.
_EXCHANGE_BYTES = 512

#: At most this much of a request body counts against the memory budget. Only a snapshot may be
#: longer, and it is written to a file.
_BUFFERED_BODY_BYTES_MAX = 8 << 20

RETRY_AFTER = "Retry-After: 1\r\n"

#: After a client's half-close, the response is still sent if it is ready within this time.
HALF_CLOSED_S_MAX = 2.0


def last_response(status: int, text: str, headers: str) -> bytes:
    """Return an error response that ends its connection."""
    response = (
        f"\r\nContent-Type: text/plain; charset=utf-8\r\n{headers}"
        f"Content-Length: {len(text)}\r\nConnection: close\r\n\r\n{text}"
    )
    return STATUS_LINES[status] + response.encode()


class _Exchange(msgspec.Struct):
    """One request and its response."""

    method: str
    has_long_url: bool
    version: str
    headers: dict[str, str]
    keep_alive: bool
    expects_continue: bool
    path: bytes
    query: bytes
    match: Match | None = None  # the core endpoint for this request
    cached: ApiResponse | None = None  # a cached response that could not be sent at once
    unread: list[bytes] = []  # parts of the request's body
    body_begun_s: float = 0.0
    body_bytes: int = 0
    timed_bytes: int = 0  # `body_bytes` when the deadline was last extended
    has_started: bool = False  # whether the head of the response is written
    is_answered: bool = False
    held_bytes: int = 0  # the memory that this request adds to `ApiProtocol._queued_bytes`


class ServerState(NamedTuple):
    """The open connections, and the tasks of the requests in progress."""

    connections: set[Any]
    tasks: set[asyncio.Task[None]]


class ApiProtocol(asyncio.Protocol):
    """One client connection."""

    transport: asyncio.Transport

    def __init__(
        self,
        pipeline: RequestPipeline,
        deadlines: Deadlines,
        head_limit: limits.Limit,
        memory: ClientMemory,
        accepted: Accepted,
        admission: Admission,
        app: ASGIApp,
        server_state: ServerState,
    ) -> None:
        self._pipeline, self._deadlines, self._head_limit = pipeline, deadlines, head_limit
        self._app = app
        self._server, self._client, self.admission = server_state, accepted.peer, admission
        self._memory = ConnectionMemory(memory, accepted.caller)
        #: Each request runs in a copy of this context, so that it inherits no context variables.
        self._context = copy_context()
        self._context.run(current_caller.set, accepted.caller)
        self._queued_bytes = 0  # memory of the requests in `_queue`
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpRequestParser(self)
        # The URL and headers of the request that is being parsed.
        self._url = b""
        self._headers: list[tuple[str, str]] = []
        self._is_parsing = False
        self._held = b""  # a received packet that `Admission.pace` has not yet let us parse
        self._postponed = b""  # packets with many lines; reading pauses until they are parsed
        self._head_bytes = 0  # bytes received since the last complete head or body part
        self._header_bytes = self._header_count = 0  # of the current request, including trailers
        #: The request whose body is being parsed.
        self._receiving: _Exchange | None = None
        self._unread_bytes = 0
        #: Requests without a complete response. `_task` answers the first.
        self._queue: deque[_Exchange] = deque()
        self._task: asyncio.Task[None] | None = None
        #: What to write after the last response, before closing. Once set, input is discarded.
        self._farewell: bytes | None = None
        self._reading_paused = self._writing_paused = False
        #: Wakes the application when it waits for a body, or for room in the send buffer.
        self._progress = asyncio.Event()
        #: The event loop time at which this connection times out, or 0 for never.
        self.deadline_s = 0.0
        #: These detect a client that has stopped reading. The connection is closed unless the send
        #: buffer shrinks below `_send_buffer_bytes` by `_send_deadline_s` (0: no deadline).
        self._send_buffer_bytes = 0
        self._send_deadline_s = 0.0

    # Called by the event loop

    def connection_made(self, transport: Any) -> None:
        self.transport, self.is_open = transport, True
        self._server.connections.add(self)
        self.deadline_s = self._loop.time() + self._deadlines.head_s
        self._is_tls = not transport.can_write_eof()
        if self._is_tls:
            transport.set_write_buffer_limits(high=_TLS_SLICE_BYTES)

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the handler: a query must not outlive its client (compatibility.md, section 1.1).

        The end of the client's input also leads here, unless it looks like a half-close.
        """
        self.is_open = False
        self._server.connections.discard(self)
        self._memory.release_response()
        self._abandon_requests()
        self.admission.close()
        del self._parser  # break the reference cycle

    def data_received(self, data: bytes) -> None:
        if self._held:
            self._take_packet()
        self._held = data
        self.admission.pace(self._take_packet, data)
        if self._held:
            self._count_requests(len(data))

    def _take_packet(self) -> None:
        data, self._held = self._held, b""
        if not data or self.transport.is_closing():
            return
        if self._postponed:
            self._postponed += data
        elif len(data) <= _LINES_MAX or not self._has_many_lines(data):
            self._parse_packet(data)
        else:
            self._postponed = data
            call_in_turn(len(data), self._parse_postponed)
            self._regulate_reading()

    def _has_many_lines(self, data: bytes) -> bool:
        """Whether a packet is slow to parse. Lines in a body of known length do not count."""
        if self._farewell is not None:
            return False
        if (exchange := self._receiving) is not None and self._queue:
            left_bytes = int(exchange.headers.get("content-length", 0)) - exchange.body_bytes
            if len(data) <= left_bytes:
                return False
        return data.count(b"\n") > _LINES_MAX

    def _parse_postponed(self) -> None:
        data, self._postponed = self._postponed, b""
        if not self.transport.is_closing():
            self._parse_packet(data)

    def _parse_packet(self, data: bytes) -> None:
        was_idle = not self._queue
        self._head_bytes += len(data)
        try:
            self._parse(data)
        except httptools.HttpParserError:
            self._reject(400, "400 Bad Request")
        # Catch an endless header here: the parser reports a header only when it is complete.
        if self._head_bytes > self._head_limit.maximum:
            self._reject(431, str(self._head_limit.error()))
        exchange = self._receiving
        if exchange is not None and exchange.body_bytes > exchange.timed_bytes:
            now_s, exchange.timed_bytes = self._loop.time(), exchange.body_bytes
            begun_s = exchange.body_begun_s = exchange.body_begun_s or now_s
            self.deadline_s = self._deadlines.of_next_part(begun_s, exchange.body_bytes, now_s)
        self._regulate_reading()
        is_in_head = self._is_parsing and self._receiving is None
        self._count_requests(max(self._head_bytes, len(data)) if is_in_head else 0)
        if was_idle:
            self._start()

    def _count_requests(self, head_bytes: int) -> None:
        """Charge the queued requests, plus `head_bytes` of unparsed input, to the memory budget."""
        size = self._queued_bytes + head_bytes
        if size <= FREE_BYTES and self._memory.requests is None:
            return
        if not self.transport.is_closing() and (self._queue or self._farewell is None):
            self._memory.hold_requests(size, self._displace_requests)

    def _displace_requests(self) -> None:
        """Drop this connection's requests, because the memory budget is exceeded.

        Answer 429 if no request was complete yet. Otherwise just abort the connection.
        """
        if self._is_parsing and list(self._queue) in ([], [self._receiving]):
            text = "Too many large requests from this address at the same time; retry later"
            self._reject(429, text, RETRY_AFTER)
            self._url, self._headers = b"", []
            self._parser = httptools.HttpRequestParser(self)  # frees any buffered header
        else:
            self.transport.abort()

    def eof_received(self) -> bool:
        """Handle the end of input through a queue, as thousands of clients may leave at once.

        A plain connection stays open until then. A TLS connection closes by itself.
        """
        self.admission.pace(self._end_input)
        return self.transport.can_write_eof()

    def _end_input(self) -> None:
        if self._queue:
            self._queue[-1].keep_alive = False
            awaits_response = not (self._is_parsing or self._queue[0].has_started)
            if awaits_response and self.admission.is_half_close():
                self.deadline_s = self._loop.time() + HALF_CLOSED_S_MAX
                return
            self.admission.give_up()
        self.transport.close()

    def pause_writing(self) -> None:
        self._writing_paused = True

    def resume_writing(self) -> None:
        self._writing_paused = False
        self._send_deadline_s = 0.0
        self._progress.set()

    # Parsing. httptools calls the `on_` methods.

    def _parse(self, data: bytes | memoryview) -> None:
        while self._farewell is None:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as stopped:
                data = memoryview(data)[stopped.args[0] :]
                if self._farewell is None:
                    self._decline_upgrade()

    def _decline_upgrade(self) -> None:
        """Parse the head again without its `Upgrade` header. The body follows as usual.

        A server may ignore an upgrade (RFC 9110, section 7.8), but httptools does not read the body
        of a request with one. JDK clients offer `h2c` with every request.
        """
        method, version = self._parser.get_method(), self._parser.get_http_version().encode()
        lines = [b"%s %s HTTP/%s" % (method, self._url, version)]
        headers = (f"{name}: {value}" for name, value in self._headers if name != "upgrade")
        lines += [header.encode("utf-8", "surrogateescape") for header in headers]
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(b"\r\n".join(lines) + b"\r\n\r\n")

    def on_message_begin(self) -> None:
        # For the first request, the deadline has been running since `connection_made`.
        if self._url and self._farewell is None:
            self.deadline_s = self._loop.time() + self._deadlines.head_s
        self._url, self._headers = b"", []
        self._is_parsing, self._header_bytes, self._header_count = True, 0, 0

    def on_url(self, url: bytes) -> None:
        self._url += url
        self._header_bytes += len(url)
        if len(self._url) > limits.URL.maximum:
            self._stop_parsing(414, limits.URL)

    def _stop_parsing(self, status: int, limit: limits.Limit) -> NoReturn:
        self._reject(status, str(limit.error()))
        raise limit.error()  # httptools re-raises this as a parser error

    def on_header(self, name: bytes, value: bytes) -> None:
        self._header_bytes += len(name) + len(value)
        self._header_count += 1
        if self._header_count > limits.HEADERS.maximum:
            self._stop_parsing(431, limits.HEADERS)
        if self._header_bytes > self._head_limit.maximum:
            self._stop_parsing(431, self._head_limit)
        if self._receiving is not None:
            return  # a trailer must not become a header (RFC 9110, section 6.5.1)
        text = value.rstrip(b" \t").decode("utf-8", "surrogateescape")
        self._headers.append((name.lower().decode(), text))

    def on_headers_complete(self) -> None:
        if not self.admission.is_established and (refusal := self.admission.establish()):
            self._reject(429, refusal, RETRY_AFTER)
        parser = self._parser
        method, version = parser.get_method().decode(), parser.get_http_version()
        if self._farewell is not None or (parser.should_upgrade() and method != "CONNECT"):
            return
        headers = dict(self._headers)
        try:
            if host := host_of(self._url, version, self._headers, is_unix=not self._client[0]):
                headers["host"] = host
        except ValueError as error:
            self._reject(400, f"400 Bad Request: {error}")
            return
        keep_alive = version == "1.1" and method != "CONNECT" and parser.should_keep_alive()
        keep_alive = keep_alive and self.admission.is_established
        if length := headers.get("content-length"):
            # Strip leading zeros, because `int` rejects a text with very many digits.
            headers["content-length"] = length.lstrip("0") or "0"
        continues = "expect" in headers and headers["expect"].lower() == "100-continue"
        path, query = split_target(self._url)
        is_long = len(self._url) > _SHORT_URL_BYTES
        self._receiving = _Exchange(
            method, is_long, version, headers, keep_alive, continues, path, query
        )
        self._queue.append(self._receiving)
        # So far `_head_bytes` counts whole packets. If it is large, measure just URL and headers.
        if self._head_bytes > FREE_BYTES:
            self._head_bytes = len(self._url) + sum(len(a) + len(b) for a, b in self._headers)
        self._receiving.held_bytes = _EXCHANGE_BYTES + self._head_bytes
        self._queued_bytes += self._receiving.held_bytes
        self._head_bytes = 0
        self.deadline_s = self._loop.time() + self._deadlines.body_s

    def on_body(self, part: bytes) -> None:
        self._head_bytes = 0
        exchange = self._receiving
        if exchange is None or not self._queue:
            return  # the request is rejected, or answered without its body
        exchange.body_bytes += len(part)
        exchange.unread.append(part)
        self._unread_bytes += len(part)
        self._progress.set()
        if exchange.body_bytes <= _BUFFERED_BODY_BYTES_MAX:
            exchange.held_bytes += len(part)
            self._queued_bytes += len(part)

    def on_message_complete(self) -> None:
        exchange, self._receiving = self._receiving, None
        self._head_bytes, self._is_parsing = 0, False
        if exchange is not None and self._queue:
            self.deadline_s = 0.0  # the request is complete, and handlers have no deadline
            self._progress.set()
            if not exchange.keep_alive:
                self._farewell = b""

    def _regulate_reading(self) -> None:
        is_full = len(self._queue) > PIPELINED_MAX or self._unread_bytes > UNREAD_BYTES_MAX
        is_full = is_full or bool(self._postponed)
        if is_full != self._reading_paused and not self.transport.is_closing():
            self._reading_paused = is_full
            if is_full:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    # Responding

    def _start(self) -> None:
        """Answer the oldest queued request from the cache, or ask `Admission` to start it."""
        if not self._queue or self.transport.is_closing():
            return
        exchange = self._queue[0]
        method, query, headers = exchange.method, exchange.query, exchange.headers
        is_whole = exchange is not self._receiving
        if not exchange.has_long_url:
            if is_whole:
                exchange.cached = self._pipeline.cached_response(
                    method, exchange.path, query, headers
                )
            if exchange.cached is not None and self._send_at_once(exchange.cached):
                exchange.is_answered = True
                self._finish()
                return
            exchange.match = self._pipeline.router.route(method, exchange.path)
        pattern = exchange.match.endpoint.pattern if exchange.match else ""
        size = exchange.body_bytes if is_whole else float(headers.get("content-length", math.inf))
        query = query[:_SHORT_URL_BYTES]
        self.admission.enter(method, pattern, query, headers, size, self._create_task, self._refuse)
        if self._task is None:
            # The request has to wait, so the cached response could be stale when it starts.
            exchange.cached = None

    def _create_task(self) -> None:
        """Start the task that serves the oldest queued request."""
        serving = self._serve(self._queue[0])
        self._task = self._loop.create_task(serving, context=self._context.copy())
        self._server.tasks.add(self._task)

    def _refuse(self) -> None:
        """Refuse the oldest queued request. Close the connection if its body is still arriving."""
        self.admission.leave(was_refused=True)
        exchange = self._queue[0]
        if exchange is self._receiving:
            exchange.keep_alive = False
        exchange.is_answered = self._send_at_once(self._pipeline.waited_too_long)
        self._finish()

    def _incoming(self, exchange: _Exchange, match: Match) -> IncomingRequest:
        is_whole = exchange is not self._receiving and not exchange.expects_continue
        body = (self._take_body(exchange) if exchange.unread else b"") if is_whole else None
        receive = partial(self._receive, exchange)
        return IncomingRequest(
            exchange.method,
            exchange.path,
            exchange.query,
            exchange.headers,
            receive,
            match,
            self._client,
            body,
            self._send_at_once,
        )

    def _scope(self, exchange: _Exchange) -> Scope:
        address = self.transport.get_extra_info("sockname")
        return {
            "type": "http",
            "asgi": {"version": "3.0"},
            "extensions": {FINISHED_RESPONSE: {}},
            "http_version": exchange.version,
            "scheme": "https" if self._is_tls else "http",
            "server": address[:2] if isinstance(address, tuple) else (address, None),
            "client": self._client if self._client[0] else None,
            "method": exchange.method,
            "root_path": "",
            "path": decode_path(exchange.path),
            "raw_path": exchange.path,
            "query_string": exchange.query,
            "headers": encode_headers(exchange.headers.items()),
        }

    async def _serve(self, exchange: _Exchange) -> None:
        if not self._queue:
            return  # the request was dropped, and this task's cancellation is still to come
        try:
            if exchange.has_long_url:
                await take_turn(len(exchange.path) + len(exchange.query))
                exchange.match = self._pipeline.router.route(exchange.method, exchange.path)
            if exchange.cached is not None:
                await self._respond(exchange, exchange.cached)
            elif exchange.match is not None:
                response = await self._pipeline.respond(self._incoming(exchange, exchange.match))
                self.admission.leave(was_refused=response is self._pipeline.waited_too_long)
                await self._respond(exchange, response)
            else:
                await self._app(
                    self._scope(exchange),
                    partial(self._receive, exchange),
                    partial(self._send_message, exchange),
                )
        except Exception:
            path = limits.shortened(exchange.path.decode("latin-1"))
            logger.exception("Request failed: path=%s", path)
            exchange.keep_alive = False
            if not exchange.has_started:
                failure = ApiResponse(
                    500, b"Internal Server Error", "", [("Content-Type", TEXT_TYPE)]
                )
                await self._send(exchange, failure.body, encode_head(failure))
        finally:
            if self._queue:  # otherwise the request was abandoned
                self._finish()

    async def _send_message(self, exchange: _Exchange, message: Message) -> None:
        """Send the finished response of a route, and ignore other ASGI messages.

        The only other message is Starlette's own 500. Starlette then raises the error, and `_serve`
        handles it.
        """
        if message["type"] == FINISHED_RESPONSE:
            await self._respond(exchange, message["response"])

    async def _respond(self, exchange: _Exchange, response: ApiResponse) -> None:
        if response.stream is not None:
            try:
                await self._send_stream(exchange, response, response.stream)
            except PermissionsChanged:
                return  # omit the last chunk, so that the client sees an incomplete body
        elif not (exchange.has_started or self._send_at_once(response)):
            self._memory.begin_response(response)
            await self._send(exchange, response.body, response.head)
            for piece in response.pieces or ():
                await self._send(exchange, piece)
        exchange.is_answered = True

    def _finish(self) -> None:
        """Remove the first request. Then serve the next one, wait for one, or close."""
        exchange = self._queue.popleft()
        self.admission.leave()
        self._server.tasks.discard(self._task)
        self._task = None
        self._queued_bytes -= exchange.held_bytes
        if self._memory.requests is not None:
            self._count_requests(self._head_bytes)
        if exchange.unread:
            self._take_body(exchange)
        if exchange.is_answered and exchange.keep_alive:
            if self._queue:  # deferred, to avoid recursion through `_start`
                self._loop.call_soon(self.admission.pace, self._start)
            elif self._farewell is not None:
                self._close_gently(self._farewell)
            else:
                self.deadline_s = self._loop.time() + self._deadlines.idle_s
            self._progress.set()
            if self._reading_paused:
                self._regulate_reading()
        elif exchange is self._receiving:
            self._close_gently(b"")
        else:
            self._abandon_requests()
            self.transport.close()

    async def _receive(self, exchange: _Exchange) -> Message:
        """The ASGI `receive`: return the next part of the request body.

        After the last part, it returns empty parts without waiting for a disconnect, because a
        disconnect cancels the application anyway. It returns `http.disconnect` only once the
        request is over, when a plugin's thread may still call it.
        """
        while self._queue and not exchange.is_answered and not self.transport.is_closing():
            if exchange.expects_continue and not exchange.has_started:
                exchange.expects_continue = False
                self.transport.write(STATUS_LINES[100] + b"\r\n\r\n")
            more = exchange is self._receiving
            if exchange.unread or not more:
                body = self._take_body(exchange)
                return {"type": "http.request", "body": body, "more_body": more}
            await self._wait_for_progress()
        return {"type": "http.disconnect"}

    def _take_body(self, exchange: _Exchange) -> bytes:
        body = b"".join(exchange.unread)
        exchange.unread.clear()
        self._unread_bytes -= len(body)
        self._regulate_reading()
        return body

    async def _send(self, exchange: _Exchange, part: bytes, head: bytes = b"") -> None:
        """Write `head`, if given, and a part of the body, as soon as the send buffer has room."""
        if self._needs_slices(part):
            for start in range(0, len(part), _TLS_SLICE_BYTES):
                await self._send(exchange, part[start : start + _TLS_SLICE_BYTES], head)
                head = b""
            return
        while self._writing_paused and self._queue:
            await self._wait_for_progress()
        if not self._queue or self.transport.is_closing():
            return
        if head:
            self._write(exchange, head, part)
        elif exchange.method != "HEAD":
            self.transport.write(part)

    def _needs_slices(self, body: bytes) -> bool:
        return self._is_tls and len(body) > _TLS_SLICE_BYTES

    def _send_at_once(self, response: ApiResponse) -> bool:
        """Write the response to the first request, or return False if that has to wait."""
        is_blocked = self._writing_paused or self.transport.is_closing()
        if not self._queue or is_blocked or response.pieces or self._needs_slices(response.body):
            return False
        self._memory.begin_response(response)
        self._write(self._queue[0], response.head, response.body)
        return True

    def _write(self, exchange: _Exchange, head: bytes, body: bytes) -> None:
        exchange.has_started = True
        if not exchange.keep_alive:
            head += b"Connection: close\r\n"
        head += b"Date: %b\r\n\r\n" % http_date(time.time() // 1)
        if exchange.method == "HEAD":
            self.transport.write(head)
        elif len(body) > _COPIED_BYTES_MAX:
            self.transport.writelines((head, body))
        else:
            self.transport.write(head + body)

    async def _send_stream(
        self, exchange: _Exchange, response: ApiResponse, parts: AsyncIterator[bytes]
    ) -> None:
        """Send the body in chunks. HTTP/1.0 has no chunks, so there a close ends the body."""
        head = response.head
        if self._task is None:
            return  # the client has disconnected
        if b"\ncontent-length:" in head.lower():
            # A plugin's `Content-Length` may be wrong, so do not reuse the connection.
            exchange.keep_alive = is_chunked = False
        elif is_chunked := exchange.version != "1.0" and exchange.method != "HEAD":
            head += b"Transfer-Encoding: chunked\r\n"
        with self._pipeline.sending(response):
            await self._send(exchange, b"", head)
            async for part in parts:
                is_framed = is_chunked and part
                await self._send(
                    exchange, b"%x\r\n%b\r\n" % (len(part), part) if is_framed else part
                )
        if is_chunked:
            await self._send(exchange, b"0\r\n\r\n")

    async def _wait_for_progress(self) -> None:
        self._progress.clear()
        await self._progress.wait()

    # Closing

    def shutdown(self) -> None:
        """Close the connection after the requests in progress. Called when the server stops."""
        if self._queue:
            self._queue[-1].keep_alive = False
        else:
            self.transport.close()

    def close_if_expired(self, now_s: float) -> None:
        """Close the connection if it has exceeded a deadline. The server calls this regularly."""
        # `close()` flushes first, so a client that never reads would keep the connection open.
        if self._writing_paused or self.transport.is_closing():
            unsent_bytes = self.transport.get_write_buffer_size()
            if not self._send_deadline_s or unsent_bytes < self._send_buffer_bytes:
                self._send_buffer_bytes = unsent_bytes
                self._send_deadline_s = now_s + self._deadlines.response_s
            self._memory.hold_response(unsent_bytes, self.transport.abort)
        else:
            self._memory.release_response()
        if 0 < self._send_deadline_s < now_s:
            self.transport.abort()
        elif self.deadline_s and self._reading_paused and len(self._queue) > 1:
            # Extend the deadline: the client is waiting for our earlier responses.
            self.deadline_s = now_s + self._deadlines.body_s
        elif 0 < self.deadline_s < now_s and not self._held:
            self.transport.close()

    def _reject(self, status: int, text: str, headers: str = "") -> None:
        """Answer the request being parsed with an error, after all earlier ones. Then close."""
        if self._farewell is not None:
            return
        self._farewell = last_response(status, text, headers)
        broken, self._receiving = self._receiving, None
        if broken is not None and self._queue:
            self._queue.pop()
        if broken is not None and broken.has_started:
            self._farewell = b""  # a request gets only one response
        self.deadline_s = 0.0
        if not self._queue:
            self._close_gently(self._farewell)

    def _close_gently(self, farewell: bytes) -> None:
        """Write the last bytes, and discard input until the client closes, for `LINGER_S` at most.

        Closing with unread input resets the connection, so the client might miss the response.
        """
        self._abandon_requests()
        if self.transport.is_closing():
            return
        self.transport.write(farewell)
        if self.transport.can_write_eof():
            self.transport.write_eof()
            self._regulate_reading()
            self.deadline_s = self._loop.time() + LINGER_S
        else:
            self.transport.close()

    def _abandon_requests(self) -> None:
        self.admission.leave()
        self._queue.clear()
        self._farewell, self._unread_bytes, self._queued_bytes = b"", 0, 0
        self._memory.release_requests()
        self._progress.set()
        if self._task is not None:
            self._task.add_done_callback(self._server.tasks.discard)
            self.admission.pace(self._task.cancel)
            self._task = None
