"""`/v1/coordinate`: network coordinates of nodes, which predict round-trip times."""

from collections.abc import Iterable
from typing import TypedDict

import msgspec

from registry.api_objects.base import ApiObject
from registry.http.api import ApiRequest, HttpError, ReadResponse, Routes, index_headers
from registry.http.operations import ErrorResponse, Parameter, argument
from registry.http.reads import ask, read_response
from registry.http.requests.bodies import json_body
from registry.http.requests.params import DATACENTER, READ
from registry.http.requests.targets import in_datacenter, validate_datacenter, write
from registry.http.schemas.body_readers import fields, number, object_schema, read_body, text
from registry.state.base import ReadOptions
from registry.state.catalog.coordinates import (
    GetCoordinates,
    ListCoordinates,
    NodeCoordinate,
    UpdateCoordinates,
)
from registry.values.coordinates import DIMENSIONS, Coordinate
from registry.values.fields.decoder import ListKind, ObjectKind

routes = Routes(is_namespaced=True)

_INCOMPATIBLE = ErrorResponse(500, "incompatible coordinate")
_NODE = argument("node", "The name of the node.")
_SEGMENT = Parameter("segment", "Return only the coordinates of this network segment.")


class CoordinateObject(ApiObject, frozen=True):
    vec: list[float | int]
    error: float | int
    adjustment: float | int
    height: float | int


class NodeCoordinateObject(ApiObject, frozen=True):
    node: str
    segment: str
    coord: CoordinateObject


class AreaObject(TypedDict):
    Datacenter: str
    AreaID: str
    Coordinates: list[NodeCoordinateObject]


def _short(value: float) -> float | int:
    """Convert whole numbers to integers, because Consul shows them without a fraction."""
    return int(value) if value.is_integer() and abs(value) < 1e15 else value


def point_object(coord: Coordinate) -> CoordinateObject:
    return CoordinateObject(
        [_short(each) for each in coord.vec],
        _short(coord.error),
        _short(coord.adjustment),
        _short(coord.height),
    )


def coordinate_object(found: NodeCoordinate) -> NodeCoordinateObject:
    return NodeCoordinateObject(found.node, found.segment, point_object(found.coord))


_COORDINATE_FIELDS = fields(vec=ListKind(number), error=number, adjustment=number, height=number)


def _coordinate(vec: Iterable[float] = (), **given: float) -> Coordinate:
    """Build a coordinate from the fields of a request body. Missing numbers are 0."""
    return Coordinate(tuple(vec), **{"error": 0.0, "height": 0.0, **given})


_FIELDS = fields(
    datacenter=text,
    node=text,
    segment=text,
    coord=ObjectKind(_COORDINATE_FIELDS, _coordinate),
    token=text,
)


@routes.put(
    "/v1/coordinate/update",
    DATACENTER,
    json_body(object_schema(_FIELDS)),
    _INCOMPATIBLE,
    is_consuls=True,
)
async def update(request: ApiRequest) -> None:
    """Set the coordinate of a node."""
    given = await read_body(request, _FIELDS, "CoordinateUpdateRequest")
    request = in_datacenter(request, DATACENTER.of(request) or given.get("datacenter", ""))
    validate_datacenter(request)
    coord = given.get("coord", Coordinate(vec=()))
    if len(coord.vec) != DIMENSIONS:
        raise _INCOMPATIBLE.error()
    known = NodeCoordinate(
        node=given.get("node", ""), segment=given.get("segment", ""), coord=coord
    )
    await write(request, UpdateCoordinates(updates=(known,)))


@routes.get("/v1/coordinate/nodes", *READ, _SEGMENT)
async def nodes(request: ApiRequest) -> ReadResponse[list[NodeCoordinateObject]]:
    """List the coordinates of all nodes."""
    query = ListCoordinates()
    meta = await ask(request, query)
    return read_response(query, meta, _render(request, meta.value))


@routes.get("/v1/coordinate/node/", _NODE, *READ, _SEGMENT, ErrorResponse(404))
async def node(request: ApiRequest) -> ReadResponse[list[NodeCoordinateObject]]:
    """Show the coordinates of a node."""
    query = GetCoordinates(node=_NODE.of(request))
    meta = await ask(request, query)
    # Show the name as the client spelled it: the lookup is case-insensitive.
    found = [msgspec.structs.replace(each, node=query.node) for each in meta.value]
    rendered = _render(request, found)
    if not rendered:
        raise HttpError(404, "", tuple(index_headers(meta)))
    return read_response(query, meta, rendered)


def _render(request: ApiRequest, found: list[NodeCoordinate]) -> list[NodeCoordinateObject]:
    if _SEGMENT.is_in(request):
        found = [each for each in found if each.segment == _SEGMENT.of(request)]
    return [coordinate_object(each) for each in found]


@routes.get("/v1/coordinate/datacenters")
async def datacenters(request: ApiRequest) -> list[AreaObject]:
    """List the coordinates of the servers of each datacenter."""
    agent = request.agent
    if there := await agent.servers.datacenters.known():
        return [_area(each.name, each.servers) for each in there]
    known = await ask(request, ListCoordinates(), ReadOptions())
    placed = {each.node: each for each in known.value if not each.segment}
    servers = [  # a server without a coordinate is at the origin
        placed.get(member.name, NodeCoordinate(node=member.name, coord=Coordinate()))
        for member in agent.membership.members()
        if member.tags.get("role") == "consul"
    ]
    return [_area(request.caller.datacenter, servers)]


def _area(name: str, servers: Iterable[NodeCoordinate]) -> AreaObject:
    coordinates = [coordinate_object(each) for each in servers]
    return {"Datacenter": name, "AreaID": "wan", "Coordinates": coordinates}
