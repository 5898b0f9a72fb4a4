"""`/v1/health`: checks, and service instances with their checks."""

from __future__ import annotations

from functools import partial

from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.endpoints.catalog import NODE_NAME, SERVICE
from registry.http.operations import FLAG, ErrorResponse, Parsed, argument, parse_bool
from registry.http.params import CACHED, FILTER, NEAR, NODE_META, NULL_TAGS, READ, TAG
from registry.http.reads import JsonList, node_choice, respond
from registry.http.schemas.catalog_objects import (
    CheckObject,
    InstanceObject,
    check_object,
    instance_object,
)
from registry.state.catalog.health import ChecksInState, NodeChecks, ServiceChecks, ServiceHealth

routes = Routes(is_namespaced=True)

PASSING = Parsed(
    "passing",
    "Return only instances whose checks all pass, and those with `FailOpen`.",
    FLAG,
    parse=lambda text: parse_bool(text or "true"),
    parses_empty=True,
    invalid=ErrorResponse(400, "Invalid value for ?passing"),
)
STATE = argument(
    "state",
    "`any`, `passing`, `warning` or `critical`; any other finds nothing.",
    "Missing check state",
)

_check_with_null_tags = partial(check_object, null_tags=True)


@routes.get("/v1/health/node/", NODE_NAME, *READ, FILTER, NULL_TAGS)
async def node(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks of a node and of its services."""
    query = NodeChecks(node=NODE_NAME.of(request))
    show = _check_with_null_tags if NULL_TAGS.of(request) else check_object
    return await respond(request, query, JsonList(show, CheckObject))


@routes.get("/v1/health/checks/", SERVICE, *READ, NEAR, NODE_META, FILTER)
async def checks(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks of a service."""
    query = ServiceChecks(name=SERVICE.of(request), **node_choice(request))
    return await respond(request, query, JsonList(check_object, CheckObject))


@routes.get("/v1/health/state/", STATE, *READ, NEAR, NODE_META, FILTER)
async def state(request: ApiRequest) -> ReadResponse[list[CheckObject]]:
    """List the checks in a state."""
    query = ChecksInState(state=STATE.of(request), **node_choice(request))
    return await respond(request, query, JsonList(check_object, CheckObject))


@routes.get("/v1/health/service/", SERVICE, *READ, CACHED, TAG, NEAR, NODE_META, PASSING, FILTER)
async def service(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of a service with their health."""
    return await _instances(request, connect=False)


@routes.get("/v1/health/connect/", SERVICE, *READ, CACHED, TAG, NEAR, NODE_META, PASSING, FILTER)
async def connect(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of a service that speak the mesh's protocol with their health."""
    return await _instances(request, connect=True)


async def _instances(request: ApiRequest, *, connect: bool) -> ReadResponse[list[InstanceObject]]:
    query = ServiceHealth(
        name=SERVICE.of(request),
        tags=tuple(TAG.of(request)) or None,
        passing_only=bool(PASSING.of(request)),
        connect=connect,
        **node_choice(request),
    )
    return await respond(request, query, JsonList(instance_object, InstanceObject))
