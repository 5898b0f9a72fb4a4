"""Translates between ASGI and the requests and responses of the pipeline.

`ApiProtocol` validates the head of a request while it arrives, cancels the request when its client
disconnects, and takes a finished `ApiResponse` as one message. Other servers do none of this, so
`ConnectionRules` and `respond` do it for them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from functools import lru_cache

import httptools
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from registry.agent.acl.revocation import PermissionsChanged
from registry.http.api import ApiResponse, HttpError, decode_path
from registry.http.dispatch.host_header import host_of
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline
from registry.http.dispatch.routing import Match
from registry.runtime.shares import caller_at, current_caller
from registry.runtime.tasks import task_group
from registry.values import limits

#: An ASGI message type that only `ApiProtocol` accepts. The message carries a whole `ApiResponse`.
FINISHED_RESPONSE = "registry.response"

STOPPING = "The agent is stopping"


def decode_headers(headers: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    return [(name.decode(), value.decode("utf-8", "surrogateescape")) for name, value in headers]


def encode_headers(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.encode(), value.encode("utf-8", "surrogateescape")) for name, value in headers]


def split_target(target: bytes) -> tuple[bytes, bytes]:
    """Split a request target, which may be a full URL (RFC 9112, 3.2.2), into path and query."""
    if not target.startswith(b"/"):
        with suppress(httptools.HttpParserInvalidURLError):
            url = httptools.parse_url(target)
            return url.path or b"/", url.query or b""
    path, _, query = target.partition(b"?")  # clients send no fragment: "#" is part of a name
    return path, query


@lru_cache(maxsize=1)
def http_date(now_s: float) -> bytes:
    # Unlike `strftime`, `asctime` gives English names in every locale.
    weekday, month, day, clock, year = time.asctime(time.gmtime(now_s)).split()
    return f"{weekday}, {day:0>2} {month} {year} {clock} GMT".encode()


class ConnectionRules:
    """ASGI middleware: validates the head, and cancels a request whose client has disconnected."""

    def __init__(self, app: ASGIApp, head_limit: limits.Limit) -> None:
        self._app, self._head_limit = app, head_limit

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or FINISHED_RESPONSE in scope.get("extensions", ()):
            await self._app(scope, receive, send)
            return
        try:
            scope = self._validated(scope)
        except HttpError as error:
            await _reject(scope, receive, send, error.status, error.text)
            return
        current_caller.set(caller_at(_client_of(scope)[0]))
        client = _Client(scope, receive, send)
        try:
            await client.serve(self._app)
        except asyncio.CancelledError:
            # The server is stopping. Do not re-raise, or it would log an application failure.
            if not client.has_head:
                await _reject(scope, receive, send, 503, STOPPING)

    def _validated(self, scope: Scope) -> Scope:
        """Check the request's sizes and headers, and normalize its path and host.

        The rules are the same as in `ApiProtocol`. Raises `HttpError`.
        """
        target, query, headers = scope["raw_path"], scope["query_string"], scope["headers"]
        url_bytes = len(target) + len(query) + bool(query)
        for status, limit, size in (
            (414, limits.URL, url_bytes),
            (431, limits.HEADERS, len(headers)),
            (431, self._head_limit, url_bytes + sum(len(a) + len(b) for a, b in headers)),
        ):
            if size > limit.maximum:
                raise HttpError(status, str(limit.error()))
        if {b"content-length", b"transfer-encoding"} <= {name for name, _ in headers}:
            # With both headers, a proxy might frame the body differently (RFC 9112, 6.1).
            raise HttpError(400, "400 Bad Request")
        is_unix = not _client_of(scope)[0]
        try:
            host = host_of(target, scope["http_version"], decode_headers(headers), is_unix=is_unix)
        except ValueError as error:
            raise HttpError(400, f"400 Bad Request: {error}") from error
        if host:
            headers = [each for each in headers if each[0] != b"host"]
            headers += encode_headers([("host", host)])
        raw_path, _ = split_target(target)
        return {**scope, "raw_path": raw_path, "path": decode_path(raw_path), "headers": headers}


class _Client:
    """Reads ASGI messages ahead of the application, to notice when the client disconnects."""

    def __init__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self._scope, self._receive, self._send = scope, receive, send
        self._messages = asyncio.Queue[Message](maxsize=1)
        self._may_read = asyncio.Event()
        # With `Expect`, do not read ahead: that would request a body that may not be wanted.
        if all(name != b"expect" for name, _ in scope["headers"]):
            self._may_read.set()
        self.has_head = False

    async def serve(self, app: ASGIApp) -> None:
        with suppress(TimeoutError):
            async with task_group() as tasks, asyncio.timeout(None) as connected:
                reader = tasks.create_task(self._read(connected))
                try:
                    await app(self._scope, self.receive, self.send)
                finally:
                    reader.cancel()

    async def _read(self, connected: asyncio.Timeout) -> None:
        await self._may_read.wait()
        while (message := await self._receive())["type"] != "http.disconnect":
            await self._messages.put(message)
        connected.reschedule(0)

    async def receive(self) -> Message:
        self._may_read.set()
        return await self._messages.get()

    async def send(self, message: Message) -> None:
        self.has_head = True
        await self._send(message)


async def _reject(scope: Scope, receive: Receive, send: Send, status: int, text: str) -> None:
    await PlainTextResponse(text, status, {"Connection": "close"})(scope, receive, send)


def _client_of(scope: Scope) -> tuple[str, int]:
    address, port = scope.get("client") or ("", 0)
    return address, port


async def respond(
    pipeline: RequestPipeline, match: Match | None, scope: Scope, receive: Receive, send: Send
) -> None:
    """Pass a request through the pipeline to the endpoint of `match`, and send the response."""
    headers = dict(decode_headers(scope["headers"]))
    incoming = IncomingRequest(
        scope["method"],
        scope["raw_path"],
        scope["query_string"],
        headers,
        receive,
        match,
        _client_of(scope),
    )
    response = await pipeline.respond(incoming)
    if FINISHED_RESPONSE in scope.get("extensions", ()):
        await send({"type": FINISHED_RESPONSE, "response": response})
        return
    await send(_start_of(response))
    with suppress(PermissionsChanged):  # without the last message, the server closes the connection
        with pipeline.sending(response):
            async for part in _parts_of(response):
                await send({"type": "http.response.body", "body": part, "more_body": True})
        await send({"type": "http.response.body", "body": b""})


def headers_of(response: ApiResponse) -> list[tuple[bytes, bytes]]:
    """Parse the headers from `response.head`, because cached responses keep no list of headers."""
    lines = (line.partition(b": ") for line in response.head.split(b"\r\n")[1:-1])
    return [(name, value.strip()) for name, _, value in lines]


def _start_of(response: ApiResponse) -> Message:
    headers = [*headers_of(response), (b"Date", http_date(time.time() // 1))]
    return {"type": "http.response.start", "status": response.status, "headers": headers}


async def _parts_of(response: ApiResponse) -> AsyncIterator[bytes]:
    for part in response.pieces or (response.body,):
        yield part
    if response.stream is not None:
        async for part in response.stream:
            yield part
