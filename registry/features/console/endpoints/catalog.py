"""`/v1/internal/ui`: nodes and services with their health, for the web UI."""

from collections.abc import Iterable, Iterator

from registry.http import subjects
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    ReadResponse,
    Routes,
    index_headers,
)
from registry.http.endpoints.catalog import NODE_NAME
from registry.http.operations import ErrorResponse
from registry.http.reads import (
    JsonList,
    ask,
    matches,
    matching,
    read_response,
    respond,
    valid_filter,
)
from registry.http.requests.params import FILTER, READ
from registry.http.schemas.catalog_objects import (
    InstanceObject,
    instance_object,
)
from registry.http.schemas.overviews import SUMMARIES, UiNodeObject, encode_summaries, node_object
from registry.state.catalog.health import AllHealth, NodeHealth
from registry.state.catalog.summaries import ServiceSummary, SumUpServices, sum_up
from registry.values.catalog import InstanceHealth

routes = Routes(is_namespaced=True)


@routes.get("/v1/internal/ui/nodes", *READ, FILTER)
async def nodes(request: ApiRequest) -> ReadResponse[list[UiNodeObject]]:
    """List the nodes with their services and checks."""
    request.declare(subjects.of_node(""))
    return await respond(request, NodeHealth(), JsonList(node_object, UiNodeObject))


@routes.get("/v1/internal/ui/node/", NODE_NAME, *READ, ErrorResponse(404))
async def node(request: ApiRequest) -> ReadResponse[UiNodeObject]:
    """Show a node with its services and checks."""
    query = NodeHealth(node=NODE_NAME.of(request))
    request.declare(subjects.of_node(query.node))
    meta = await ask(request, query)
    if not meta.value:
        raise HttpError(404, "", tuple(index_headers(meta)))
    return read_response(query, meta, node_object(meta.value[0]))


@routes.get("/v1/internal/ui/instances", *READ, FILTER)
async def instances(request: ApiRequest) -> ReadResponse[list[InstanceObject]]:
    """List the instances of all services with their health."""
    request.declare(subjects.of_service(""))
    return await respond(request, AllHealth(), JsonList(instance_object, InstanceObject))


@routes.get("/v1/internal/ui/services", *READ, FILTER, SUMMARIES)
async def services(request: ApiRequest) -> ApiResponse:
    """Summarize the services."""
    request.declare(subjects.of_service(""))
    if not FILTER.is_in(request):
        all_services = SumUpServices()
        summed = await ask(request, all_services, takes_pages=True)
        return read_response(all_services, summed, await encode_summaries(summed, iter))
    query = AllHealth()
    fits = await valid_filter(request, InstanceObject)
    meta = await ask(request, query, takes_pages=True)
    if isinstance(meta.value, list):  # only pages are summed up in a thread
        meta = meta.with_value(await matching(fits, meta.value, instance_object))
        fits = None

    def sum_up_matching(found: Iterable[InstanceHealth]) -> Iterator[ServiceSummary]:
        return sum_up(each for each in found if matches(fits, instance_object(each)))

    return read_response(query, meta, await encode_summaries(meta, sum_up_matching))
