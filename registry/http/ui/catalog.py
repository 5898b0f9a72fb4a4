"""`/v1/internal/ui`: nodes and services with their health, for the web UI."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NotRequired, TypedDict

import msgspec

from registry.background import in_background
from registry.http import subjects
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    ReadResponse,
    Routes,
    encode_json,
    index_headers,
)
from registry.http.endpoints.catalog import GATEWAY, NODE_NAME
from registry.http.operations import INDEX_HEADERS, Answer, Refusal
from registry.http.params import FILTER, READ
from registry.http.reads import answer, apply_filter, ask, ask_filtered, read_response
from registry.http.shapes.catalog_views import (
    CheckView,
    InstanceView,
    NodeServiceView,
    check_view,
    instance_view,
    service_view,
)
from registry.http.shapes.views import View
from registry.state.base import ReadResult
from registry.state.catalog.health import AllHealth, InstanceHealth, NodeHealth, NodeOverview
from registry.state.catalog.summaries import ServiceSummary, SumUpServices, sum_up
from registry.state.mesh.entries import GatewayHealth
from registry.state.pages import Pages

routes = Routes()


class UiNodeView(View, frozen=True):
    id: str
    node: str
    address: str
    tagged_addresses: dict[str, str] | None
    meta: dict[str, str] | None
    services: list[NodeServiceView]
    checks: list[CheckView]


class SummaryObject(TypedDict):
    Name: str
    Kind: NotRequired[str]
    Tags: list[str] | None
    Nodes: list[str]
    InstanceCount: int
    ProxyFor: NotRequired[list[str]]
    ConnectedWithProxy: NotRequired[bool]
    ChecksPassing: int
    ChecksWarning: int
    ChecksCritical: int
    ExternalSources: list[str] | None
    GatewayConfig: dict[str, str]


_SUMMARIES = Answer(list[SummaryObject], headers=INDEX_HEADERS)


def node_view(found: NodeOverview) -> UiNodeView:
    node = found.node
    return UiNodeView(
        node.id,
        node.node,
        node.address,
        node.tagged_addresses,
        node.meta,
        [service_view(service, null_tags=True) for service in found.services],
        [check_view(check, null_tags=True) for check in found.checks],
    )


@routes.get("/v1/internal/ui/nodes", *READ, FILTER)
async def nodes(request: ApiRequest) -> ReadResponse[list[UiNodeView]]:
    """List the nodes with their services and checks."""
    request.declare(subjects.of_node(""))
    return await answer(request, NodeHealth(), node_view, UiNodeView)


@routes.get("/v1/internal/ui/node/", NODE_NAME, *READ, Refusal(404))
async def node(request: ApiRequest) -> ReadResponse[UiNodeView]:
    """Show a node with its services and checks."""
    query = NodeHealth(node=NODE_NAME.of(request))
    request.declare(subjects.of_node(query.node))
    meta = await ask(request, query)
    if not meta.value:
        raise HttpError(404, "", tuple(index_headers(meta)))
    return read_response(query, meta, node_view(meta.value[0]))


@routes.get("/v1/internal/ui/services", *READ, FILTER, _SUMMARIES)
async def services(request: ApiRequest) -> ApiResponse:
    """Summarize the services."""
    request.declare(subjects.of_service(""))
    if not FILTER.is_in(request):
        all_services = SumUpServices()
        meta = await ask(request, all_services, takes_pages=True)
        return read_response(all_services, meta, await _shown(meta, iter))
    query = AllHealth()
    meta, fits = await ask_filtered(request, query, InstanceView, takes_pages=True)

    def sum_up_kept(found: Iterable[InstanceHealth]) -> Iterator[ServiceSummary]:
        return sum_up(each for each in found if apply_filter(fits, (instance_view(each),)))

    return read_response(query, meta, await _shown(meta, sum_up_kept))


@routes.get("/v1/internal/ui/gateway-services-nodes/", GATEWAY, *READ, _SUMMARIES)
async def gateway_services_nodes(request: ApiRequest) -> ApiResponse:
    """Summarize the services behind a gateway."""
    query = GatewayHealth(gateway=GATEWAY.of(request))
    request.declare(subjects.of_paths(f"/v1/catalog/gateway-services/{query.gateway}"))
    meta = await ask(request, query, takes_pages=True)
    return read_response(query, meta, await _shown(meta, sum_up))


async def _shown(
    meta: ReadResult, summaries: Callable[[Iterable[Any]], Iterable[ServiceSummary]]
) -> list[msgspec.Raw]:
    """Return the JSON of each summary. `summaries` makes them from the rows of a read."""

    def show(found: Iterable[Any]) -> Iterator[msgspec.Raw]:
        return (msgspec.Raw(summary_json(each)) for each in summaries(found))

    if not isinstance(meta.value, Pages):
        return list(show(meta.value))
    rows = meta.value.rows()
    return await in_background(
        lambda pace: list(pace.through(show(pace.through(rows)), items_per_look=1))
    )


def summary_json(summary: ServiceSummary) -> bytes:
    """Return one `SummaryObject`.

    Summaries are encoded one by one: all together may have so many node names that encoding them
    would block the event loop for too long.
    """
    shown: dict[str, Any] = {"Name": summary.name}
    if summary.kind:
        shown["Kind"] = summary.kind
    shown["Tags"] = summary.tags or None
    shown["Nodes"] = summary.nodes
    shown["InstanceCount"] = summary.instances
    if summary.proxy_for:
        shown["ProxyFor"] = summary.proxy_for
    if summary.has_proxy:
        shown["ConnectedWithProxy"] = True
    shown["ChecksPassing"] = summary.passing
    shown["ChecksWarning"] = summary.warning
    shown["ChecksCritical"] = summary.critical
    shown["ExternalSources"] = summary.sources or None
    shown["GatewayConfig"] = {}
    return encode_json(shown)
