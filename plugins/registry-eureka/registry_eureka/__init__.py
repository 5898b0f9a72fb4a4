"""Serves Eureka's REST API on the catalog, below `/eureka/`."""

from __future__ import annotations

from starlette.routing import Mount

from registry.hooks import HttpRoute, hookimpl

from . import endpoints
from .settings import Settings

__version__ = "1.0.0"


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    routes = endpoints.routes()
    return [
        HttpRoute(
            Mount("/eureka", routes=[*routes, Mount("/v2", routes=routes)]),
            needs=("service", "{each}", "read"),  # every call has the token of the request
            cached=True,
            body_bytes_max=64 << 10,
            basic_auth=True,  # Eureka's clients can send a password in their URL, but no header
        )
    ]
