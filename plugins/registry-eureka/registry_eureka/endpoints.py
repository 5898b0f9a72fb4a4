"""Eureka's REST operations. They keep no state: every call goes to the agent, as its client."""

from __future__ import annotations

import asyncio
import zlib
from collections import Counter
from itertools import groupby
from math import inf
from typing import Any

import msgspec
from msgspec.structs import replace
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from registry.errors import PermissionDenied, Rejected
from registry.plugin_api import Api

from . import formats
from .instances import (
    Instance,
    Status,
    definition,
    document,
    instance_of,
    lease_check_id,
    read_instance,
    service_id,
)
from .settings import SERVERS, Settings

Document = dict[str, Any]


def routes() -> list[Route]:
    one = "/apps/{app}/{id}"
    return [
        # The delta is the whole list. A client that has more instances than this notices by the
        # hash code, and starts anew. So no agent has to remember what a client has seen.
        *(Route(path, applications) for path in ("/apps", "/apps/", "/apps/delta")),
        Route("/vips/{vipAddress}", applications),
        Route("/svips/{secureVipAddress}", applications),
        Route("/apps/{app}", application),
        Route("/apps/{app}", register, methods=["POST"]),
        Route("/instances/{id}", one_instance),
        Route(one, one_instance),
        Route(one, renew, methods=["PUT"]),
        Route(one, cancel, methods=["DELETE"]),
        Route(f"{one}/status", override_status, methods=["PUT", "DELETE"]),
        Route(f"{one}/metadata", update_metadata, methods=["PUT"]),
    ]


# Reads


async def applications(request: Request) -> Response:
    """All instances, or those that have the path's value in the field with its name."""
    found = await _read(request)
    for field, wanted in request.path_params.items():
        found = [each for each in found if wanted.lower() in _addresses(each.get(field, ""))]
    by_name: dict[str, list[Document]] = {}
    for each in found:
        by_name.setdefault(each["app"], []).append(each)
    counts = sorted(Counter(each["status"] for each in found).items())
    content = {
        # Clients skip a delta whose version they have seen.
        "versions__delta": str(zlib.crc32(msgspec.json.encode(found))),
        "apps__hashcode": "".join(f"{status}_{count}_" for status, count in counts),
        "application": [{"name": name, "instance": each} for name, each in by_name.items()],
    }
    return _response(request, "applications", content)


async def application(request: Request) -> Response:
    if not (found := await _read(request)):
        raise HTTPException(404, "There is no such application")
    return _response(request, "application", {"name": found[0]["app"], "instance": found})


async def one_instance(request: Request) -> Response:
    for each in await _read(request):
        if each["instanceId"] == request.path_params["id"]:
            return _response(request, "instance", each)
    raise HTTPException(404, "There is no such instance")


async def _read(request: Request) -> list[Document]:
    """Return the instances of the path's application, or of all if it has none."""
    api, app = _api(request), request.path_params.get("app")
    covers = _settings(request).covers
    if app and not covers(app.lower()):
        return []
    listed = await (api.health.service(app.lower()) if app else api.health.instances())
    found: dict[tuple[str, str], Document] = {}
    for name, instances in groupby(listed, lambda each: each.service.name.lower()):
        if not covers(name) or name.upper().lower() != name:  # it would be listed as another
            continue
        await asyncio.sleep(0)  # heartbeats go on during a long list
        # A client that has changed its agent is registered twice, until one lease expires.
        for each in sorted(instances, key=lambda each: each.service.modify_index):
            if shown := document(each):
                found[shown["app"], shown["instanceId"]] = shown
    return list(found.values())


# Writes


async def register(request: Request) -> Response:
    api, app = _api(request), _app(request)
    is_json = "json" in request.headers.get("content-type", "")
    try:
        body = formats.decode(await request.body(), is_json=is_json)
        instance = read_instance(body.get("instance") if isinstance(body, dict) else None)
    except (ValueError, msgspec.ValidationError) as error:
        raise HTTPException(400, f"Invalid instance: {error}") from error
    if "/" in instance.id or instance.id in (".", "..") or not instance.id.isprintable():
        raise HTTPException(400, f"The id {instance.id!r} cannot be one segment of a URL path")
    before = await api.agent.service(service_id(app, instance.id))
    override = instance_of(before).overridden_status if before else None
    # An override outlasts a new registration, but does not hide that an instance cannot serve.
    status = override if override and instance.status not in ("DOWN", "STARTING") else None
    instance = replace(instance, status=status or instance.status, overridden_status=override)
    await _store(api, app, instance)
    await api.agent.update_ttl(lease_check_id(service_id(app, instance.id)), "passing")
    return Response(status_code=204)


async def renew(request: Request) -> Response:
    """A 404 makes the client register again."""
    api, app, instance = await _registered(request)
    changed_ms = _parameter(request, "lastDirtyTimestamp", int, "0")
    if instance.status == "UNKNOWN" or changed_ms > (instance.last_dirty_timestamp or inf):
        raise HTTPException(404, "The registration is out of date")
    await api.agent.update_ttl(lease_check_id(service_id(app, instance.id)), "passing")
    return Response()


async def cancel(request: Request) -> Response:
    api, app, instance = await _registered(request)
    await api.agent.deregister(service_id(app, instance.id))
    return Response()


async def override_status(request: Request) -> Response:
    api, app, instance = await _registered(request)
    is_set = request.method == "PUT"
    status = _parameter(request, "value", Status, "" if is_set else "UNKNOWN")
    override = status if is_set else None
    await _store(api, app, replace(instance, status=status, overridden_status=override))
    return Response()


async def update_metadata(request: Request) -> Response:
    api, app, instance = await _registered(request)
    given = {key: value for key, value in request.query_params.items() if key != "token"}
    await _store(api, app, replace(instance, metadata={**(instance.metadata or {}), **given}))
    return Response()


def _app(request: Request) -> str:
    app: str = request.path_params["app"].lower()
    if ":" in app:  # it separates the parts of a service's id
        raise HTTPException(400, "The name of an application cannot contain a colon")
    if app.upper().lower() != app:  # "ß" would be listed as "SS"
        raise HTTPException(400, f"The name {app!r} would be another one in upper case")
    if app == SERVERS:
        raise HTTPException(403, f"The name {app!r} is reserved for the registry's servers")
    if not _settings(request).covers(app):
        raise HTTPException(403, "plugins.settings.eureka.services lacks this application")
    return app


async def _registered(request: Request) -> tuple[Api, str, Instance]:
    """Return the path's instance, which must have registered with this agent."""
    api, app = _api(request), _app(request)
    service = await api.agent.service(service_id(app, request.path_params["id"]))
    instance = instance_of(service) if service else None
    if instance is None or instance.id.lower() != request.path_params["id"].lower():
        raise HTTPException(404, "This agent has no such instance")
    return api, app, instance


async def _store(api: Api, app: str, instance: Instance) -> None:
    try:
        await api.agent.register(definition(app, instance))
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
        return msgspec.convert(request.query_params.get(name, default), kind, strict=False)
    except msgspec.ValidationError as error:
        raise HTTPException(400, f"Invalid parameter {name}: {error}") from error


def _addresses(text: str) -> list[str]:
    return [each.strip() for each in text.lower().split(",")]


def _response(request: Request, name: str, content: Document) -> Response:
    is_json = "json" in request.headers.get("accept", "")
    body = formats.encode(name, content, is_json=is_json)
    kind = "application/json" if is_json else "application/xml"
    return Response(body, media_type=kind, headers={"Vary": "Accept"})
