"""`/v1/catalog`: registers directly with the catalog, and lists nodes and services."""

from collections.abc import Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from registry.config.definition_rules import address_warnings
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, json_response
from registry.http.endpoints.misdirected import NAME_FOR_ID, validate_catalog_deregistration
from registry.http.operations import ErrorResponse, SuccessResponse, argument, rejections
from registry.http.reads import (
    JsonList,
    matches,
    matching,
    node_choice,
    node_meta,
    read_response,
    respond,
    valid_filter,
)
from registry.http.requests.bodies import json_body
from registry.http.requests.cache_control import fetch_or_cached
from registry.http.requests.params import (
    CACHED,
    CONSISTENCY,
    DATACENTER,
    FILTER,
    NEAR,
    NODE_META,
    NULL_TAGS,
    READ,
    REASON,
    TAG,
)
from registry.http.requests.targets import (
    in_datacenter,
    warn_unless_in_dns,
    warning_headers,
    with_origin,
    write,
)
from registry.http.responses.long_responses import filtered_pages
from registry.http.schemas.body_readers import object_schema
from registry.http.schemas.catalog_bodies import (
    DEREGISTER_FIELDS,
    REGISTER_FIELDS,
    read_deregistration,
    read_registration,
)
from registry.http.schemas.catalog_objects import (
    NodeObject,
    NodeServiceListObject,
    NodeServiceObject,
    NodeServicesObject,
    ServiceNodeObject,
    node_object,
    service_node_object,
    service_object,
)
from registry.runtime.background import collected
from registry.server.reads.filters import CompiledFilter
from registry.state.base import ReadResult
from registry.state.catalog.queries import (
    ListInstances,
    ListNodes,
    ListServices,
    NodeServices,
    NodeServicesResult,
    ServiceNodes,
    add_tags,
    by_name,
    sorted_tags,
)
from registry.state.catalog.sources import ServiceInstance, Tagged
from registry.state.lists.pages import Pages, size_of_objects

routes = Routes(is_namespaced=True)

SERVICE = argument("service", "The name of the service.", "Missing service name")
NODE_NAME = argument("node", "The name of the node.", "Missing node name")


#: Reasons why a registration is rejected, with Consul's texts.
_UNREGISTRABLE = rejections(
    "Must provide node",
    "Must provide address if SkipNodeUpdate is not set",
    "Must provide service name with ID",
    "Invalid service address",
    "Bad node ID: …",
    "Missing node registration",
    "Missing service registration",
    "Invalid Service Meta for node …",
    'check node "…" does not match node "…"',
    "Error while renaming Node ID: …",
    "failed inserting …",
    "… error occurred:…",
    "… errors occurred:…",
)


@routes.put(
    "/v1/catalog/register",
    REASON,
    DATACENTER,
    json_body(object_schema(REGISTER_FIELDS)),
    SuccessResponse(bool),
    *_UNREGISTRABLE,
    is_consuls=True,
)
async def register(request: ApiRequest) -> ApiResponse:
    """Register a node, and a service and checks on it.

    The header `X-Registry-Warning` names a check whose `Definition` is not run.
    """
    command = await read_registration(request)
    request = in_datacenter(request, command.datacenter)
    is_done = await write(request, with_origin(request, command))
    warn_unless_in_dns(command.node, command.service.name if command.service else "")
    if service := command.service:
        request.agent.warn_of_registration(address_warnings(service.name, service.address))
    checks = (
        replace(each, node=command.node, check_id=each.check_id or each.name)
        for each in command.checks
    )
    response = json_response(is_done)
    response.headers += await warning_headers(request, checks)
    return response


@routes.put(
    "/v1/catalog/deregister",
    REASON,
    DATACENTER,
    json_body(object_schema(DEREGISTER_FIELDS)),
    NAME_FOR_ID,
    ErrorResponse(500, "Must provide node"),
    is_consuls=True,
)
async def deregister(request: ApiRequest) -> bool:
    """Deregister a node, or one of its services or checks."""
    home, command = await read_deregistration(request)
    there = in_datacenter(request, home)
    if command.service_id:
        await validate_catalog_deregistration(there, command.node, command.service_id)
    return await write(there, with_origin(request, command))


@routes.get("/v1/catalog/datacenters", *CONSISTENCY, CACHED, SuccessResponse(list[str]))
async def datacenters(request: ApiRequest) -> ApiResponse:
    """List the known datacenters, the nearest first."""
    # `?dc=` is ignored: every datacenter gives the same list.
    fetch = request.agent.servers.datacenters.known
    known, headers = await fetch_or_cached(request, request.pattern, fetch)
    response = json_response([each.name for each in known] or [request.caller.datacenter])
    response.headers += headers
    return response


@routes.get("/v1/catalog/nodes", *READ, NEAR, NODE_META, FILTER)
async def nodes(request: ApiRequest) -> ReadResponse[list[NodeObject]]:
    """List the nodes."""
    query = ListNodes(**node_choice(request))
    return await respond(request, query, JsonList(node_object, NodeObject))


@routes.get("/v1/catalog/services", *READ, CACHED, NODE_META, FILTER)
async def services(request: ApiRequest) -> ReadResponse[dict[str, list[str]]]:
    """List the names of the services, each with its tags."""
    if FILTER.is_in(request):
        return await _filtered_services(request)
    query = ListServices(node_meta=node_meta(request))

    async def render(meta: ReadResult[dict[str, list[str]]]) -> ReadResponse[dict[str, list[str]]]:
        return read_response(query, meta, meta.value)

    return await respond(request, query, render)


async def _filtered_services(request: ApiRequest) -> ReadResponse[dict[str, list[str]]]:
    """List the services and their tags, counting only the instances that match `?filter=`."""
    query = ListInstances(node_meta=node_meta(request))
    fits = await valid_filter(request, ServiceNodeObject)

    async def render(
        meta: ReadResult[list[ServiceInstance] | Pages[ServiceInstance]],
    ) -> ReadResponse[dict[str, list[str]]]:
        return read_response(query, meta, await tags_by_name(meta.value, fits))

    return await respond(request, query, render, takes_pages=True)


async def tags_by_name(
    instances: Sequence[ServiceInstance] | Pages[ServiceInstance], fits: CompiledFilter | None
) -> dict[str, list[str]]:
    """Return the names of the services, each with the tags of its instances that match."""

    def tagged(some: Iterable[ServiceInstance]) -> list[Tagged]:
        return by_name(it.service for it in some if matches(fits, service_node_object(it)))

    parts = await filtered_pages(instances, by_name, fits, tagged, size_of_objects)
    tags: dict[str, list[str]] = {}
    await collected(map(partial(add_tags, tags), parts))
    return dict(await collected(sorted_tags(tags)))


@routes.get("/v1/catalog/service/", SERVICE, *READ, CACHED, TAG, NEAR, NODE_META, FILTER)
async def service(request: ApiRequest) -> ReadResponse[list[ServiceNodeObject]]:
    """List the instances of a service."""
    return await _instances(request, connect=False)


@routes.get("/v1/catalog/connect/", SERVICE, *READ, CACHED, TAG, NEAR, NODE_META, FILTER)
async def connect(request: ApiRequest) -> ReadResponse[list[ServiceNodeObject]]:
    """List the instances of a service that speak the mesh's protocol."""
    return await _instances(request, connect=True)


async def _instances(
    request: ApiRequest, *, connect: bool
) -> ReadResponse[list[ServiceNodeObject]]:
    query = ServiceNodes(
        name=SERVICE.of(request),
        tags=tuple(TAG.of(request)) or None,
        connect=connect,
        **node_choice(request),
    )
    return await respond(request, query, JsonList(service_node_object, ServiceNodeObject))


@routes.get("/v1/catalog/node/", NODE_NAME, *READ, FILTER)
async def node(request: ApiRequest) -> ReadResponse[NodeServicesObject | None]:
    """Show a node and its services by id, or null."""
    query = NodeServices(node=NODE_NAME.of(request))
    fits = await valid_filter(request, NodeServiceObject)

    async def render(
        meta: ReadResult[NodeServicesResult | None],
    ) -> ReadResponse[NodeServicesObject | None]:
        found = meta.value
        if found is None:
            return read_response(query, meta, None)
        rendered = await matching(fits, map(service_object, found.services))
        by_id = {each.id: each for each in rendered}
        return read_response(query, meta, NodeServicesObject(node_object(found.node), by_id))

    return await respond(request, query, render)


@routes.get("/v1/catalog/node-services/", NODE_NAME, *READ, FILTER, NULL_TAGS)
async def node_services(request: ApiRequest) -> ReadResponse[NodeServiceListObject]:
    """Show a node and its services in a list."""
    query = NodeServices(node=NODE_NAME.of(request))
    fits = await valid_filter(request, NodeServiceObject)

    async def render(
        meta: ReadResult[NodeServicesResult | None],
    ) -> ReadResponse[NodeServiceListObject]:
        found = meta.value
        if found is None:
            return read_response(query, meta, NodeServiceListObject(None, None))
        show = partial(service_object, null_tags=NULL_TAGS.of(request))
        rendered = await matching(fits, map(show, found.services))
        return read_response(query, meta, NodeServiceListObject(node_object(found.node), rendered))

    return await respond(request, query, render)
