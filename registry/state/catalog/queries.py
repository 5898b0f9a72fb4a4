"""Catalog listings of nodes and services.

`near` sorts the result by the estimated round-trip time from that node; "" keeps the order by name.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar

import msgspec

from registry.state.base import Query, max_index
from registry.state.catalog import coordinates
from registry.state.catalog.lookup import (
    find_instances,
    find_node,
    has_meta,
    has_tags,
    instance_topics,
    instances_index,
    node_topics,
)
from registry.state.catalog.records import INSTANCES, NODES, get_node, services_of_node
from registry.state.catalog.topics import instances_topic
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.values.catalog import Node, Service


class ServiceInstance(msgspec.Struct, frozen=True, gc=False):
    """A service instance and the node on which it runs."""

    node: Node
    service: Service


class NodeServicesResult(msgspec.Struct, frozen=True):
    """A node and its services, in the order of their ids."""

    node: Node
    services: list[Service]


class ListNodes(Query, tag="catalog-nodes", frozen=True, kw_only=True):
    """The nodes that have every key/value pair of `node_meta`: `list[Node]`."""

    tells_consistency: ClassVar[bool] = True

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    def run(self, reader: Reader) -> tuple[int, list[Node]]:
        nodes = [node for node in NODES.scan(reader) if has_meta(node.meta, self.node_meta)]
        coordinates.sort_by_distance(reader, self.near, nodes, lambda node: node.node)
        return max_index(reader, "nodes"), nodes

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (table_topic("nodes"),)


class ListServices(Query, tag="catalog-services", frozen=True, kw_only=True):
    """The service names with the tags of their instances: `dict[str, list[str]]`, sorted."""

    tells_consistency: ClassVar[bool] = True

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)

    def run(self, reader: Reader) -> tuple[int, dict[str, list[str]]]:
        index = max_index(reader, "services", *(("nodes",) if self.node_meta else ()))
        tags: dict[str, set[str]] = {}
        for service in self._services(reader):
            tags.setdefault(service.name, set()).update(service.tags or ())
        return index, {name: sorted(tags[name]) for name in sorted(tags)}

    def _services(self, reader: Reader) -> Iterable[Service]:
        if not self.node_meta:
            return INSTANCES.scan(reader)
        return (
            service
            for node in NODES.scan(reader)
            if has_meta(node.meta, self.node_meta)
            for service in services_of_node(reader, node.node)
        )

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (table_topic("services"), *((table_topic("nodes"),) if self.node_meta else ()))


class ServiceNodes(Query, tag="catalog-service", frozen=True, kw_only=True):
    """The instances of a service: `list[ServiceInstance]`.

    With `tags`, only instances that have all these tags; None does not filter. `connect` returns
    the mesh proxies for the service instead.

    A changed check raises the index of the service. It does not wake readers of this query, because
    the result does not show checks.
    """

    tells_consistency: ClassVar[bool] = True

    name: str
    tags: tuple[str, ...] | None = None
    connect: bool = False
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    def run(self, reader: Reader) -> tuple[int, list[ServiceInstance]]:
        found = find_instances(reader, self.name, connect=self.connect)
        index = instances_index(reader, found, connect=self.connect)
        nodes: dict[str, Node | None] = {}
        result: list[ServiceInstance] = []
        for service in found:
            if not has_tags(service.tags, self.tags):
                continue
            if service.node not in nodes:
                nodes[service.node] = get_node(reader, service.node)
            node = nodes[service.node]
            # A restored state may hold an instance without its node.
            if node is not None and has_meta(node.meta, self.node_meta):
                result.append(ServiceInstance(node, service))
        coordinates.sort_by_distance(reader, self.near, result, lambda each: each.service.node)
        return index, result

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return instance_topics(reader, self.name, instances_topic, connect=self.connect)


class NodeServices(Query, tag="catalog-node", frozen=True, kw_only=True):
    """A node and its services: `NodeServicesResult | None`.

    `node` is a name, or the start of an id that only one node has.
    """

    tells_consistency: ClassVar[bool] = True

    node: str

    def run(self, reader: Reader) -> tuple[int, NodeServicesResult | None]:
        index = max_index(reader, "nodes", "services")
        node = find_node(reader, self.node)
        if node is None:
            return index, None
        return index, NodeServicesResult(node, list(services_of_node(reader, node.node)))

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return node_topics(reader, self.node)
