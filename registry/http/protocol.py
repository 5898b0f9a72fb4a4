"""HTTP/1.1 on one connection, and the limits that keep a client from holding up the server.

    transport -> httptools -> queue of `_Exchange` -> ASGI application -> transport

httptools parses requests as they arrive, and each one joins the queue with its head. The first in
the queue runs the application in a task. The others wait, so responses leave in the order of their
requests.

uvicorn's own protocol class does not fit this API. It writes header names in lower case, drops the
body of a request that offers an upgrade, and lets a blocking query outlive its client.

Deadlines are plain fields. `registry.http.server` compares them with the clock once a second,
because a timer per request would cost more than reading a key.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import responses
from typing import Any

import httptools
import msgspec
import uvicorn
from starlette.responses import PlainTextResponse
from starlette.types import Message, Scope

logger = logging.getLogger("registry.http")

#: Reading pauses while a connection holds more requests, or more bytes of unread bodies. Until then
#: it continues, to notice when the client of a blocking query disconnects.
PIPELINED_MAX = 64
UNREAD_BYTES_MAX = 512 * 1024

#: Most headers of a request. Programs send about a dozen.
HEADERS_MAX = 1000

#: Largest request line plus headers, the same as in Go's server.
HEADER_BYTES_MAX = 1 << 20

#: This many connections above a client's limit get an error response. (Consul resets them.) Further
#: ones are closed at once, so that an attacker cannot keep the server busy with error responses.
REFUSED_AT_ONCE_MAX = 64

#: How long to discard further input of a rejected client, in seconds.
LINGER_S = 1.0

_HEAD_TOO_LARGE = "431 Request Header Fields Too Large"

_ASGI = {"version": "3.0", "spec_version": "2.3"}

_STATUS_LINES = {
    status: f"HTTP/1.1 {status} {responses.get(status, '')}".encode() for status in range(100, 600)
}


@dataclass(slots=True)
class Deadlines:
    """Time limits for clients, in seconds. A connection is closed when it exceeds one."""

    head_s: float = 10.0  # from the first byte of a request to the end of its headers
    body_s: float = 30.0  # between two parts of a body, and for falling behind `body_bytes_per_s`
    body_bytes_per_s: float = 1024.0  # the average rate that a long body needs
    answer_s: float = 60.0  # without reading any of a response that is ready to be sent
    sweep_s: float = 1.0  # how often connections are checked
    idle_s: float = 120.0  # between requests; longer than connection pools of clients

    def of_next_part(self, begun_s: float, received_bytes: int, now_s: float) -> float:
        """Return the deadline for the next part of a request body.

        Each byte extends it only a little, so single bytes cannot hold a connection for hours.
        """
        return min(begun_s + received_bytes / self.body_bytes_per_s, now_s) + self.body_s


@dataclass(slots=True)
class ConnectionLimit:
    """Counts connections by client address, HTTP and HTTPS together. Unix sockets have no limit."""

    maximum: int  # 0 or less: no limit; may change at run time
    counts: Counter[str] = field(default_factory=Counter)

    def enter(self, address: str) -> int:
        """Count a connection. Return 0 if it is allowed, else the client's connections."""
        self.counts[address] += 1
        count = self.counts[address]
        return count if address and 0 < self.maximum < count else 0

    def leave(self, address: str) -> None:
        self.counts[address] -= 1
        if not self.counts[address]:
            del self.counts[address]


class _Exchange(msgspec.Struct):
    """One request and its response."""

    scope: Scope
    keep_alive: bool
    expects_continue: bool
    unread: list[bytes] = []  # parts of the request's body
    body_begun_s: float = 0.0
    body_bytes: int = 0
    head: bytes | None = None  # of the response: None until it starts, b"" once it is written
    is_chunked: bool = False
    unsent_bytes: int | None = None  # the rest of the response's Content-Length, if it has one
    is_answered: bool = False

    def start_response(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        """Make the head, which leaves in one packet with the first part of the body."""
        lines = [_STATUS_LINES[status], *map(b": ".join, headers)]
        for name, value in reversed(headers):
            if name.lower() == b"content-length":
                self.unsent_bytes = int(value)
                break
        if not self.keep_alive:
            lines.append(b"Connection: close")
        if status == 304 or self.scope["method"] == "HEAD":
            self.unsent_bytes = 0
        # HTTP/1.0 has no chunks: a stream ends with the connection.
        if self.unsent_bytes is None and self.scope["http_version"] != "1.0":
            self.is_chunked = True
            lines.append(b"Transfer-Encoding: chunked")
        self.head = b"\r\n".join(lines) + b"\r\n\r\n"

    def encode_part(self, part: bytes, is_last: bool) -> bytes:
        """Return what to write for a part of the response's body."""
        assert self.head is not None, "the response has started"
        if self.scope["method"] == "HEAD":
            part = b""
        elif self.is_chunked:
            chunk = b"%x\r\n%b\r\n" % (len(part), part) if part else b""
            part = chunk + b"0\r\n\r\n" if is_last else chunk
        elif self.unsent_bytes is not None:
            self.unsent_bytes -= len(part)
            if self.unsent_bytes < 0 or (is_last and self.unsent_bytes):
                raise RuntimeError("the response's body does not match its Content-Length")
        head, self.head = self.head, b""
        self.is_answered = is_last
        return head + part


class ApiProtocol(asyncio.Protocol):
    """One client connection. uvicorn passes `config` and `server_state`."""

    transport: asyncio.Transport

    def __init__(
        self,
        limit: ConnectionLimit,
        deadlines: Deadlines,
        config: uvicorn.Config,
        server_state: Any,
        **_: Any,
    ) -> None:
        self._limit, self._deadlines = limit, deadlines
        self._app, self._server = config.loaded_app, server_state
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpRequestParser(self)
        # The head that is being parsed.
        self._url = b""
        self._headers: list[tuple[bytes, bytes]] = []
        self._head_bytes = 0
        self._expects_continue = False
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
        #: When the sweep closes this connection, in the event loop's time; 0 = never.
        self.deadline_s = 0.0
        #: Smallest size of the send buffer so far, and when the sweep closes the connection unless
        #: the buffer has shrunk below it; 0 = nothing to send.
        self._send_buffer_bytes = 0
        self._send_deadline_s = 0.0

    # Called by the event loop

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._server.connections.add(self)
        self.deadline_s = self._loop.time() + self._deadlines.head_s
        peer = transport.get_extra_info("peername")
        self._client = peer[:2] if isinstance(peer, tuple) else ("", 0)
        self._over_limit = self._limit.enter(self._client[0])
        if self._over_limit and self._over_limit > self._limit.maximum + REFUSED_AT_ONCE_MAX:
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the handler: a query must not outlive its client (compatibility.md, section 1.1).

        The end of the client's input also leads here, because it has probably disconnected.
        """
        self._server.connections.discard(self)
        self._limit.leave(self._client[0])
        self._abandon_requests()
        del self._parser  # it refers back to this object

    def data_received(self, data: bytes) -> None:
        self._head_bytes += len(data)  # the end of a head and each part of a body reset it
        if self._head_bytes > HEADER_BYTES_MAX:
            self._reject(431, _HEAD_TOO_LARGE)
        try:
            self._parse(data)
        except httptools.HttpParserError:
            self._reject(400, "400 Bad Request")
        if len(self._headers) > HEADERS_MAX:
            self._reject(431, _HEAD_TOO_LARGE)
        self._regulate_reading()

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
        lines += [b"%s: %s" % header for header in self._headers if header[0] != b"upgrade"]
        self._parser = httptools.HttpRequestParser(self)
        self._parser.feed_data(b"\r\n".join(lines) + b"\r\n\r\n")

    def on_message_begin(self) -> None:
        if self._url and self._farewell is None:  # the first head counts from `connection_made`
            self.deadline_s = self._loop.time() + self._deadlines.head_s
        self._url, self._headers, self._expects_continue = b"", [], False

    def on_url(self, url: bytes) -> None:
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._receiving is not None:
            return  # a trailer must not become a header (RFC 9110, section 6.5.1)
        name, value = name.lower(), value.rstrip(b" \t")
        if name == b"content-length":
            value = value.lstrip(b"0") or b"0"  # `int` rejects thousands of digits
        elif name == b"expect" and value.lower() == b"100-continue":
            self._expects_continue = True
        self._headers.append((name, value))

    def on_headers_complete(self) -> None:
        if len(self._headers) > HEADERS_MAX:
            self._reject(431, _HEAD_TOO_LARGE)
        elif self._over_limit:
            text = (
                f"Too many connections from this address: {self._over_limit} are open, "
                f"the limit is {self._limit.maximum} (limits.http_max_conns_per_client)"
            )
            self._reject(429, text, "Retry-After: 1\r\n")
        parser = self._parser
        method, version = parser.get_method().decode(), parser.get_http_version()
        if self._farewell is not None or (parser.should_upgrade() and method != "CONNECT"):
            return
        path, query = _split_target(self._url)
        scope = {
            "type": "http",
            "asgi": _ASGI,
            "http_version": version,
            "client": self._client,
            "method": method,
            "path": path.decode("latin-1"),
            "raw_path": path,
            "query_string": query,
            "headers": self._headers,
        }
        keep_alive = version == "1.1" and method != "CONNECT" and parser.should_keep_alive()
        self._receiving = _Exchange(scope, keep_alive, self._expects_continue)
        self._queue.append(self._receiving)
        self._head_bytes = 0
        self.deadline_s = self._loop.time() + self._deadlines.body_s
        if self._task is None:
            self._answer_next()

    def on_body(self, part: bytes) -> None:
        self._head_bytes = 0
        exchange = self._receiving
        if exchange is None or not self._queue:
            return  # the request is rejected, or answered without its body
        exchange.unread.append(part)
        self._unread_bytes += len(part)
        self._progress.set()
        now_s = self._loop.time()
        begun_s = exchange.body_begun_s = exchange.body_begun_s or now_s
        exchange.body_bytes += len(part)
        self.deadline_s = self._deadlines.of_next_part(begun_s, exchange.body_bytes, now_s)

    def on_message_complete(self) -> None:
        exchange, self._receiving = self._receiving, None
        self._head_bytes = 0
        if exchange is not None and self._queue:
            self.deadline_s = 0.0  # a handler may take any time
            self._progress.set()
            if not exchange.keep_alive:
                self._farewell = b""

    def _regulate_reading(self) -> None:
        is_full = len(self._queue) > PIPELINED_MAX or self._unread_bytes > UNREAD_BYTES_MAX
        if is_full != self._reading_paused and not self.transport.is_closing():
            self._reading_paused = is_full
            if is_full:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    # Answering

    def _answer_next(self) -> None:
        """Start the first request of the queue. The server cancels its task when it stops."""
        if self._queue:
            self._task = self._loop.create_task(self._answer(self._queue[0]))
            self._server.tasks.add(self._task)
        elif self._farewell is not None:
            self._close_gently(self._farewell)
        else:
            self.deadline_s = self._loop.time() + self._deadlines.idle_s

    async def _answer(self, exchange: _Exchange) -> None:
        receive = partial(self._receive, exchange)
        try:
            await self._app(exchange.scope, receive, self._send)
        except Exception:
            logger.exception("Request failed: path=%s", exchange.scope["path"])
            exchange.keep_alive = False
            if exchange.head is None:
                failure = PlainTextResponse("Internal Server Error", 500)
                await failure(exchange.scope, receive, self._send)
        finally:
            if self._queue:  # otherwise the request was abandoned
                self._finish(self._queue.popleft())

    def _finish(self, exchange: _Exchange) -> None:
        self._server.tasks.discard(self._task)
        self._task = None
        if exchange.unread:
            self._take_body(exchange)
        if exchange.is_answered and exchange.keep_alive:
            self._answer_next()
            self._progress.set()
            if self._reading_paused:
                self._regulate_reading()
        elif exchange is self._receiving:
            self._close_gently(b"")
        else:
            self._abandon_requests()
            self.transport.close()

    async def _receive(self, exchange: _Exchange) -> Message:
        """Return the next part of a body. A plugin's thread may still ask after the response.

        After the last part it returns empty ones: a disconnect cancels the application instead.
        """
        while self._queue and not exchange.is_answered and not self.transport.is_closing():
            if exchange.expects_continue and exchange.head is None:
                exchange.expects_continue = False
                self.transport.write(_STATUS_LINES[100] + b"\r\n\r\n")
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

    async def _send(self, message: Message) -> None:
        while self._writing_paused and self._queue:
            await self._wait_for_progress()
        if not self._queue or self.transport.is_closing():
            return
        exchange = self._queue[0]
        if message["type"] == "http.response.start":
            headers = self._server.default_headers + message["headers"]
            exchange.start_response(message["status"], headers)
        else:
            is_last = not message.get("more_body")
            self.transport.write(exchange.encode_part(message["body"], is_last))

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
        """Close the connection if it has exceeded a deadline. Called by the sweep."""
        # `close()` flushes first, so a client that never reads would keep the connection open.
        if self._writing_paused or self.transport.is_closing():
            unsent_bytes = self.transport.get_write_buffer_size()
            if not self._send_deadline_s or unsent_bytes < self._send_buffer_bytes:
                self._send_buffer_bytes = unsent_bytes
                self._send_deadline_s = now_s + self._deadlines.answer_s
        if 0 < self._send_deadline_s < now_s:
            self.transport.abort()
        elif self.deadline_s and self._reading_paused and len(self._queue) > 1:
            # The client cannot finish its request while it waits for earlier ones.
            self.deadline_s = now_s + self._deadlines.body_s
        elif 0 < self.deadline_s < now_s:
            self.transport.close()

    def _reject(self, status: int, text: str, headers: str = "") -> None:
        """Answer the request being parsed with an error, after all earlier ones. Then close."""
        if self._farewell is not None:
            return
        response = (
            f"\r\nContent-Type: text/plain; charset=utf-8\r\n{headers}"
            f"Content-Length: {len(text)}\r\nConnection: close\r\n\r\n{text}"
        )
        self._farewell = _STATUS_LINES[status] + response.encode()
        broken, self._receiving = self._receiving, None
        if broken is not None and self._queue:
            self._queue.pop()
        if broken is not None and broken.head is not None:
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
        self._queue.clear()
        self._farewell, self._unread_bytes = b"", 0
        self._progress.set()
        if self._task is not None:
            self._task.add_done_callback(self._server.tasks.discard)
            self._task.cancel()
            self._task = None


def _split_target(target: bytes) -> tuple[bytes, bytes]:
    """Return the path and the query. Proxies send a whole URL (RFC 9112, section 3.2.2)."""
    if not target.startswith(b"/"):
        with suppress(httptools.HttpParserInvalidURLError):
            url = httptools.parse_url(target)
            return url.path or b"/", url.query or b""
    path, _, query = target.partition(b"#")[0].partition(b"?")
    return path, query
