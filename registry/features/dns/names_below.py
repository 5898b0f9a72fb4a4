"""Queries that tell DNS whether a name without records has other names below it (RFC 8020)."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Literal, override

from registry.acl.permissions import Permissions
from registry.enums import OpenEnum
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import CachePolicy, Query, max_index
from registry.state.catalog.addresses import owners_below
from registry.state.catalog.permissions import may_read_node, may_read_node_name, may_read_service
from registry.state.catalog.records import (
    ADDRESSES_TOPIC,
    DOTTED_SERVICES_TOPIC,
    INSTANCES,
    NODES,
    SERVICES,
    dotted_nodes_topic,
    fold,
)
from registry.state.lists.kept import pieces_of
from registry.state.lists.sources import Converted
from registry.state.topics import Topic
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Node, Service


class HasNamesBelow(Query[bool], tag="names-below", frozen=True, kw_only=True):
    """Returns whether any DNS name ends in `.NAME`.

    `kind` selects the names of nodes ("node"), or the reverse names of addresses ("address").
    """

    kind: OpenEnum[Literal["node", "address"]]
    name: str

    cache_policy = CachePolicy(is_stored=True)
    rest_factor = 20
    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, bool]:
        if self.kind == "node":
            found = any(may_read_node_name(permissions, it) for it in self._nodes(reader))
        else:
            nodes, services = (owners_below(reader, it, self.name) for it in (NODES, SERVICES))
            found = any(may_read_node(permissions, each) for each in nodes) or any(
                may_read_service(permissions, each) and may_read_node(permissions, each)
                for each in services
            )
        return max_index(reader, "nodes", "services"), found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (dotted_nodes_topic(self.name) if self.kind == "node" else ADDRESSES_TOPIC,)

    def _nodes(self, reader: Reader) -> Iterator[str]:
        """Yield the names of the nodes below `name`. Most pages are ruled out by their bytes."""
        ending = f".{fold(self.name)}\n"
        source = Converted.of(NODES, tuple[str, str], _dotted_names)
        for piece in pieces_of(reader, source):
            if ending.encode("utf-8", "replace") in piece:
                yield from (name for text, name in source.decode(piece) if text.endswith(ending))


def _dotted_names(reader: Reader, nodes: Iterator[Node]) -> Iterator[tuple[str, str]]:
    return ((f"{fold(each.node)}\n", each.node) for each in nodes if "." in each.node)


class DottedServices(Query[list[str]], tag="dotted-services", frozen=True, kw_only=True):
    """Returns the service names that contain dots, reversed (`a.b` becomes `b.a`) and sorted.

    The query has no arguments, so an agent can answer all DNS names from one cached result.
    """

    cache_policy = CachePolicy(is_stored=True)
    waits_for = (DOTTED_SERVICES_TOPIC,)
    rest_factor = 20
    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[str]]:
        dotted = (each for each in _first_instances(reader) if "." in each.name)
        names = (_reversed(each.name) for each in dotted if may_read_service(permissions, each))
        # Return no index, so that agents get an update only when the list of names changes.
        return 0, sorted(names)


def is_listed(dotted: list[str], name: str) -> bool:
    """Whether a result of `DottedServices` has this service."""
    return _first_from(dotted, _reversed(name)) == _reversed(name)


def has_services_below(dotted: list[str], name: str) -> bool:
    start = f"{_reversed(name)}."
    return _first_from(dotted, start).startswith(start)


def _first_from(names: list[str], start: str) -> str:
    at = bisect_left(names, start)
    return names[at] if at < len(names) else ""


def _reversed(name: str) -> str:
    return ".".join(reversed(fold(name).split(".")))


def _first_instances(reader: Reader) -> Iterator[Service]:
    start = INSTANCES.prefix
    while rows := list(reader.scan(start, prefix_stop(INSTANCES.prefix), limit=1)):
        yield (first := INSTANCES.decode(rows[0][1]))
        start = max(prefix_stop(INSTANCES.key(fold(first.name))) or b"", rows[0][0] + b"\0")
