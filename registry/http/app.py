"""The Starlette application with all endpoints of the API."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from starlette.applications import Starlette
from starlette.routing import Mount
from starlette.types import Message, Receive, Scope, Send

from registry.agent.facade import AgentFacade
from registry.config.web_ui import serves_ui
from registry.http import openapi
from registry.http.api import HttpError
from registry.http.endpoints import (
    acl,
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_services,
    catalog,
    config_entries,
    coordinate,
    event,
    health,
    kv,
    operator,
    operator_cluster,
    profiling,
    query,
    root,
    session,
    snapshot,
    status,
    stream,
    txn,
)
from registry.http.pipeline import IncomingRequest, RequestPipeline, encode_headers
from registry.http.plugin_middleware import PluginMiddleware
from registry.http.plugin_routes import add_plugin_routes
from registry.http.routing import Router
from registry.http.ui import actions as ui_actions
from registry.http.ui import catalog as internal_ui
from registry.http.ui import console as ui_console
from registry.http.ui import files as ui_files
from registry.http.ui import panels
from registry.http.ui import search as ui_search
from registry.http.ui import summary as ui_summary

logger = logging.getLogger("registry.http")

#: Modules with a `routes` table.
FAMILIES = (
    acl,
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_services,
    catalog,
    config_entries,
    coordinate,
    event,
    health,
    internal_ui,
    kv,
    operator,
    operator_cluster,
    panels,
    profiling,
    query,
    root,
    session,
    snapshot,
    status,
    stream,
    txn,
    ui_actions,
    ui_console,
    ui_search,
    ui_summary,
)

#: Default size limit of a body, in bytes.
BODY_BYTES_MAX = 8 << 20

ReadBody = Callable[[int | None], Awaitable[bytes]]


class ClientGone(Exception):
    """The client closed its connection before it had sent the whole body."""


def create_pipeline(agent: AgentFacade) -> RequestPipeline:
    """Return the request pipeline with all routes of the core and of plugins."""
    router, middleware = _build_routes(agent)
    return RequestPipeline(agent, router, middleware)


def refresh_plugins(request_pipeline: RequestPipeline) -> None:
    """Rebuild the routes if the plugins' contributions have changed."""
    plugins = request_pipeline.agent.plugins
    if plugins is not None and plugins.generation != request_pipeline.plugin_generation:
        request_pipeline.install(*_build_routes(request_pipeline.agent))


def _build_routes(agent: AgentFacade) -> tuple[Router, PluginMiddleware | None]:
    router = Router(family.routes for family in FAMILIES)
    router.include(openapi.routes_of(router))
    if serves_ui(agent.config):
        router.include(panels.pages_of(agent.config))
        router.include(ui_files.routes_of(agent.config))
    middleware = None
    if agent.plugins is not None:
        agent.plugins.ui_panels()  # load the panels now instead of during the first page request
        for route, problem in add_plugin_routes(router, agent.plugins.http_routes()):
            agent.plugins.refuse("registry_http_routes", route, str(problem))
        middleware = PluginMiddleware(agent.plugins.auth_methods(), agent.plugins.http_middleware())
    return router, middleware


def create_app(request_pipeline: RequestPipeline) -> Starlette:
    """The API as an ASGI application."""
    return Starlette(routes=[Mount("/", app=Api(request_pipeline))])


class Api:
    """ASGI application that passes requests to `RequestPipeline`."""

    def __init__(self, request_pipeline: RequestPipeline) -> None:
        self.request_pipeline = request_pipeline

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = {name.decode("latin-1"): _text(value) for name, value in scope["headers"]}
        incoming = IncomingRequest(
            method=scope["method"],
            raw_path=scope.get("raw_path") or scope["path"].encode(),
            query=scope["query_string"],
            headers=headers,
            read_body=body_reader(receive, headers),
            body_parts=partial(body_parts, receive, headers),
            client=scope.get("client") or ("", 0),
        )
        try:
            response = await self.request_pipeline.answer(incoming)
        except ClientGone:
            return
        wire = encode_headers(response)
        start: Message = {"type": "http.response.start", "status": response.status, "headers": wire}
        if response.pieces is not None:
            wire.append((b"Content-Length", str(sum(map(len, response.pieces))).encode()))
            await send(start)
            while response.pieces:
                piece = response.pieces.popleft()
                more = bool(response.pieces)
                await send({"type": "http.response.body", "body": piece, "more_body": more})
            return
        if response.stream is None:
            if response.status != 304:  # would be the length of the omitted body
                wire.append((b"Content-Length", str(len(response.body)).encode()))
            await send(start)
            await send({"type": "http.response.body", "body": response.body})
            return
        await send(start)
        await send({"type": "http.response.body", "body": b"", "more_body": True})  # the head
        if response.is_endless:
            await self._send_endless(response.stream, send)
        else:
            await _send_all(response.stream, send)
        await send({"type": "http.response.body", "body": b""})

    async def _send_endless(self, chunks: AsyncIterator[bytes], send: Send) -> None:
        """Send until the client disconnects or the server drains, which cancel the task."""
        task = asyncio.current_task()
        assert task is not None
        self.request_pipeline.endless.add(task)
        try:
            await _send_all(chunks, send)
        except asyncio.CancelledError:
            pass  # normal end: the final chunk is still sent if the client is connected
        finally:
            self.request_pipeline.endless.discard(task)


async def _send_all(chunks: AsyncIterator[bytes], send: Send) -> None:
    async for chunk in chunks:
        await send({"type": "http.response.body", "body": chunk, "more_body": True})


def _text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def body_reader(receive: Receive, headers: dict[str, str]) -> ReadBody:
    """Return the function for `ApiRequest.read_body` over an ASGI channel."""

    async def read_body(limit: int | None) -> bytes:
        limit = BODY_BYTES_MAX if limit is None else limit
        return b"".join([part async for part in body_parts(receive, headers, limit)])

    return read_body


async def body_parts(receive: Receive, headers: dict[str, str], limit: int) -> AsyncIterator[bytes]:
    """Yield the parts of a body as they arrive. Raise `HttpError` 413 beyond `limit` bytes."""
    declared = headers.get("content-length", "")
    if declared.isdigit() and int(declared) > limit:
        raise too_large(int(declared), limit)
    size = 0
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ClientGone
        part = message.get("body", b"")
        size += len(part)
        if size > limit:
            raise too_large(size, limit)
        yield part
        if not message.get("more_body", False):
            return


def too_large(size: int, limit: int) -> HttpError:
    text = (
        f"Request body({size} bytes) too large, max size: {limit} bytes. "
        "The limits are set in the agent's configuration, under limits."
    )
    return HttpError(413, text)
