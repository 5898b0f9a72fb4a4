"""One request and its response: the ASGI call, on top of uvicorn's `RequestResponseCycle`."""

import logging
import time
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Any, Final

import msgspec
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Scope
from uvicorn.protocols.http.httptools_impl import RequestResponseCycle

from registry.http.api import ApiResponse, HeaderName, decode_path
from registry.http.connections.admission import Admission
from registry.http.connections.heads import NOSNIFF
from registry.http.connections.output import TLS_SLICE_BYTES, Output
from registry.http.dispatch.asgi import EXTENSION
from registry.runtime.pacing.step_queue import wait_for_slice
from registry.values.sizes import limits

logger = logging.getLogger("registry.http")

#: A longer URL takes over a millisecond to decode. Such work is queued, so that it does not delay
#: other clients (`registry.runtime.pacing.step_queue`).
SHORT_URL_BYTES: Final = 4096

#: Estimated memory of a queued request, in addition to its own bytes.
_EXCHANGE_BYTES: Final = 2048

#: At most this much of a request body counts against the memory budget. Only a snapshot may be
#: longer, and it is written to a file.
_BUFFERED_BODY_BYTES_MAX: Final = 8 << 20

_DATE: Final = HeaderName("Date")
_CLOSE: Final = HeaderName("Connection"), b"close"


class Exchange(msgspec.Struct, eq=False):
    """A request whose head has arrived. Implements `Accounting`; see also `exchange_of`."""

    cycle: RequestResponseCycle
    output: Output
    admission: Admission
    on_body_read: Callable[[], None]
    url_bytes: int
    head_bytes: int
    object_bytes: int  # see `registry.http.connections.memory.object_bytes_of`
    content_length: int  # 0 if the request has none
    body_bytes: int = 0  # received so far
    body_begun_s: float = 0.0
    _ends_with_close: bool = False  # whether the response has neither a length nor chunks

    def held_bytes(self) -> int:
        """Return how much this request counts against the memory budget, besides its objects."""
        return _EXCHANGE_BYTES + self.head_bytes + min(self.body_bytes, _BUFFERED_BODY_BYTES_MAX)

    async def run(self, app: ASGIApp, on_end: Callable[[], None]) -> None:
        """Call the application, and then `on_end` unless the request was abandoned.

        uvicorn's `run_asgi` would log each cancelled query and each cut stream as a failure.
        """
        cycle = self.cycle
        if cycle.disconnected:
            return  # this task's cancellation is still to come
        scope: Any = cycle.scope
        extensions = scope["extensions"] = {EXTENSION: self}
        try:
            if self.url_bytes > SHORT_URL_BYTES:
                self.admission.allow_half_close()
                await wait_for_slice(self.url_bytes)
            scope["path"] = decode_path(scope["raw_path"])
            await app(scope, self._receive, self._send)
        except Exception:
            path = limits.shortened(scope["raw_path"].decode("latin-1"))
            logger.exception("Request failed: path=%s", path)
            cycle.keep_alive = False
            if not cycle.response_started:
                failure = PlainTextResponse("Internal Server Error", 500, {"Connection": "close"})
                await failure(scope, self._receive, self._send)
        finally:
            extensions.clear()  # break the reference cycle
            if self._ends_with_close and cycle.response_complete:
                self.output.set_reset_on_close(False)
            if not cycle.disconnected:
                on_end()

    def end_work(self, *, was_refused: bool) -> None:
        self.admission.leave(was_refused=was_refused)

    def count_response(self, response: ApiResponse) -> None:
        self.output.memory.begin_response(response)

    def abandon(self) -> None:
        """Make uvicorn discard the response, and report a disconnect to the application."""
        self.cycle.disconnected = True
        self.cycle.waiting_for_100_continue = False
        self.cycle.body.clear()
        self.cycle.message_event.set()

    async def _receive(self) -> Any:
        message = await self.cycle.receive()
        self.on_body_read()
        return message

    def _send(self, message: Any) -> Awaitable[None]:
        if message["type"] == "http.response.start":
            message = {**message, "headers": self._begin_response(message)}
        elif self.output.is_tls and len(message.get("body", b"")) > TLS_SLICE_BYTES:
            return self._send_slices(message)
        elif self._ends_with_close:
            self.cycle.expected_content_length = len(message.get("body", b""))
        return self.cycle.send(message)

    def _begin_response(self, start: Message) -> list[tuple[bytes, bytes]]:
        """Prepare for the head of the response, and return all of its headers."""
        cycle = self.cycle
        headers = list(start.get("headers", ()))
        if cycle.waiting_for_100_continue and cycle.more_body and not self.body_bytes:
            # The client may omit the body now, and we would discard its next request instead.
            cycle.keep_alive = False
        if not cycle.keep_alive and _CLOSE not in headers:
            headers.append(_CLOSE)
        if NOSNIFF not in headers:
            headers.append(NOSNIFF)
        headers.append((_DATE, http_date(time.time() // 1)))
        if cycle.scope["http_version"] != "1.1" and b"content-length" not in dict(headers):
            cycle.chunked_encoding = False  # uvicorn would send chunks, which HTTP/1.0 lacks
            self._ends_with_close = True
            self.output.set_reset_on_close(True)  # or a cut body would look complete
        cycle.waiting_for_100_continue = False  # so that the next write is the head
        self.output.expect_head(headers, has_body=cycle.scope["method"] != "HEAD")
        return headers

    async def _send_slices(self, message: Message) -> None:
        body = message["body"]
        for start in range(0, len(body), TLS_SLICE_BYTES):
            part = body[start : start + TLS_SLICE_BYTES]
            await self._send({**message, "body": part, "more_body": True})
        await self._send({**message, "body": b""})


def exchange_of(scope: Scope) -> Exchange:
    """Return the exchange of a request that is being served."""
    exchange: Exchange = scope["extensions"][EXTENSION]
    return exchange


@lru_cache(maxsize=1)
def http_date(now_s: float) -> bytes:
    # Unlike `strftime`, `asctime` gives English names in every locale.
    weekday, month, day, clock, year = time.asctime(time.gmtime(now_s)).split()
    return f"{weekday}, {day:0>2} {month} {year} {clock} GMT".encode()
