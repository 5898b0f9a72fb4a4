"""Eureka's write operations. They keep no state: every call has the token of the client."""

import asyncio
import re
import time
from math import inf
from typing import Any

import msgspec
from msgspec.structs import replace
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from registry.errors import PermissionDenied, Rejected, Unavailable
from registry.plugin_api import Api, Target, is_leased

from . import drains, formats
from .documents import registration_of
from .instances import Registration, Status, from_catalog, read_instance, to_catalog, weights_of
from .settings import SERVERS, Settings

#: The timeout for renewing a lease during a known outage. We must answer before Java's client times
#: out, or it would send heartbeats up to ten times less often, and lose its lease.
_OUTAGE_WAIT_S = 0.5

_FIT_FOR_DNS = re.compile(r"[a-z0-9-]{1,63}")
_UNKNOWN = "There is no such instance"


async def register(request: Request) -> Response:
    api = _api(request)
    app = _app(request)
    is_json = "json" in request.headers.get("content-type", "")
    try:
        body = formats.decode(await request.body(), is_json=is_json)
        instance = read_instance(body.get("instance") if isinstance(body, dict) else None)
    except (ValueError, msgspec.ValidationError) as error:
        raise HTTPException(400, f"Invalid instance: {error}") from error
    if "/" in instance.id or instance.id in (".", "..") or not instance.id.isprintable():
        raise HTTPException(400, f"The id {instance.id!r} cannot be one segment of a URL path")
    instance = replace(instance, instance_id=instance.id)
    old = await _leased(api, app, instance.id)
    new = old.followed_by(instance) if old else Registration(instance)
    if old is None:  # in Eureka, a status override ends with the lease
        await drains.end_own(api, Target(service=app, service_id=instance.id))
    await _store(api, app, new, old)
    _warn_of_weight(request, app, new, old)
    if old is None and not _FIT_FOR_DNS.fullmatch(app):
        request.state.context.logger.warning("service name %r may not be found in DNS", app)
    return Response(status_code=204)


async def renew(request: Request) -> Response:
    """Renew a lease. A 404 makes the client register again, and a 503 try its next agent."""
    app = _app(request)
    instance_id = request.path_params["id"]
    changed_ms = _parameter(request, "lastDirtyTimestamp", int, "0")
    if (found := await _renewed(request, app, instance_id)) is None:
        raise HTTPException(404, _UNKNOWN)
    known_ms = found.instance.last_dirty_timestamp or inf
    # Java's client can register its old status with its new timestamp (Netflix/eureka#1174). So
    # also make it register again if its heartbeat says UP while we have STARTING.
    has_started = found.instance.status == "STARTING" and request.query_params.get("status") == "UP"
    if changed_ms > known_ms or (changed_ms == known_ms and has_started):
        raise HTTPException(404, "The registration is out of date")
    return Response()


async def _renewed(request: Request, app: str, instance_id: str) -> Registration | None:
    listings = request.state.context.state
    try:
        async with asyncio.timeout(_OUTAGE_WAIT_S if listings.is_outage else None):
            lease = await _api(request).leases.renew(app, instance_id)
    except (Unavailable, TimeoutError) as error:
        raise HTTPException(503, "No server has confirmed the heartbeat") from error
    listings.is_outage = False
    return from_catalog(lease.service, lease.notes) if lease else None


async def cancel(request: Request) -> Response:
    api = _api(request)
    app = _app(request)
    instance_id = request.path_params["id"]
    was_known = await api.leases.deregister(app, instance_id)
    # End the drain too: Eureka's scripts take an instance out, restart it, and expect it back.
    await drains.end_own(api, Target(service=app, service_id=instance_id))
    if not was_known:
        raise HTTPException(404, _UNKNOWN)
    return Response()


async def change_status(request: Request) -> Response:
    api = _api(request)
    app = _app(request)
    instance_id = request.path_params["id"]
    value = _parameter(request, "value", Status, "" if request.method == "PUT" else "UNKNOWN")
    status = value if request.method == "PUT" and value != "UP" else "UNKNOWN"
    old = await _leased(api, app, instance_id)
    own = Target(service=app, service_id=instance_id)
    await drains.set_status(api, own if old else await _target(api, own), status)
    if old is None:
        return Response()
    instance = old.instance
    # Some programs stay STARTING until a tool sets them UP.
    if value == "UP" and instance.status != "DOWN":
        instance = replace(instance, status="UP")
    if instance != old.instance:
        await _store(api, app, replace(old, instance=instance), old)
    return Response()


async def _target(api: Api, shown: Target) -> Target:
    """Find an instance that was not registered through Eureka, by its id in Eureka's lists."""
    for row in await api.health.service(shown.service):
        if registration_of(row).instance.id == shown.service_id:
            node = "" if is_leased(row) else row.node.node
            return Target(service=shown.service, service_id=row.service.id, node=node)
    raise HTTPException(404, _UNKNOWN)


async def update_metadata(request: Request) -> Response:
    api = _api(request)
    app = _app(request)
    instance_id = request.path_params["id"]
    old = await _leased(api, app, instance_id)
    if old is None:
        raise HTTPException(404, _UNKNOWN)
    given = {key: value for key, value in request.query_params.items() if key != "token"}
    await _store(api, app, new := old.with_metadata(given), old)
    _warn_of_weight(request, app, new, old)
    return Response()


def _warn_of_weight(
    request: Request, app: str, new: Registration, old: Registration | None
) -> None:
    """Warn of an invalid weight. It is not refused, since Eureka accepts any metadata."""
    weight, former = (it.instance.metadata.get("weight") if it else None for it in (new, old))
    if weight and weight != former and not weights_of(weight):
        text = (
            "a weight that is not an integer from 1 to 65535 counts as 1: service=%r weight=%.20r"
        )
        request.state.context.logger.warning(text, app, weight)


def _app(request: Request) -> str:
    app: str = request.path_params["app"].lower()
    if ":" in app:  # ":" separates the parts of a service's id
        raise HTTPException(400, "The name of an application cannot contain a colon")
    # Eureka shows names in upper case, which must be reversible. It is not for "ß" -> "SS".
    if app.upper().lower() != app:
        raise HTTPException(400, f"The name {app!r} would be a different name in upper case")
    if app == SERVERS:
        raise HTTPException(403, f"The name {app!r} is reserved for the registry's servers")
    if not _settings(request).covers(app):
        raise HTTPException(403, "plugins.settings.eureka.services lacks this application")
    request.auth.validate("service", app, "write")
    return app


async def _leased(api: Api, app: str, instance_id: str) -> Registration | None:
    """Return an instance's registration, or None if its lease is missing or has expired.

    An expired lease is hidden because the caller's next write would revive it.
    """
    if (lease := await api.leases.get(app, instance_id)) and not lease.has_lapsed:
        return from_catalog(lease.service, lease.notes)
    return None


async def _store(api: Api, app: str, new: Registration, old: Registration | None) -> None:
    # Keep the timestamps of an unchanged registration, so that the servers treat it as a renewal.
    if old is None or to_catalog(app, new) != to_catalog(app, old):
        now_ms = time.time_ns() // 1_000_000
        up_since_ms = new.up_since_ms or (now_ms if new.instance.status == "UP" else 0)
        new = replace(new, updated_ms=now_ms, up_since_ms=up_since_ms)
    instance = new.instance
    (service, notes) = to_catalog(app, new)
    try:
        if (status := instance.overridden_status) not in ("UP", "UNKNOWN"):
            await drains.set_status(api, Target(service=app, service_id=instance.id), status)
        await api.leases.register(
            service,
            ttl_s=instance.ttl_s,
            status="passing" if instance.status == "UP" else "critical",
            notes=notes,
        )
    except PermissionDenied:
        raise
    except Rejected as error:
        raise HTTPException(400, str(error)) from error


def _api(request: Request) -> Api:
    api: Api = request.state.api
    return api


def _settings(request: Request) -> Settings:
    settings: Settings = request.state.context.settings
    return settings


def _parameter(request: Request, name: str, kind: Any, default: str) -> Any:
    try:
        return msgspec.convert(request.query_params.get(name) or default, kind, strict=False)
    except msgspec.ValidationError as error:
        raise HTTPException(400, f"Invalid parameter {name}: {error}") from error
