"""Serves releases with the protocol of Spring Cloud Config, below `/spring-config/`."""

from starlette.routing import Mount, Route, Router

from registry.hooks import HttpRoute, hookimpl

from .endpoints import routes
from .settings import Settings


class _Paths(Router):
    """Read a configuration with a path of Spring Cloud Config, such as `APP/PROFILES`."""


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    paths = routes()
    mounts = [Mount(f"/spring-config{it}", routes=paths) for it in ("/instance={instance}", "")]
    return [
        HttpRoute(
            # Not a `Mount`: running its ASGI lifespan would start a thread in every agent, even if
            # the plugin is never used.
            Route("/spring-config/{path:path}", _Paths(mounts), methods=["GET"]),
            needs=("key", "{each}", "read"),  # checked per key, with the client's token
            body_bytes_max=0,
            cached=True,
            basic_auth=True,
            token_header="X-Config-Token",
            other_datacenters="serve",
        )
    ]
