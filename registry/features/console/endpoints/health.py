"""`/v1/internal/ui`: what fails and since when, for the web UI. These reads never block."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from registry.features.console.state.health import NodeStates, ServiceStates
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, encode_json
from registry.http.long_responses import set_list
from registry.http.operations import INDEX_HEADERS, SuccessResponse
from registry.http.params import READ
from registry.http.reads import ask, read_response
from registry.runtime.background import Throttle, in_background
from registry.runtime.wall_clock import now_ms
from registry.state.base import Query, ReadResult
from registry.state.pages import Pages
from registry.values.capacity import CheckState, ServiceState, Triage, triage

routes = Routes(is_namespaced=True)


async def _read(request: ApiRequest, query: Query) -> ReadResult:
    return await ask(request, query, at_once=True, takes_pages=True)


def _unchanged(row: object) -> object:
    return row


async def _list(request: ApiRequest, query: Query) -> ReadResponse[list[Any]]:
    meta = await _read(request, query)
    response = read_response(query, meta, list[Any]())
    await set_list(response, meta.value, _unchanged)
    return response


@routes.get("/v1/internal/ui/health/services", *READ)
async def service_states(request: ApiRequest) -> ReadResponse[list[ServiceState]]:
    """List the services with their healthy instances, their last change and their availability.

    What changes with time alone may be a minute old.
    """
    request.declare(subjects.of_service(""))
    return await _list(request, ServiceStates(now_ms=now_ms()))


@routes.get("/v1/internal/ui/health/nodes", *READ)
async def node_states(request: ApiRequest) -> ReadResponse[list[CheckState]]:
    """List the deciding check of each node that does not pass, flaps or has recovered."""
    request.declare(subjects.of_node(""))
    return await _list(request, NodeStates(now_ms=now_ms()))


@routes.get("/v1/internal/ui/health/triage", *READ, SuccessResponse(Triage, headers=INDEX_HEADERS))
async def triage_of_all(request: ApiRequest) -> ApiResponse:
    """List failing services by their lost capacity, failing nodes, recoveries and maintenance.

    `registry status` shows the same lists.
    """
    request.declare(subjects.of_paths("/v1/health/state/any"))
    query = ServiceStates(now_ms=now_ms())
    services = await _read(request, query)
    nodes = await _read(request, NodeStates(now_ms=query.now_ms))

    def encode(throttle: Throttle) -> dict[str, list[msgspec.Raw]]:
        found = triage(throttle.through(_rows(services)), throttle.through(_rows(nodes)))
        lists = zip(Triage.__struct_encode_fields__, msgspec.structs.astuple(found), strict=True)
        return {
            name: [msgspec.Raw(encode_json(row)) for row in throttle.through(rows)]
            for name, rows in lists
        }

    return read_response(query, services, await in_background(encode))


def _rows(meta: ReadResult) -> Iterable[Any]:
    rows: Iterable[Any] = meta.value.rows() if isinstance(meta.value, Pages) else meta.value
    return rows
