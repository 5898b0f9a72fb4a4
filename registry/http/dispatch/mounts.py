"""Serves Starlette routes and mounted ASGI applications under the rules of the API.

Starlette selects the route. The pipeline then treats the application like the handler of an
endpoint: `AsgiCall` runs it in a task, and turns the messages that it sends into an `ApiResponse`.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import closing
from functools import partial
from typing import Any, override

from starlette import routing
from starlette.datastructures import URLPath
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from registry.http.api import ApiRequest, ApiResponse, HttpError
from registry.http.dispatch.asgi import decode_headers, respond
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.dispatch.routing import USUAL_SOURCES, Match, RoutedPattern, TokenSources
from registry.http.operations import Operation
from registry.values.sizes import limits

#: A body of known length is collected up to this size, so that it can be compressed.
_COLLECTED_BYTES_MAX = 4 << 20

#: Headers that our server sets itself, and removes from an application's response.
_SERVERS_HEADERS = ("Connection", "Date", "Transfer-Encoding")

#: A body with one of these headers must be sent unchanged.
_ENCODING_HEADERS = ("Content-Encoding", "Content-Range")


def pattern_of(route: routing.Route | routing.Mount) -> str:
    """Return the path up to its first `{parameter}`: the route's name in metrics and logs."""
    return route.path_format.partition("{")[0]


def takes_names(route: routing.Route | routing.Mount) -> bool:
    """Whether the route receives a path like `a/../b` unchanged, because it may be a key's name.

    This is true for function endpoints below `/v1/`. It is false for ASGI applications, which might
    normalize the path themselves.
    """
    is_function = isinstance(route, routing.Route) and route.app is not route.endpoint
    return is_function and route.path.startswith("/v1/")


class AsgiCall:
    """Runs one request in an ASGI application. Its task stays in the set `tasks` until it ends."""

    def __init__(self, scope: Scope, tasks: set[asyncio.Task[None]]) -> None:
        self._scope = scope
        self._tasks = tasks
        self._task: asyncio.Task[None] | None = None
        #: The application's messages, then its error or None. The size of 1 gives backpressure.
        self._sent = asyncio.Queue[Message | Exception | None](maxsize=1)
        self._is_complete = asyncio.Event()
        self._has_read_body = False

    async def response(
        self,
        app: ASGIApp,
        request: ApiRequest,
        body_bytes_max: int = limits.BODY.maximum,
        **more_scope: Any,
    ) -> ApiResponse:
        """Start the application and return its response. Raises what the application raises."""
        scope = {
            **self._scope,
            # From version 2.4, the application need not listen for a disconnect. We cancel it.
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "extensions": {},
            # Hide `Accept-Encoding`, because the pipeline does the compression.
            "headers": [each for each in self._scope["headers"] if each[0] != b"accept-encoding"],
            **more_scope,
        }
        receive = partial(self._receive, request.body_parts(body_bytes_max))
        self._task = asyncio.get_running_loop().create_task(self._run(app, scope, receive))
        self._tasks.add(self._task)
        self._task.add_done_callback(self._tasks.discard)
        start = await self._next()
        headers = [(name.title(), text) for name, text in decode_headers(start.get("headers", ()))]
        found = dict(headers)
        size = found.get("Content-Length")
        is_plain = size is not None and found.keys().isdisjoint(_ENCODING_HEADERS)
        body = await self._collect() if is_plain or start["status"] in (204, 304) else b""
        response = ApiResponse(start["status"], content_type=found.get("Content-Type", ""))
        dropped = {"Content-Type", *_SERVERS_HEADERS}
        if self._is_complete.is_set() and (body or request.method != "HEAD"):
            response.body = body
            dropped.add("Content-Length")
            if response.status == 500:
                await self._next()  # Starlette sends a 500 first, and then raises the reason
        else:
            response.stream = self._stream(body)
            response.is_endless = response.content_type.startswith("text/event-stream")
        response.headers = [each for each in headers if each[0] not in dropped]
        return response

    async def wait_for_end(self) -> None:
        """Wait until an application that has sent its whole response has returned."""
        if self._task is not None and self._is_complete.is_set():
            await asyncio.wait([self._task])

    def close(self) -> None:
        """Cancel the application, unless it has responded: then its background tasks go on."""
        if self._task is not None and not self._is_complete.is_set():
            self._task.cancel()

    async def _run(self, app: ASGIApp, scope: Scope, receive: Receive) -> None:
        try:
            await app(scope, receive, self._sent.put)
        except Exception as error:  # passed to `_next`, which raises it
            await self._sent.put(error)
        else:
            await self._sent.put(None)

    async def _receive(self, parts: AsyncIterator[bytes]) -> Message:
        if not self._has_read_body and not self._is_complete.is_set():
            try:
                part = await anext(parts, None)
            except HttpError as error:  # bypass the application, which might change the status
                await self._sent.put(error)
            else:
                self._has_read_body = part is None
                return {"type": "http.request", "body": part or b"", "more_body": part is not None}
        await self._is_complete.wait()
        return {"type": "http.disconnect"}

    async def _next(self) -> Message:
        message = await self._sent.get()
        if isinstance(message, Exception):
            raise message
        return message or {}

    async def _next_part(self) -> bytes:
        message = await self._next()
        if not message.get("more_body"):
            self._is_complete.set()
        return bytes(message.get("body", b""))

    async def _collect(self) -> bytes:
        body = bytearray()
        while not self._is_complete.is_set() and len(body) <= _COLLECTED_BYTES_MAX:
            body += await self._next_part()
        return bytes(body)

    async def _stream(self, collected: bytes) -> AsyncIterator[bytes]:
        yield collected
        while not self._is_complete.is_set():
            yield await self._next_part()


class ApiRoute(routing.BaseRoute):
    """A Starlette route or mount whose requests pass the pipeline.

    `serve` is the handler. It receives an `AsgiCall`, which it must start, and the request. If
    `methods` is empty, the route accepts every method.
    """

    def __init__(
        self,
        pipeline: RequestPipeline,
        route: routing.Route | routing.Mount,
        serve: Callable[[AsgiCall, ApiRequest], Awaitable[ApiResponse]],
        methods: Collection[str] = (),
        operations: tuple[Operation, ...] = (),
        *,
        token_sources: TokenSources = USUAL_SOURCES,
    ) -> None:
        self._pipeline = pipeline
        self._route = route
        self._serve = serve
        self._operations = operations
        self.pattern = pattern_of(route)
        self._methods = methods
        self._token_sources = token_sources
        self._tasks: set[asyncio.Task[None]] = set()
        # A key may contain line breaks. Without DOTALL, Starlette would not match such a key, or
        # would drop a trailing line break.
        route.path_regex = re.compile(route.path_regex.pattern, re.DOTALL)
        described = dict.fromkeys(methods, operations)
        pipeline.router.announce(RoutedPattern(self.pattern, {}, described))

    @override
    def matches(self, scope: Scope) -> tuple[routing.Match, Scope]:
        if not takes_names(self._route) and self._pipeline.router.redirect(scope["raw_path"]):
            return routing.Match.NONE, {}  # the pipeline redirects it
        return self._route.matches(scope)

    @override
    def url_path_for(self, name: str, /, **path_params: Any) -> URLPath:
        return self._route.url_path_for(name, **path_params)

    @override
    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        if isinstance(self._route, routing.Mount):
            argument = scope["path"][len(scope["root_path"]) + 1 :]
        else:
            argument = str(next(iter(scope["path_params"].values()), ""))
        methods = self._methods or (scope["method"],)
        with closing(AsgiCall(scope, self._tasks)) as call:
            handlers = dict.fromkeys(methods, partial(self._serve, call))
            operations = dict.fromkeys(methods, self._operations)
            endpoint = RoutedPattern(self.pattern, dict(handlers), operations, self._token_sources)
            await respond(self._pipeline, Match(endpoint, argument), scope, receive, send)
