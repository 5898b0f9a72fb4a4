"""Serves the Starlette routes and mounts of plugins, with the permissions of the client.

A route runs on the event loop of its plugin, while its `state.api` reads and writes on the agent's
loop. `registry.hooks.RouteState` lists what the scope has.
"""

import asyncio
import re
from functools import partial

from msgspec.structs import replace
from starlette.routing import Mount

from registry.acl.permissions import ALL_PERMISSIONS
from registry.agent.api.actor import Actor, Subject, note_write
from registry.agent.api.api import AgentApi
from registry.errors import Unavailable
from registry.http import openapi, subjects
from registry.http.api import (
    JSON_TYPE,
    ApiRequest,
    ApiResponse,
    HttpError,
    authorized,
)
from registry.http.dispatch.allowed_hosts import READING
from registry.http.dispatch.mounts import ApiRoute, AsgiCall, takes_names
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.dispatch.routing import TokenSources, clean_path
from registry.http.operations import Requires
from registry.http.requests.params import CONSISTENT, DATACENTER
from registry.http.requests.targets import in_datacenter, origin_of, validate_datacenter
from registry.http.responses.public_paths import reference
from registry.plugin_api import Api
from registry.plugins.applications import IsolatedRoute
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.write_outcome import has_written

AMBIGUOUS_PATH = (
    "The path is ambiguous: remove the escaped dots, doubled slashes, backslashes and control "
    "characters from it"
)

_AMBIGUOUS_CHARACTER = re.compile(r"[\\\x00-\x1f]")


def plugin_route(pipeline: RequestPipeline, given: IsolatedRoute) -> ApiRoute:
    """Wrap a plugin's route so that it passes the pipeline. The API document omits mounts."""
    route = given.route
    requires = Requires(*given.needs)
    sources = TokenSources(given.basic_auth, given.token_header.lower())
    serves_others = given.other_datacenters == "serve"

    async def serve(call: AsgiCall, request: ApiRequest) -> ApiResponse:
        if serves_others:  # the pipeline has done this for a route, but not for a mount
            request = in_datacenter(request, DATACENTER.of(request))
        if given.cached and _may_be_cached(request):
            options = replace(request.options, mode="stale")
            caller = replace(request.caller, accepts_cached=True)
            request = replace(request, caller=caller, options=options, is_cached=True)
        return await authorized(partial(_handle, given, requires, call), requires)(request)

    if isinstance(route, Mount):
        return ApiRoute(pipeline, route, serve, token_sources=sources)
    operations = (
        openapi.default_operation(
            route.path_format, route.endpoint, takes_datacenter=serves_others
        ),
    )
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
    own = request.caller.datacenter
    if given.other_datacenters == "refuse" and (DATACENTER.of(request).lower() or own) != own:
        text = f"This route of plugin {given.record.name} serves only {own}"
        raise HttpError(400, f"{text}: ask an agent of the other datacenter")
    validate_datacenter(request)
    try:
        context = await given.record.context_for_request()
    except Unavailable as error:
        raise HttpError(503, str(error)) from error
    state = {} if given.lifespan is None else given.lifespan.state
    if state is None:
        raise HttpError(503, f"the application of plugin {given.record.name} is not started")
    caller = _RouteCaller(request)
    before = note_write.set(caller.note_write)
    try:
        response = await call.response(
            given.serve,
            request,
            given.body_bytes_max,
            auth=await request.caller.permissions(),
            state={**state, "api": caller.api, "caller": caller, "context": context},
        )
    finally:
        note_write.reset(before)
        has_written.set(caller.has_written)
    response.headers = [
        (name, _public_location(request, text) if name == "Location" else text)
        for name, text in response.headers
    ]
    if (age_ms := caller.age_ms) is not None:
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


class _RouteCaller:
    """Implements `registry.hooks.RouteCaller`. Create it on the agent's event loop."""

    def __init__(self, request: ApiRequest) -> None:
        self._request = request
        self.token = request.token
        self.datacenter = request.caller.datacenter
        self.is_cached = request.is_cached
        self.has_written = False
        #: The age of the oldest cached result that the request has read, or None if it read none.
        self.age_ms: int | None = None
        actor = Actor(
            agent=request.agent,
            accepts_stale=request.caller.accepts_stale,
            loop=asyncio.get_running_loop(),
            budget=None,
            caller=current_caller.get(),
            token=self.token,
            declared=lambda: ALL_PERMISSIONS,
            reaches=self.declare,
            origin=origin_of(request, ""),
            options=replace(request.options, datacenter=self.datacenter),
            is_cached=self.is_cached,
            note_age=self._note_age,
        )
        self.api: Api = AgentApi(actor)

    def declare(self, kind: Subject, name: str) -> None:
        if kind == "path":
            self._request.declare(subjects.of_paths(name))
        elif kind == "prefix":
            self._request.declare(subjects.of_key(name, is_prefix=True))
        else:
            self._request.declare(subjects.of_object(kind, name))

    def note_write(self) -> None:
        self.has_written = True

    def _note_age(self, age_ms: int) -> None:
        self.age_ms = max(age_ms, self.age_ms or 0)
