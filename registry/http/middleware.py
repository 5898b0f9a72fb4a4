"""The ASGI middleware of the API. The cache comes first, so it still answers in a flood."""

import math
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final

from starlette.types import ASGIApp, Receive, Scope, Send

from registry.http.connections.exchange import SHORT_URL_BYTES, exchange_of
from registry.http.dispatch.asgi import ON_LOOPBACK, headers_of, send_whole
from registry.http.dispatch.pipeline import RequestPipeline
from registry.runtime.pacing.step_queue import wait_for_slice

#: The scope's key for the core endpoint of a request, or None. `AdmissionMiddleware` sets it.
MATCH: Final = "registry.match"


@dataclass(slots=True)
class CacheMiddleware:
    """Answers a read with its cached response, if that is still valid."""

    app: ASGIApp
    pipeline: RequestPipeline

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        path = scope["raw_path"]
        query = scope["query_string"]
        if scope["method"] == "GET" and len(path) + len(query) <= SHORT_URL_BYTES:
            headers = headers_of(scope)
            cached = self.pipeline.cached_response("GET", path, query, headers, scope[ON_LOOPBACK])
            if cached is not None:
                return send_whole(cached, scope, send)
        return self.app(scope, receive, send)


@dataclass(slots=True)
class AdmissionMiddleware:
    """Lets a request wait for a time slice, or refuses it with 429 if the agent is overloaded."""

    app: ASGIApp
    pipeline: RequestPipeline

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        exchange = exchange_of(scope)
        cycle = exchange.cycle
        method = scope["method"]
        is_long = exchange.url_bytes > SHORT_URL_BYTES
        match = scope[MATCH] = self.pipeline.router.route(method, scope["raw_path"], scope["path"])
        pattern = match.endpoint.pattern if match and not is_long else ""
        query = scope["query_string"][:SHORT_URL_BYTES]
        size = (exchange.content_length or math.inf) if cycle.more_body else exchange.body_bytes
        try:
            if not await exchange.admission.enter(method, pattern, query, headers_of(scope), size):
                if cycle.more_body:
                    cycle.keep_alive = False  # an overloaded agent does not read a refused body
                await send_whole(self.pipeline.waited_too_long, scope, send)
            elif not cycle.disconnected:
                if is_long:
                    await wait_for_slice(exchange.url_bytes)
                await self.app(scope, receive, send)
        finally:
            exchange.admission.leave()
