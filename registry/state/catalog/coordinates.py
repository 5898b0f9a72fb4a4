"""Stores the network coordinates of nodes, and sorts by the round-trip time that they predict.

The gossip layer computes them. Only reads compare coordinates, never `apply`.
"""

import math
from collections.abc import Callable
from functools import cache
from operator import attrgetter
from typing import Any, Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import (
    any_token,
    needs,
    rows_where,
)
from registry.state.base import Command, Query, Transaction, max_index
from registry.state.catalog.permissions import (
    may_read_node,
    validate_node_write,
)
from registry.state.catalog.records import fold, get_node
from registry.state.lists.pages import Pages, encode, pages_by_content
from registry.state.lists.query import PagedList, paced
from registry.state.lists.sources import Records, Source
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.coordinates import Coordinate

_INDEX = "coordinates"

#: The estimated memory overhead of an encoded row with the name of its node.
_ROW_BYTES: Final = 128

#: For `nearest_first`: the node's name in a node or check, and in a row with an instance.
NODE_NAME: Final[Callable[[Any], str]] = attrgetter("node")
NODE_OF_INSTANCE: Final[Callable[[Any], str]] = attrgetter("node.node")


class NodeCoordinate(msgspec.Struct, frozen=True, kw_only=True):
    """The coordinate of a node in one network segment. The only segment here is ""."""

    node: str
    segment: str = ""
    coord: Coordinate


COORDINATES: Table[NodeCoordinate] = Table(
    "coordinates", NodeCoordinate, snapshot_type="CoordinateBatchUpdate"
)


def coordinate_topic(node: str) -> Topic:
    return ("coordinate", fold(node))


class UpdateCoordinates(Command[bool], tag="coordinate-update", frozen=True, kw_only=True):
    """Store coordinates, ignoring nodes that are not in the catalog."""

    updates: tuple[NodeCoordinate, ...]

    rpc_name = "Coordinate.Update"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        for update in self.updates:
            validate_node_write(permissions, reader, update.node)

    @override
    def apply(self, tx: Transaction) -> bool:
        for update in self.updates:
            if get_node(tx, update.node) is not None:
                COORDINATES.put(tx, update, fold(update.node), update.segment)
                tx.touch(coordinate_topic(update.node), table_topic("coordinates"))
        tx.mark_changed(_INDEX)
        return True


def delete_coordinates(tx: Transaction, node: str) -> None:
    """Delete the coordinates of a node that is being removed."""
    for known in list(COORDINATES.scan(tx, fold(node))):
        COORDINATES.delete(tx, fold(node), known.segment)
        tx.mark_changed(_INDEX, coordinate_topic(node), table_topic("coordinates"))


class ListCoordinates(PagedList[NodeCoordinate], tag="coordinate-nodes", frozen=True, kw_only=True):
    """The coordinates of all nodes, by node name."""

    uses_subject_index = True
    waits_for = (table_topic("coordinates"),)
    agents_keep_pages = True

    filtered_by = ("node",)
    authorize = any_token
    visible = rows_where(may_read_node)

    @override
    def source(self) -> Source[NodeCoordinate]:
        return Records.of(COORDINATES)

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, _INDEX)


class GetCoordinates(Query[list[NodeCoordinate]], tag="coordinate-node", frozen=True, kw_only=True):
    """The coordinates of one node, one per segment: `list[NodeCoordinate]`, empty if unknown."""

    node: str

    uses_subject_index = True
    authorize = needs("node", "read", "node")
    visible = rows_where(may_read_node)  # the stored name may differ in case, so check it too

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[NodeCoordinate]]:
        found = COORDINATES.scan(reader, fold(self.node))
        return max_index(reader, _INDEX), self.visible(permissions, found)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (coordinate_topic(self.node),)


def sort_by_distance(
    reader: Reader, near: str, items: list[Any], node_of: Callable[[Any], str]
) -> None:
    """Sort in place by distance from the node `near`. Items without a coordinate come last.

    The sort is stable. If `near` is "" or has no coordinate, the order does not change.
    """
    if distance_to := _distances_from(reader, near):
        items.sort(key=lambda item: distance_to(node_of(item)))


def nearest_first[Row](
    reader: Reader, near: str, pages: Pages[Row], node_of: Callable[[Row], str]
) -> Pages[Row]:
    """Like `sort_by_distance`, for pages. `node_of` must be the same object in each call."""
    if not (distance_to := _distances_from(reader, near)):
        return pages

    def on_nodes(found: list[Row]) -> tuple[list[str], list[bytes]]:
        return list(map(node_of, found)), list(map(encode, found))

    def size_of(result: tuple[list[str], list[bytes]]) -> int:
        return sum(map(len, result[1])) + _ROW_BYTES * len(result[1])

    distances: list[float] = []
    rows: list[bytes] = []
    for piece in paced(reader, pages.drain()):
        nodes, encoded = pages.result(piece, (nearest_first, node_of), on_nodes, size_of)
        distances += map(distance_to, nodes)
        rows += encoded
    order = sorted(range(len(rows)), key=distances.__getitem__)
    return pages.with_pieces(paced(reader, pages_by_content(map(rows.__getitem__, order))))


def _distances_from(reader: Reader, near: str) -> Callable[[str], float] | None:
    """Return a function for the distance to a node, or None if `near` has no coordinate."""
    if not (source := _coordinates_by_segment(reader, near) if near else {}):
        return None

    @cache
    def distance_to(node: str) -> float:
        if len(source) > 1:
            return _distance_between(source, _coordinates_by_segment(reader, node))
        # Only this segment can count, and a lookup costs a fraction of a scan.
        (segment,) = source
        found = COORDINATES.get(reader, fold(node), segment)
        return _distance_between(source, {segment: found.coord} if found else {})

    return distance_to


def _coordinates_by_segment(reader: Reader, node: str) -> dict[str, Coordinate]:
    return {each.segment: each.coord for each in COORDINATES.scan(reader, fold(node))}


def _distance_between(a: dict[str, Coordinate], b: dict[str, Coordinate]) -> float:
    """Estimate the round-trip time between two nodes, given their coordinates by segment.

    If one of the nodes has a coordinate in only one segment, that segment is used.
    """
    segment = ""
    for side in (a, b):
        if len(side) == 1:
            segment = next(iter(side))
    if segment not in a or segment not in b:
        return math.inf
    if len(a[segment].vec) != len(b[segment].vec):
        return math.inf
    return a[segment].distance(b[segment])
