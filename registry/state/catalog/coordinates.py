"""Stores the network coordinates of nodes, and sorts by the round-trip time that they predict.

The gossip layer computes them. Only reads compare coordinates, never `apply`.
"""

import math
from collections.abc import Callable
from functools import cache
from typing import Any, override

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
from registry.state.tables import Table
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.coordinates import Coordinate

_INDEX = "coordinates"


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


class ListCoordinates(
    Query[list[NodeCoordinate]], tag="coordinate-nodes", frozen=True, kw_only=True
):
    """The coordinates of all nodes: `list[NodeCoordinate]`, by node name."""

    uses_subject_index = True
    waits_for = (table_topic("coordinates"),)

    filtered_by = ("node",)
    authorize = any_token
    visible = rows_where(may_read_node)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[NodeCoordinate]]:
        return max_index(reader, _INDEX), self.visible(permissions, COORDINATES.scan(reader))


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
    source = _coordinates_by_segment(reader, near) if near else {}
    if not source:
        return

    @cache
    def distance_to(node: str) -> float:
        return _distance_between(source, _coordinates_by_segment(reader, node))

    items.sort(key=lambda item: distance_to(node_of(item)))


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
