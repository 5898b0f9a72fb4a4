"""Serves the Starlette routes and mounts of plugins, with the permissions of the client.

A route runs on the event loop of its plugin. But the body of a request and the agent's reads and
writes belong to the agent's loop. So the scope has a copy of the request that runs these operations
on the agent's loop and awaits the result. `registry.hooks.HttpRoute` lists what the scope has.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial, wraps
from typing import TypeVar, cast

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Mount

from registry.acl.permissions import ALL_PERMISSIONS
from registry.agent.api.actor import Actor, Subject, note_write
from registry.agent.api.api import AgentApi
from registry.agent.facade import AgentFacade
from registry.errors import Unavailable
from registry.http import openapi, subjects
from registry.http.api import (
    JSON_TYPE,
    ApiRequest,
    ApiResponse,
    Handler,
    HttpError,
    authorized,
    read_and_render,
)
from registry.http.dispatch.allowed_hosts import READING
from registry.http.dispatch.asgi import encode_headers
from registry.http.dispatch.mounts import ApiRoute, AsgiCall, takes_names
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.dispatch.routing import TokenSources, clean_path
from registry.http.operations import Requires
from registry.http.requests.params import CONSISTENT
from registry.http.requests.targets import origin_of, validate_datacenter
from registry.http.responses.public_paths import reference
from registry.plugin_api import Api
from registry.plugins.applications import IsolatedRoute
from registry.runtime.shares import current_caller, has_written
from registry.runtime.tasks import run_on

T = TypeVar("T")

AMBIGUOUS_PATH = (
    "The path is ambiguous: remove the escaped dots, doubled slashes, backslashes and control "
    "characters from it"
)

_AMBIGUOUS_CHARACTER = re.compile(r"[\\\x00-\x1f]")


def plugin_route(pipeline: RequestPipeline, given: IsolatedRoute) -> ApiRoute:
    """Wrap a plugin's route so that it passes the pipeline. The API document omits mounts."""
    route, requires = given.route, Requires(*given.needs)
    sources = TokenSources(given.basic_auth, given.token_header.lower())

    async def serve(call: AsgiCall, request: ApiRequest) -> ApiResponse:
        if given.cached and _may_be_cached(request):
            options = replace(request.options, mode="stale")
            # Keep the original agent as `home`. The plugin's `request.state.api` is built from it,
            # so calls other than cached reads check the token as usual.
            agent, home = request.agent.for_cached_read(), request.home or request.agent
            request = replace(request, agent=agent, home=home, options=options, is_cached=True)
        return await authorized(partial(_handle, given, requires, call), requires)(request)

    if isinstance(route, Mount):
        return ApiRoute(pipeline, route, serve, token_sources=sources)
    operations = given.operations or (openapi.default_operation(route.path_format, route.endpoint),)
    return ApiRoute(pipeline, route, serve, route.methods or (), operations, token_sources=sources)


def _may_be_cached(request: ApiRequest) -> bool:
    is_read = request.method in READING and not CONSISTENT.of(request)
    return is_read and request.agent.config.http_config.use_cache


async def _handle(
    given: IsolatedRoute, requires: Requires, call: AsgiCall, request: ApiRequest
) -> ApiResponse:
    if not takes_names(given.route):
        await _validate_path(requires, request)
    request.declare(subjects.of_permission(requires, request.argument))
    validate_datacenter(request)
    try:
        context = await given.record.context_for_request()
    except Unavailable as error:
        raise HttpError(503, str(error)) from error
    state = {} if given.lifespan is None else given.lifespan.state
    if state is None:
        raise HttpError(503, f"the application of plugin {given.record.name} is not started")
    copy = _request_for_plugin(request, asyncio.get_running_loop())
    agent = cast("PluginAgent", copy.agent)
    before = note_write.set(agent.note_write)
    try:
        response = await call.response(
            given.serve,
            request,
            given.body_bytes_max,
            auth=await request.agent.permissions(),
            state={**state, "api": caller_api(copy), "api_request": copy, "context": context},
        )
    finally:
        note_write.reset(before)
        has_written.set(agent.has_written)
    response.headers = [
        (name, _public_location(request, text) if name == "Location" else text)
        for name, text in response.headers
    ]
    if (age_ms := agent.age_ms) is not None:
        response.headers.append(("Age", str(age_ms // 1000)))
    if response.stream is None:
        # Let `?pretty` indent the JSON, as the OpenAPI document promises for every route.
        response.is_json = given.lifespan is None and response.content_type == JSON_TYPE
        if request.method in ("GET", "HEAD"):
            # the permissions may have changed while the route ran
            await request.authorize(requires)
    return response


async def _validate_path(requires: Requires, request: ApiRequest) -> None:
    """Reject a path that the application might read differently than ACLs and `block_endpoints`."""
    if clean_path(request.path) != request.path or _AMBIGUOUS_CHARACTER.search(request.path):
        raise HttpError(400, AMBIGUOUS_PATH)
    if request.argument.endswith("/"):  # `StaticFiles` answers `a/` with the file `a`
        await replace(request, argument=request.argument[:-1]).authorize(requires)


def _public_location(request: ApiRequest, url: str) -> str:
    """Rewrite a redirect that Starlette built from `Host`, which is wrong behind a proxy."""
    host = re.escape(request.headers.get("host", ""))
    own = re.fullmatch(rf"https?://{host}(/(?![/\\]).*)", url)
    return reference(request.headers, request.raw_target[0], own[1]) if own else url


def api_endpoint(handler: Handler) -> Callable[[Request], Awaitable[Response]]:
    """Return a Starlette endpoint for a handler that is written like those of the core."""

    @wraps(handler)
    async def endpoint(request: Request) -> Response:
        given = await handler(request.state.api_request)
        response = (
            Response(given.body, given.status)
            if given.stream is None
            else StreamingResponse(given.stream, given.status)
        )
        if given.content_type:
            response.headers["Content-Type"] = given.content_type
        response.raw_headers += encode_headers(given.headers)
        return response

    return endpoint


def caller_api(request: ApiRequest) -> Api:
    """Return the API with the permissions of a request's client: the `request.state.api` of a
    route."""
    agent: object = request.agent
    return agent.api if isinstance(agent, PluginAgent) else _api_of_client(request)


def _api_of_client(
    request: ApiRequest,
    note_age: Callable[[int], None] | None = None,
) -> Api:
    """Return the plugin API with the client's token. Call it on the agent's event loop."""

    def reaches(subject: Subject, name: str) -> None:
        if subject == "path":
            request.declare(subjects.of_paths(name))
        elif subject == "prefix":
            request.declare(subjects.of_key(name, is_prefix=True))
        else:
            request.declare(subjects.of_object(subject, name))

    actor = Actor(
        agent=request.home or request.agent,
        loop=asyncio.get_running_loop(),
        budget=None,
        caller=current_caller.get(),
        token=request.token,
        declared=lambda: ALL_PERMISSIONS,
        reaches=reaches,
        origin=origin_of(request, ""),
        options=replace(request.options, datacenter=request.agent.datacenter),
        is_cached=request.is_cached,
        note_age=note_age,
    )
    return AgentApi(actor)


class PluginAgent:
    """The restricted `request.agent` that a plugin's route gets. Reads and writes use its `api`."""

    def __init__(self, request: ApiRequest) -> None:
        agent = request.agent
        self.has_written = False
        self.api = _api_of_client(request, self._note_age)
        #: The age of the oldest cached result that the request has read, or None if it read none.
        self.age_ms: int | None = None
        self.config, self.token = agent.config, agent.token
        self.node_name, self.node_id = agent.node_name, agent.node_id
        self.datacenter = agent.datacenter
        self.permissions = self.api.permissions

    def note_write(self) -> None:
        self.has_written = True

    def _note_age(self, age_ms: int) -> None:
        self.age_ms = max(age_ms, self.age_ms or 0)


def _request_for_plugin(request: ApiRequest, loop: asyncio.AbstractEventLoop) -> ApiRequest:
    async def read_body(limit: int | None) -> bytes:
        return await run_on(request.body(limit), loop)

    async def read_parts(limit: int) -> AsyncIterator[bytes]:
        parts = request.body_parts(limit)
        while (part := await run_on(anext(parts, None), loop)) is not None:
            yield part

    agent = cast("AgentFacade", PluginAgent(request))
    return replace(
        request,
        agent=agent,
        read_body=read_body,
        read_parts=read_parts,
        responder=read_and_render,
        home=None,
    )
