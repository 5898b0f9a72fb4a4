"""`/v1/internal/ui`: nodes and services with their health, for the web UI."""

from collections.abc import Iterable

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
    list_response,
    matches,
    read_response,
    respond,
    valid_filter,
)
from registry.http.requests.params import FILTER, READ
from registry.http.responses.long_responses import filtered_pages
from registry.http.schemas.catalog_objects import (
    InstanceObject,
    instance_object,
)
from registry.http.schemas.overviews import SUMMARIES, UiNodeObject, node_object, summary_object
from registry.runtime.background import collected
from registry.state.catalog.health import AllHealth, NodeHealth
from registry.state.catalog.summaries import Sums, SumUpServices, joined_sums, sum_up
from registry.state.lists.pages import size_of_objects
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
        return await respond(request, SumUpServices(), JsonList(summary_object))
    query = AllHealth()
    fits = await valid_filter(request, InstanceObject)
    meta = await ask(request, query, takes_pages=True)

    def sum_up_matching(found: Iterable[InstanceHealth]) -> Sums:
        return sum_up(each for each in found if matches(fits, instance_object(each)))

    parts = await filtered_pages(meta.value, sum_up, fits, sum_up_matching, size_of_objects)
    summaries = await collected(joined_sums(parts))
    return await list_response(query, summary_object, None, meta.with_value(summaries))
