"""`/v1/internal/ui`: what fails and since when, for the web UI. These reads never block."""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from registry.features.console.state.health import NodeStates, NodeZone, NodeZones, ServiceStates
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, encode_json
from registry.http.operations import INDEX_HEADERS, Parameter, SuccessResponse
from registry.http.reads import ask, read_response
from registry.http.requests.params import READ
from registry.http.responses.long_responses import set_list
from registry.runtime.background import Throttle, in_background
from registry.runtime.wall_clock import now_ms
from registry.state.base import Query, ReadResult
from registry.state.lists.pages import Pages
from registry.values.catalog import CRITICAL, fold
from registry.values.health.capacity import CheckState, ServiceState, Triage, triage
from registry.values.health.failures import Diagnosis, ExaminedService, group_failures

routes = Routes(is_namespaced=True)

_SERVICE: Final = Parameter("service", "Only this service.")
_HARMED: Final = Parameter(
    "service", "Only the groups that harm this service. Each lists it first."
)


async def _read[Row](
    request: ApiRequest, query: Query[list[Row]]
) -> ReadResult[list[Row] | Pages[Row]]:
    return await ask(request, query, at_once=True, takes_pages=True)


def _unchanged[Row](row: Row) -> Row:
    return row


async def _list[Row, T](
    request: ApiRequest, query: Query[list[Row]], view: Callable[[Row], T]
) -> ReadResponse[list[T]]:
    meta = await _read(request, query)
    response = read_response(query, meta, list[T]())
    await set_list(response, meta.value, view)
    return response


@routes.get("/v1/internal/ui/health/services", *READ, _SERVICE)
async def service_states(request: ApiRequest) -> ReadResponse[list[ServiceState]]:
    """List the services with their healthy instances, their last change and their availability.

    Values that depend on the current time, such as the availability, may be a minute old. If a
    service passes without any check of its own, `Cause` is a check of one of its nodes.
    """
    request.declare(subjects.of_service(name := _SERVICE.of(request)))
    return await _list(request, ServiceStates(now_ms=now_ms(), name=name), ExaminedService.summary)


@routes.get("/v1/internal/ui/health/nodes", *READ)
async def node_states(request: ApiRequest) -> ReadResponse[list[CheckState]]:
    """List the nodes that fail, flap or have recovered, each with its most relevant check."""
    request.declare(subjects.of_node(""))
    return await _list(request, NodeStates(now_ms=now_ms()), _unchanged)


@routes.get(
    "/v1/internal/ui/health/triage",
    *READ,
    _HARMED,
    SuccessResponse(Diagnosis, headers=INDEX_HEADERS),
)
async def triage_of_all(request: ApiRequest) -> ApiResponse:
    """List failures and recoveries, and group the failures by probable cause.

    `registry status` shows the same lists.
    """
    request.declare(subjects.of_paths("/v1/health/state/any"))
    query = ServiceStates(now_ms=now_ms())
    services = await _read(request, query)
    nodes = await _read(request, NodeStates(now_ms=query.now_ms))

    failing: dict[str, ExaminedService] = {}
    harmed = fold(_HARMED.of(request))

    def summary(service: ExaminedService) -> ServiceState:
        if service.is_failing:
            failing[service.name] = service
        return service.summary()

    def examine(throttle: Throttle) -> Triage:
        summaries = map(summary, throttle.through(_rows(services)))
        return triage(summaries, throttle.through(_rows(nodes)))

    found = await in_background(examine)
    places = await _read_zones(request, found.failing_nodes)

    def encode(throttle: Throttle) -> dict[str, list[msgspec.Raw]]:
        zones = {fold(each.node): each.locality for each in throttle.through(places)}
        groups = group_failures(throttle.through(failing.values()), found.failing_nodes, zones)
        if harmed:
            groups = [it for it in groups if any(fold(each.name) == harmed for each in it.services)]
            for group in groups:
                group.services.sort(key=lambda each: fold(each.name) != harmed)
        lists = (*msgspec.structs.astuple(found), groups)
        return {
            name: [msgspec.Raw(encode_json(row)) for row in throttle.through(rows)]
            for name, rows in zip(Diagnosis.__struct_encode_fields__, lists, strict=True)
        }

    return read_response(query, services, await in_background(encode))


async def _read_zones(request: ApiRequest, failing: list[CheckState]) -> Iterable[NodeZone]:
    """Read the zones of the nodes, but only if several nodes are down."""
    if sum(each.status == CRITICAL for each in failing) <= 1:
        return ()
    return _rows(await _read(request, NodeZones()))


def _rows[Row](meta: ReadResult[list[Row] | Pages[Row]]) -> Iterable[Row]:
    return meta.value.rows() if isinstance(meta.value, Pages) else meta.value
