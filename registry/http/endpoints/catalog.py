"""`/v1/catalog`: registers directly with the catalog, and lists nodes and services."""

from __future__ import annotations

from typing import Any, TypedDict

from registry.background import Pace, in_background
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.errors import NO_LEADER, check
from registry.http.operations import Operation, Refusal
from registry.http.options import (
    CONSISTENCY,
    FILTER,
    NEAR,
    NODE_META,
    READ,
    TAG,
    argument,
    json_body,
    reads,
    shows,
)
from registry.http.origin import REASON, with_origin
from registry.http.params import NO_PATH, consistency_of, read_headers, read_response
from registry.http.reads import (
    answer,
    apply_filter,
    ask,
    ask_filtered,
    near,
    node_meta,
    required_argument,
    tags,
    use_datacenter,
)
from registry.http.shapes.body_readers import object_schema
from registry.http.shapes.catalog_bodies import (
    DEREGISTER_FIELDS,
    REGISTER_FIELDS,
    read_deregistration,
    read_registration,
)
from registry.http.shapes.catalog_views import (
    NodeServiceListView,
    NodeServicesView,
    NodeServiceView,
    NodeView,
    ServiceNodeView,
    node_services_view,
    node_view,
    service_node_view,
    service_view,
)
from registry.state.base import ReadResult
from registry.state.catalog.queries import (
    ListInstances,
    ListNodes,
    ListServices,
    NodeServices,
    NodeServicesResult,
    ServiceNodes,
)
from registry.state.mesh.entries import GatewayService, GatewayServices

routes = Routes()

SERVICE = argument("service", "The name of the service.", "Missing service name")
NODE_NAME = argument("node", "The name of the node.", "Missing node name")
GATEWAY = argument("gateway", "The name of the gateway.", "Missing gateway name")


class NamedObject(TypedDict):
    ID: str
    Name: str


class GatewayServiceObject(TypedDict, total=False):
    Gateway: NamedObject
    Service: NamedObject
    GatewayKind: str
    Port: int
    Protocol: str
    Hosts: list[str]
    CAFile: str
    CertFile: str
    KeyFile: str
    SNI: str


#: Reasons why a registration is rejected, with Consul's texts.
_UNREGISTRABLE = tuple(
    Refusal(500, text)
    for text in (
        NO_PATH,
        NO_LEADER,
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
)


@routes.put(
    "/v1/catalog/register",
    Operation(
        summary="Register a node, and a service and checks on it",
        parameters=(REASON,),
        body=json_body(object_schema(REGISTER_FIELDS)),
        answers=shows(bool),
        refusals=_UNREGISTRABLE,
    ),
)
async def register(request: ApiRequest) -> ApiResponse:
    command = await read_registration(request)
    use_datacenter(request, command.datacenter)
    return json_response(check(await request.agent.write(with_origin(request, command))))


@routes.put(
    "/v1/catalog/deregister",
    Operation(
        summary="Deregister a node, or one of its services or checks",
        parameters=(REASON,),
        body=json_body(object_schema(DEREGISTER_FIELDS)),
        answers=shows(bool),
        refusals=(
            Refusal(500, "Must provide node"),
            Refusal(500, NO_PATH),
            Refusal(500, NO_LEADER),
        ),
    ),
)
async def deregister(request: ApiRequest) -> ApiResponse:
    home, command = await read_deregistration(request)
    use_datacenter(request, home)
    return json_response(check(await request.agent.write(with_origin(request, command))))


@routes.get(
    "/v1/catalog/datacenters",
    Operation(
        summary="List the known datacenters, the nearest first",
        parameters=CONSISTENCY,
        answers=shows(list[str]),
    ),
)
async def datacenters(request: ApiRequest) -> ApiResponse:
    """List the known datacenters. `?dc=` is ignored: every datacenter gives the same list."""
    mode, _ = consistency_of(request)
    known = await request.agent.datacenters.known()
    response = json_response([each.name for each in known] or [request.agent.datacenter])
    if request.cached is not None:
        assert request.cache is not None  # set together with `request.cached`
        request.cache.record(request, "datacenters")
        meta = ReadResult(index=0, value=None, mode=mode)
        headers = read_headers(request, ListNodes(), meta)
        response.headers.extend(pair for pair in headers if pair[0] in ("X-Cache", "Age"))
    return response


@routes.get(
    "/v1/catalog/nodes",
    Operation(
        summary="List the nodes",
        parameters=(*READ, NEAR, NODE_META, FILTER),
        answers=reads(list[NodeView]),
    ),
)
async def nodes(request: ApiRequest) -> ApiResponse:
    query = ListNodes(node_meta=node_meta(request), near=near(request))
    return await answer(request, query, node_view, NodeView)


@routes.get(
    "/v1/catalog/services",
    Operation(
        summary="List the names of the services, each with its tags",
        parameters=(*READ, NODE_META, FILTER),
        answers=reads(dict[str, list[str]]),
    ),
)
async def services(request: ApiRequest) -> ApiResponse:
    """List service names and tags. With a filter, only matching instances count."""
    if "filter" in request.query:
        return await _filtered_services(request)
    query = ListServices(node_meta=node_meta(request))
    meta = await ask(request, query)
    return read_response(request, query, meta, meta.value)


async def _filtered_services(request: ApiRequest) -> ApiResponse:
    query = ListInstances(node_meta=node_meta(request))
    meta, fits = await ask_filtered(request, query, ServiceNodeView)

    def names(pace: Pace) -> dict[str, list[str]]:
        tags: dict[str, set[str]] = {}
        for instance in pace.through(meta.value):
            for shown in apply_filter(fits, (service_node_view(instance),)):
                tags.setdefault(shown.service_name, set()).update(shown.service_tags)
        return {name: sorted(tags[name]) for name in sorted(tags)}

    return read_response(request, query, meta, await in_background(names))


@routes.get(
    "/v1/catalog/service/",
    Operation(
        summary="List the instances of a service",
        path=(SERVICE,),
        parameters=(*READ, TAG, NEAR, NODE_META, FILTER),
        answers=reads(list[ServiceNodeView]),
    ),
)
async def service(request: ApiRequest) -> ApiResponse:
    return await _instances(request, connect=False)


@routes.get(
    "/v1/catalog/connect/",
    Operation(
        summary="List the instances of a service that speak the mesh's protocol",
        path=(SERVICE,),
        parameters=(*READ, TAG, NEAR, NODE_META, FILTER),
        answers=reads(list[ServiceNodeView]),
    ),
)
async def connect(request: ApiRequest) -> ApiResponse:
    return await _instances(request, connect=True)


async def _instances(request: ApiRequest, *, connect: bool) -> ApiResponse:
    query = ServiceNodes(
        name=required_argument(request, "Missing service name"),
        tags=tags(request),
        connect=connect,
        node_meta=node_meta(request),
        near=near(request),
    )
    return await answer(request, query, service_node_view, ServiceNodeView)


@routes.get(
    "/v1/catalog/node/",
    Operation(
        summary="Show a node and its services by id, or null",
        path=(NODE_NAME,),
        parameters=(*READ, FILTER),
        answers=reads(NodeServicesView | None),
    ),
)
async def node(request: ApiRequest) -> ApiResponse:
    query = NodeServices(node=required_argument(request, "Missing node name"))
    meta, fits = await ask_filtered(request, query, NodeServiceView)
    found: NodeServicesResult | None = meta.value
    if found is None:
        return read_response(request, query, meta, None)
    shown = node_services_view(found)
    by_id = {each.id: each for each in apply_filter(fits, shown.services.values())}
    result = NodeServicesView(shown.node, by_id)
    return read_response(request, query, meta, result)


@routes.get(
    "/v1/catalog/node-services/",
    Operation(
        summary="Show a node and its services in a list",
        path=(NODE_NAME,),
        parameters=(*READ, FILTER),
        answers=reads(NodeServiceListView),
    ),
)
async def node_services(request: ApiRequest) -> ApiResponse:
    """Return the node and a list of its services. Both are null if the node does not exist."""
    query = NodeServices(node=required_argument(request, "Missing node name"))
    meta, fits = await ask_filtered(request, query, NodeServiceView)
    found: NodeServicesResult | None = meta.value
    if found is None:
        return read_response(request, query, meta, NodeServiceListView(None, None))
    shown = apply_filter(fits, map(service_view, found.services))
    return read_response(request, query, meta, NodeServiceListView(node_view(found.node), shown))


@routes.get(
    "/v1/catalog/gateway-services/",
    Operation(
        summary="List the services behind a mesh gateway",
        path=(GATEWAY,),
        parameters=READ,
        answers=reads(list[GatewayServiceObject]),
    ),
)
async def gateway_services(request: ApiRequest) -> ApiResponse:
    """List the services behind a mesh gateway, from its configuration entry."""
    query = GatewayServices(gateway=required_argument(request, "Missing gateway name"))
    return await answer(request, query, _gateway_service)


def _gateway_service(found: GatewayService) -> dict[str, Any]:
    shown = {
        "Gateway": {"ID": found.gateway, "Name": found.gateway},
        "Service": {"ID": found.service, "Name": found.service},
        "GatewayKind": found.gateway_kind,
        "Port": found.port,
        "Protocol": found.protocol,
        "Hosts": found.hosts,
        "CAFile": found.ca_file,
        "CertFile": found.cert_file,
        "KeyFile": found.key_file,
        "SNI": found.sni,
    }
    return {name: value for name, value in shown.items() if value}
