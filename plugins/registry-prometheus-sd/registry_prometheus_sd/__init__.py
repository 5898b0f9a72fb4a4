"""Lists the services of the registry as Prometheus targets: `GET /v1/prometheus/sd`."""

from __future__ import annotations

from starlette.routing import Route

from registry.hooks import HttpRoute, hookimpl

from .endpoint import OPERATION, PATH, Endpoint
from .settings import Settings

__version__ = "2.0.0"


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    return [
        HttpRoute(
            Route(PATH, Endpoint().serve),
            operations=(OPERATION,),
            needs=("service", "{each}", "read"),  # every read has the token of the request
            cached=True,
        )
    ]
