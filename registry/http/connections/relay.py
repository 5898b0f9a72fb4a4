"""`context.http`: passes the requests of a plugin's clients through the pipeline, in process.

The plugin calls from its own event loop. Each request is one task on the agent's loop, which
reaches back to the plugin's loop for the parts of streamed bodies.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from urllib.parse import urlencode
from weakref import WeakValueDictionary

import msgspec
from starlette.types import Message

from registry.agent.acl.revocation import PermissionsChanged
from registry.errors import Overloaded, PermissionDenied
from registry.http.api import ApiResponse, decode_path, text_response
from registry.http.connections.memory import FREE_BYTES
from registry.http.dispatch.asgi import decode_headers
from registry.http.dispatch.pipeline import IncomingRequest, RequestPipeline
from registry.http.responses.encoder import encode_head
from registry.http.responses.errors import to_response
from registry.plugin_api import RelayedRequest, RelayedResponse
from registry.runtime.exceptions import in_own_task
from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.flow_keys import caller_at, current_caller
from registry.runtime.pacing.pacer import Pacer
from registry.runtime.tasks import run_on
from registry.values.sizes import limits

#: The queue of a streamed response carries the response, each part of its body, and finally an
#: error or None.
_Item = RelayedResponse | bytes | Exception | None


class PipelineRelay(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.HttpRelay`."""

    _pipeline: RequestPipeline
    #: The memory budget for large requests, shared with the HTTP port.
    _budget: Budget
    _loop: asyncio.AbstractEventLoop
    #: Paces the requests of each client address, because no connection limit applies here.
    _pacers: WeakValueDictionary[str, Pacer] = msgspec.field(default_factory=WeakValueDictionary)

    async def send(self, request: RelayedRequest) -> RelayedResponse:
        return await run_on(self._collect(request, asyncio.get_running_loop()), self._loop)

    @asynccontextmanager
    async def stream(
        self, request: RelayedRequest
    ) -> AsyncIterator[tuple[RelayedResponse, AsyncIterator[bytes]]]:
        items = asyncio.Queue[_Item](maxsize=1)

        async def take() -> RelayedResponse | bytes | None:
            if isinstance(item := await items.get(), Exception):
                raise item
            return item

        async def parts() -> AsyncIterator[bytes]:
            while isinstance(part := await take(), bytes):
                yield part

        pump = self._pump(request, asyncio.get_running_loop(), items)
        pumping = asyncio.run_coroutine_threadsafe(pump, self._loop)
        try:
            head = await take()
            assert isinstance(head, RelayedResponse)
            yield head, parts()
        finally:
            pumping.cancel()

    async def _collect(
        self, request: RelayedRequest, home: asyncio.AbstractEventLoop
    ) -> RelayedResponse:
        parts: list[bytes] = []

        async def keep(part: bytes) -> None:
            parts.append(part)

        response = await self._respond(request, home)
        await _each_part(response, keep)
        return RelayedResponse(response.status, _headers(response), parts)

    async def _pump(
        self, request: RelayedRequest, home: asyncio.AbstractEventLoop, items: asyncio.Queue[_Item]
    ) -> None:
        async def give(item: _Item) -> None:
            await run_on(items.put(item), home)

        try:
            response = await self._respond(request, home)
            await give(RelayedResponse(response.status, _headers(response)))
            await _each_part(response, give)
        except Exception as error:  # passed to `stream`, which raises it
            await give(error)
        else:
            await give(None)

    async def _respond(
        self, request: RelayedRequest, home: asyncio.AbstractEventLoop
    ) -> ApiResponse:
        pacer = self._pacers.setdefault(request.client, Pacer())
        return await pacer.run(self._respond_within_limits(request, home))

    async def _respond_within_limits(
        self, request: RelayedRequest, home: asyncio.AbstractEventLoop
    ) -> ApiResponse:
        incoming = self._incoming(request, home)
        url_bytes = len(incoming.raw_path) + len(incoming.query)
        if url_bytes > limits.URL.maximum:
            return _finished(text_response(str(limits.URL.error()), 414))
        if (head_bytes := url_bytes + len(request.token)) > limits.HEAD.maximum:
            return _finished(text_response(str(limits.HEAD.error()), 431))
        size = head_bytes + len(incoming.body or b"")
        respond = partial(self._pipeline.respond, incoming)
        current_caller.set(caller := caller_at(request.client))
        try:
            return await (
                self._budget.run(caller, size, respond) if size > FREE_BYTES else respond()
            )
        except Overloaded as error:
            return _finished(to_response(error))

    def _incoming(
        self, request: RelayedRequest, home: asyncio.AbstractEventLoop
    ) -> IncomingRequest:
        raw_path = request.path.encode()
        path = decode_path(raw_path)
        body = request.body
        parts = None if isinstance(body, bytes) else aiter(body)

        async def receive() -> Message:
            part = None if parts is None else await run_on(_next_part(parts), home)
            return {"type": "http.request", "body": part or b"", "more_body": part is not None}

        headers = {"host": "", "x-consul-token": request.token}
        if isinstance(body, bytes):
            headers["content-length"] = str(len(body))
        return IncomingRequest(
            request.method,
            raw_path,
            path,
            urlencode(request.query, errors="surrogateescape").encode(),
            headers,
            receive,
            self._pipeline.router.route(request.method, raw_path, path),
            (request.client, 0),
            body if isinstance(body, bytes) else None,
            is_relayed=True,
            is_from_agent=request.is_from_agent,
        )


async def _next_part(parts: AsyncIterator[bytes]) -> bytes | None:
    return await in_own_task(lambda: anext(parts, None))  # this runs a plugin's code


def _finished(response: ApiResponse) -> ApiResponse:
    response.head = encode_head(response)
    return response


def _headers(response: ApiResponse) -> dict[str, str]:
    return dict(decode_headers(response.head))


async def _each_part(response: ApiResponse, give: Callable[[bytes], Awaitable[None]]) -> None:
    for part in response.pieces or filter(None, (response.body,)):
        await give(part)
    if (stream := response.stream) is None:
        return
    try:
        async for part in stream:
            await give(part)
    except PermissionsChanged as error:
        raise PermissionDenied("Permission denied: the permissions have changed") from error
    finally:
        if isinstance(stream, AsyncGenerator):
            await stream.aclose()
