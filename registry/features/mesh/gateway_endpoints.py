"""The reads of the catalog that follow the entries of gateways."""

from __future__ import annotations

from typing import TypedDict

import msgspec

from registry.features.mesh.entries import (
    GatewayHealth,
    GatewayService,
    GatewayServices,
    IngressHealth,
)
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes
from registry.http.endpoints.catalog import SERVICE
from registry.http.endpoints.health import PASSING
from registry.http.operations import argument
from registry.http.params import CACHED, FILTER, NODE_META, READ
from registry.http.reads import JsonList, ask, node_meta, read_response, respond
from registry.http.schemas.catalog_objects import InstanceObject, instance_object
from registry.http.schemas.objects import ApiObject
from registry.http.schemas.overviews import SUMMARIES, encode_summaries
from registry.state.catalog.summaries import sum_up

routes = Routes(is_namespaced=True)

GATEWAY = argument("gateway", "The name of the gateway.", "Missing gateway name")


class NamedObject(TypedDict):
    ID: str
    Name: str


class GatewayServiceObject(ApiObject, frozen=True, omit_defaults=True):
    gateway: NamedObject
    service: NamedObject
    gateway_kind: str = ""
    port: int = 0
    protocol: str = ""
    hosts: list[str] = msgspec.field(default_factory=list)
    ca_file: str = msgspec.field(default="", name="CAFile")
    cert_file: str = ""
    key_file: str = ""
    sni: str = msgspec.field(default="", name="SNI")


@routes.get("/v1/health/ingress/", SERVICE, *READ, CACHED, NODE_META, PASSING, FILTER)
async def ingress(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the ingress gateways in front of a service with their health."""
    query = IngressHealth(
        service=SERVICE.of(request),
        passing_only=bool(PASSING.of(request)),
        node_meta=node_meta(request),
    )
    return await respond(request, query, JsonList(instance_object, InstanceObject))


@routes.get("/v1/catalog/gateway-services/", GATEWAY, *READ)
async def gateway_services(request: ApiRequest) -> ReadResponse[list[GatewayServiceObject]]:
    """List the services behind a mesh gateway."""
    query = GatewayServices(gateway=GATEWAY.of(request))
    return await respond(request, query, JsonList(_gateway_service))


@routes.get("/v1/internal/ui/gateway-services-nodes/", GATEWAY, *READ, SUMMARIES)
async def gateway_services_nodes(request: ApiRequest) -> ApiResponse:
    """Summarize the services behind a gateway."""
    query = GatewayHealth(gateway=GATEWAY.of(request))
    request.declare(subjects.of_paths(f"/v1/catalog/gateway-services/{query.gateway}"))
    meta = await ask(request, query, takes_pages=True)
    return read_response(query, meta, await encode_summaries(meta, sum_up))


def _gateway_service(found: GatewayService) -> GatewayServiceObject:
    gateway, service = (NamedObject(ID=name, Name=name) for name in (found.gateway, found.service))
    return GatewayServiceObject.of(found, gateway=gateway, service=service, hosts=list(found.hosts))
