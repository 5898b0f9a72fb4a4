"""The ASGI application: the endpoints of the core and of features, and plugins' routes.

Every route hands its requests to the pipeline, so the same rules apply to all of them.
"""

from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any, NoReturn, override

from starlette import routing
from starlette.middleware import Middleware
from starlette.types import Receive, Scope, Send

from registry.http import openapi
from registry.http.api import Routes
from registry.http.dispatch.asgi import respond
from registry.http.dispatch.mounts import pattern_of
from registry.http.dispatch.pipeline import RequestPipeline
from registry.http.dispatch.routing import Router
from registry.http.endpoints import (
    agent_checks,
    agent_info,
    agent_maintenance,
    agent_restarts,
    agent_services,
    autopilot,
    catalog,
    comparison,
    coordinate,
    event,
    health,
    keyring,
    kv,
    metrics,
    ok_to_stop,
    operator,
    pprof,
    root,
    secrets_keys,
    self_checks,
    session,
    snapshot,
    status,
    stream,
    txn,
)
from registry.http.extensions import HttpExtension
from registry.http.middleware import MATCH, AdmissionMiddleware, CacheMiddleware
from registry.http.plugin_routes import plugin_route
from registry.plugins import Plugins
from registry.plugins.applications import IsolatedRoute

#: The routes of the core that are the same on every agent.
TABLES: tuple[Routes, ...] = (
    agent_checks.routes,
    agent_info.routes,
    agent_maintenance.routes,
    agent_restarts.routes,
    agent_services.routes,
    autopilot.routes,
    catalog.routes,
    comparison.routes,
    coordinate.routes,
    event.routes,
    health.routes,
    keyring.routes,
    kv.routes,
    metrics.routes,
    self_checks.routes,
    ok_to_stop.routes,
    operator.routes,
    pprof.routes,
    root.routes,
    secrets_keys.routes,
    session.routes,
    snapshot.routes,
    status.routes,
    txn.routes,
)


def tables_of(extensions: Sequence[HttpExtension]) -> list[Routes]:
    """Return the endpoints of the core and of these features."""
    feeds = {name: feed for each in extensions for name, feed in each.feeds.items()}
    of_features = (table for each in extensions for table in each.routes)
    return [*TABLES, stream.routes_with(feeds), *of_features]


def build_routes(extensions: Sequence[HttpExtension]) -> Router:
    """Return a router for the endpoints of the core, of `extensions`, and `/v1/openapi.json`."""
    router = Router(tables_of(extensions))
    router.include(openapi.routes_of(router))
    return router


def create_application(
    pipeline: RequestPipeline, extensions: Sequence[HttpExtension]
) -> routing.Router:
    """Return the API as an ASGI application.

    It uses neither the class `Starlette` nor its middleware for errors. A plugin's tracer patches
    these classes, and would upload every request with its token.
    """
    # The pipeline has Consul's rules for redirects and unknown paths.
    return routing.Router(
        application_routes(pipeline, extensions),
        redirect_slashes=False,
        default=partial(respond, pipeline, None),
        middleware=[
            Middleware(CacheMiddleware, pipeline),
            Middleware(AdmissionMiddleware, pipeline),
        ],
    )


def application_routes(
    pipeline: RequestPipeline, extensions: Sequence[HttpExtension]
) -> list[routing.BaseRoute]:
    """Return the Starlette routes. The core's come first, so that no plugin can shadow them."""
    agent = pipeline.agent
    mounts = [create(pipeline) for each in extensions for create in each.mounts]
    free = refuse_taken_routes(agent.plugins, pipeline.router, [each.pattern for each in mounts])
    return [CoreEndpoints(pipeline), *mounts, *(plugin_route(pipeline, each) for each in free)]


def refuse_taken_routes(
    plugins: Plugins, core: Router, mounted: Sequence[str] = ()
) -> list[IsolatedRoute]:
    """Record an error for each route of a plugin that the core serves. Return the other routes."""
    free = []
    for given in plugins.http_routes():
        pattern = pattern_of(given.route)
        is_mounted = pattern.startswith(tuple(mounted))
        if is_mounted or (pattern != "/" and core.find(pattern) is not None):
            plugins.refuse(given.hook, given, f"{given.name} is served twice")
        else:
            free.append(given)
    return free


class CoreEndpoints(routing.BaseRoute):
    """The endpoints of the core as one route. They have a table of their own, because Consul's
    rules for paths differ from Starlette's."""

    def __init__(self, pipeline: RequestPipeline) -> None:
        self._pipeline = pipeline

    @override
    def matches(self, scope: Scope) -> tuple[routing.Match, Scope]:
        return routing.Match.NONE if scope[MATCH] is None else routing.Match.FULL, {}

    @override
    def url_path_for(self, name: str, /, **path_params: Any) -> NoReturn:
        raise routing.NoMatchFound(name, path_params)

    @override
    def handle(self, scope: Scope, receive: Receive, send: Send) -> Coroutine[Any, Any, None]:
        return respond(self._pipeline, scope[MATCH], scope, receive, send)
