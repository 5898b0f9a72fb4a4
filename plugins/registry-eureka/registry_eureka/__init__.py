"""Serves Eureka's REST API on the catalog, below `/eureka/`.

`writes.py` turns requests into leases and drains. `reads.py` answers from the agent's views.
"""

from collections.abc import Awaitable, Callable
from functools import partial

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount, Route

from registry.hooks import HttpRoute, PluginContext, hookimpl
from registry.plugin_api import Rule

from . import reads, writes
from .settings import Settings

_ONE = "/apps/{app}/{id}"
_OPERATIONS = (
    ("GET", "/apps", reads.applications),
    ("GET", "/apps/delta", reads.delta),
    ("GET", "/apps/{app}", reads.application),
    ("GET", _ONE, reads.instance_of_application),
    ("GET", "/instances/{id}", reads.instance),
    ("GET", "/vips/{vipAddress}", reads.by_virtual_address),
    ("GET", "/svips/{secureVipAddress}", reads.by_virtual_address),
    ("POST", "/apps/{app}", writes.register),
    ("PUT", _ONE, writes.renew),
    ("DELETE", _ONE, writes.cancel),
    ("PUT", f"{_ONE}/status", writes.change_status),
    ("DELETE", f"{_ONE}/status", writes.change_status),
    ("PUT", f"{_ONE}/metadata", writes.update_metadata),
)


@hookimpl
def registry_settings() -> type[Settings]:
    return Settings


@hookimpl
def registry_permissions() -> list[Rule]:
    return [Rule("service", "read"), Rule("node", "read")]


@hookimpl
async def registry_start(context: PluginContext) -> reads.Listings:
    listings = reads.Listings(context)
    # With ACLs, instances are read with each client's token, so they cannot be loaded in advance.
    if not listings.has_tokens:
        context.tasks.supervise(listings.follow, name="follow")
    return listings


@hookimpl
def registry_http_routes() -> list[HttpRoute]:
    routes = [
        Route(path + end, partial(_in_own_datacenter, endpoint), methods=[method])
        for end in ("", "/")
        for method, path, endpoint in _OPERATIONS
    ]
    return [
        HttpRoute(
            Mount("/eureka", routes=[*routes, Mount("/v2", routes=routes)]),
            needs=("service", "{each}", "read"),  # checked per service, with the client's token
            cached=True,
            body_bytes_max=64 << 10,
            basic_auth=True,  # Eureka's clients can send a password in their URL, but no header
            other_datacenters="ignore",  # see `_in_own_datacenter`
        )
    ]


async def _in_own_datacenter(
    endpoint: Callable[[Request], Awaitable[Response]], request: Request
) -> Response:
    """Refuse another datacenter, except in `/metadata?dc=east`, which sets the metadata `dc`."""
    own = request.state.caller.datacenter
    named = request.query_params.get("dc") or request.query_params.get("datacenter") or own
    if named.lower() != own and endpoint is not writes.update_metadata:
        raise HTTPException(400, f"Only {own} is served here: ask an agent of the other datacenter")
    return await endpoint(request)
