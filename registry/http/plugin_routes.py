"""Serves the HTTP endpoints of plugins.

A handler runs on the event loop of its plugin. But the body of a request and the agent's reads and
writes belong to the agent's loop. So the handler gets a copy of the request that runs these
operations on the agent's loop and awaits the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable
from functools import wraps
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from registry.acl.rights import Rights
from registry.agent.facade import AgentFacade
from registry.hooks import HttpRoute
from registry.http import openapi, subjects
from registry.http.api import ApiRequest, ApiResponse, Handler, Route, guarded, read_and_render
from registry.http.operations import Guard
from registry.http.routing import Router
from registry.http.targets import validate_datacenter
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvGet

T = TypeVar("T")


def add_plugin_routes(
    router: Router, routes: Iterable[HttpRoute]
) -> list[tuple[HttpRoute, ValueError]]:
    """Add plugins' routes to the router. Return the rejected ones with the reason.

    A plugin cannot replace a route of the core.
    """
    refused = []
    for route in routes:
        operations = route.operations or (openapi.default_operation(route.pattern, route.handler),)
        try:
            router.add(route.method, route.pattern, Route(_handler_of(route), operations))
        except ValueError as problem:
            refused.append((route, problem))
    return refused


def _handler_of(route: HttpRoute) -> Handler:
    guard = Guard(*route.needs)

    @wraps(route.handler)
    async def handle(request: ApiRequest) -> ApiResponse:
        request.declare(subjects.of_right(guard, request.argument))
        validate_datacenter(request)
        response: ApiResponse = await route.handler(
            _request_for_plugin(request, asyncio.get_running_loop())
        )
        if request.method == "GET" and response.stream is None:
            await request.authorize(guard)  # again, because the handler may have waited
        return response

    return guarded(handle, guard)


class PluginAgent:
    """The agent for a plugin's handler. Reads and writes run on the agent's event loop."""

    def __init__(
        self, agent: AgentFacade, loop: asyncio.AbstractEventLoop, request: ApiRequest
    ) -> None:
        self._agent, self._loop, self._request = agent, loop, request
        self.config, self.token = agent.config, agent.token
        self.node_name, self.node_id = agent.node_name, agent.node_id
        self.datacenter, self.wants_origin = agent.datacenter, agent.wants_origin

    def elsewhere(self, name: str) -> PluginAgent | None:
        """Return the agent for another datacenter, or None if it is unknown."""
        agent = self._agent.elsewhere(name)
        return None if agent is None else PluginAgent(agent, self._loop, self._request)

    async def rights(self) -> Rights:
        """Return the rights of the request's token. Raises `TokenNotFound`."""
        return await run_on(self._agent.rights(), self._loop)

    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        if isinstance(query, KvGet):
            self._request.declare(subjects.of_key(query.key))
        elif isinstance(query, KvList | KvKeys):
            self._request.declare(
                subjects.of_key(query.prefix, is_prefix=isinstance(query, KvList))
            )
        return await run_on(self._agent.read(query, options), self._loop)

    async def write(self, command: Command) -> Any:
        return await run_on(self._agent.write(command), self._loop)


def _request_for_plugin(request: ApiRequest, loop: asyncio.AbstractEventLoop) -> ApiRequest:
    async def read_body(limit: int | None) -> bytes:
        return await run_on(request.body(limit), loop)

    async def read_parts(limit: int) -> AsyncIterator[bytes]:
        parts = request.body_parts(limit)
        while (part := await run_on(anext(parts, None), loop)) is not None:
            yield part

    agent = cast("AgentFacade", PluginAgent(request.agent, loop, request))
    return replace(
        request,
        agent=agent,
        read_body=read_body,
        read_parts=read_parts,
        responder=read_and_render,
        send_early=None,
        home=None,
    )


async def run_on(awaitable: Awaitable[T], loop: asyncio.AbstractEventLoop) -> T:
    """Await `awaitable` on `loop`, from any event loop."""
    if asyncio.get_running_loop() is loop:
        return await awaitable

    async def wait() -> T:
        return await awaitable

    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(wait(), loop))
