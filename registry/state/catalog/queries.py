"""Queries of the catalog that list, count and find nodes and services.

`near` sorts the result by the estimated round-trip time from that node; "" keeps the order by name.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache, partial
from itertools import batched, chain, groupby
from operator import itemgetter
from typing import Any, override

import msgspec
from msgspec import Raw

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.acl.declarations import (
    any_token,
    hides_name,
    rows_where,
    unfiltered,
)
from registry.state.base import CachePolicy, DiscoveryQuery, Query, max_index
from registry.state.catalog import coordinates
from registry.state.catalog.lookup import (
    CACHED_BY_NODE,
    CACHED_INSTANCES,
    find_instances,
    has_meta,
    has_tags,
    instance_topics,
    instances_index,
    instances_with_nodes,
    rows_by_node,
    wanted_tags,
)
from registry.state.catalog.permissions import (
    may_read_check,
    may_read_instance,
    may_read_node,
    may_read_service,
    readable_instances,
)
from registry.state.catalog.records import (
    INSTANCES,
    NODE_IDS,
    NODES,
    SERVICES,
    address_topic,
    fold,
    get_check,
    get_node,
    get_service,
    instances_topic,
    node_ids_topic,
    node_services_topic,
    node_topic,
    services_of_node,
)
from registry.state.tables import Table, rows_under
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Node, Service, ip_of

#: The servers' own service. It does not count as billable.
_OWN_SERVICE = "consul"

#: Matches text that could be the start of a node id.
_ID_PREFIX = re.compile(r"[0-9a-f-]{2,}")

_TOPICS = (table_topic("services"), table_topic("nodes"))

_encode = msgspec.msgpack.Encoder().encode


class ServiceInstance(msgspec.Struct, frozen=True, gc=False):
    """A service instance and the node on which it runs."""

    node: Node
    service: Service


class NodeServicesResult(msgspec.Struct, frozen=True):
    """A node and its services, in the order of their ids."""

    node: Node
    services: list[Service]


class ListNodes(DiscoveryQuery[list[Node]], tag="catalog-nodes", frozen=True, kw_only=True):
    """The nodes that have every key/value pair of `node_meta`: `list[Node]`."""

    rpc_name = "Catalog.ListNodes"
    cache_policy = CACHED_BY_NODE
    waits_for = (table_topic("nodes"),)

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    authorize = any_token
    visible = rows_where(may_read_node)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Node]]:
        return self.index(reader), self.select(permissions, reader, NODES.scan(reader))

    def index(self, reader: Reader) -> int:
        return max_index(reader, "nodes")

    def stored_rows(self, reader: Reader, node: str | None) -> Iterator[tuple[str, bytes]]:
        """Yield (lower-case name, encoded node) for one node, or for all if None."""
        return ((name, raw) for name, _, raw in rows_by_node(reader, NODES.prefix, node))

    def select(self, permissions: Permissions, reader: Reader, rows: Iterable[Node]) -> list[Node]:
        """Filter the nodes by `node_meta` and for a token, and sort them by `near`."""
        fitting = (node for node in rows if has_meta(node.meta, self.node_meta))
        nodes: list[Node] = self.visible(permissions, fitting)
        coordinates.sort_by_distance(reader, self.near, nodes, lambda node: node.node)
        return nodes


class Tagged(msgspec.Struct, frozen=True, gc=False):
    """The fields of a `Service` that `ListServices` needs. Decoding skips the others."""

    name: str = ""
    tags: tuple[str, ...] | None = None


_decode_tagged = msgspec.msgpack.Decoder(Tagged).decode


def tagged_instances(reader: Reader, name: str | None = None) -> Iterator[Tagged]:
    """Yield the name and tags of the instances of the service `name`, without most repetitions.

    Without `name`, it covers all services, in the order of their lower-case names.
    """
    start = INSTANCES.prefix if name is None else INSTANCES.key(fold(name))
    rows = map(_decode_tagged, map(itemgetter(1), reader.scan(start, prefix_stop(start))))
    return chain.from_iterable(map(dict.fromkeys, batched(rows, 256, strict=False)))


def merged_tags(services: Iterable[Service | Tagged]) -> dict[str, list[str]]:
    """The names of the services with the tags of their instances, both sorted."""
    tags: dict[str, set[str]] = {}
    for service in services:
        tags.setdefault(service.name, set()).update(service.tags or ())
    return {name: sorted(tags[name]) for name in sorted(tags)}


class ListServices(
    DiscoveryQuery[dict[str, list[str]]], tag="catalog-services", frozen=True, kw_only=True
):
    """The service names with the tags of their instances: `dict[str, list[str]]`, sorted."""

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)

    rpc_name = "Catalog.ListServices"
    cache_policy = CachePolicy(is_stored=True)
    uses_subject_index = True
    authorize = any_token

    @override
    def visible(
        self, permissions: Permissions, value: dict[str, list[str]]
    ) -> dict[str, list[str]]:
        return {
            name: tags
            for name, tags in value.items()
            if permissions.allows("service", name, "read")
        }

    @override
    def may_hide(self, permissions: Permissions) -> bool:
        return (
            super().may_hide(permissions) if self.node_meta else permissions.hides_some("service")
        )

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, dict[str, list[str]]]:
        found = self._services(permissions, reader)
        readable = (each for each in found if permissions.allows("service", each.name, "read"))
        return self.index(reader), merged_tags(readable)

    def index(self, reader: Reader) -> int:
        return max_index(reader, "services", *(("nodes",) if self.node_meta else ()))

    def _services(self, permissions: Permissions, reader: Reader) -> Iterable[Service | Tagged]:
        if not self.node_meta:
            return tagged_instances(reader)
        # Skip nodes that the token may not read: a match would reveal their metadata.
        found = _instances_on_nodes(reader, self.node_meta)
        return (each.service for each in found if may_read_node(permissions, each.node))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (table_topic("services"), *((table_topic("nodes"),) if self.node_meta else ()))


class ServiceNodes(
    DiscoveryQuery[list[ServiceInstance]], tag="catalog-service", frozen=True, kw_only=True
):
    """The instances of a service: `list[ServiceInstance]`.

    With `tags`, only instances that have all these tags; None does not filter. `connect` returns
    the mesh proxies for the service instead.

    A changed check does not wake readers of this query, because the result does not show checks.
    """

    name: str
    tags: tuple[str, ...] | None = None
    connect: bool = False
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Catalog.ServiceNodes"
    cache_policy = CACHED_INSTANCES
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[ServiceInstance]]:
        node_of = lru_cache(1)(partial(get_node, reader))  # instances are in the order of nodes
        rows = (
            ServiceInstance(node, service)
            for service in find_instances(reader, self.name, connect=self.connect)
            if (node := node_of(service.node))  # a restored state may lack an instance's node
        )
        return self.select(permissions, reader, rows)

    def named_rows(
        self, reader: Reader, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, ServiceInstance]]:
        """Yield (lower-case node name, instance) for the nodes from `start` up to `stop`."""
        for _, name, node, service in instances_with_nodes(reader, self.name, start, stop):
            yield name, ServiceInstance(node, service)

    def select(
        self, permissions: Permissions, reader: Reader, rows: Iterable[ServiceInstance]
    ) -> tuple[int, list[Any]]:
        """Filter and sort the service's instances, and return `(index, instances)`."""
        tags = wanted_tags(self.tags)
        fitting = (
            each
            for each in rows
            if has_tags(each.service.tags, tags) and has_meta(each.node.meta, self.node_meta)
        )
        found = self.visible(permissions, fitting)
        coordinates.sort_by_distance(reader, self.near, found, lambda each: each.service.node)
        return instances_index(permissions, reader, self.name, found, connect=self.connect), found

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return instance_topics(reader, self.name, instances_topic, connect=self.connect)


class NodeServices(
    DiscoveryQuery[NodeServicesResult | None], tag="catalog-node", frozen=True, kw_only=True
):
    """A node and its services: `NodeServicesResult | None`.

    `node` is a name, or the start of an id that only one node has.
    """

    node: str

    rpc_name = "Catalog.NodeServices"
    cache_policy = CachePolicy(is_stored=True)
    uses_subject_index = True
    authorize = any_token

    @override
    def visible(
        self, permissions: Permissions, value: NodeServicesResult
    ) -> NodeServicesResult | None:
        return _readable_part(permissions, value.node, value.services)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        if is_empty and _ID_PREFIX.fullmatch(fold(self.node)) and permissions.hides_some("node"):
            return True  # the text may be the id of a hidden node
        return is_empty and self.node != "" and hides_name(permissions, "node", self.node)

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, NodeServicesResult | None]:
        index = max_index(reader, "nodes", "services")
        node = find_node(reader, self.node)
        if node is None:
            return index, None
        return index, _readable_part(permissions, node, services_of_node(reader, node.node))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        node = find_node(reader, self.node)
        found = () if node is None else (node_topic(node.node), node_services_topic(node.node))
        if node is not None and fold(node.node) == fold(self.node):
            return found
        # Nothing has this exact name yet. The result changes if a node takes the name, or gets an
        # id that starts with it.
        by_id = (node_ids_topic(self.node),) if _ID_PREFIX.fullmatch(fold(self.node)) else ()
        return (node_topic(self.node), *by_id, *found)


def _readable_part(
    permissions: Permissions, node: Node, services: Iterable[Service]
) -> NodeServicesResult | None:
    if not may_read_node(permissions, node):
        return None
    return NodeServicesResult(node, [it for it in services if may_read_service(permissions, it)])


def find_node(reader: Reader, name_or_id: str) -> Node | None:
    """The node with this name, or the only node whose id starts with this text.

    An id prefix needs at least two digits. Consul ignores an odd last character, and so answers
    for a missing node `db1` with any node whose id starts with `db`. Here all characters count.
    """
    node = get_node(reader, name_or_id)
    prefix = fold(name_or_id)
    if node is not None or not _ID_PREFIX.fullmatch(prefix):
        return node
    start = NODE_IDS.prefix + prefix.encode()
    found = [NODE_IDS.decode(raw) for _, raw in reader.scan(start, start + b"\xff", limit=2)]
    return get_node(reader, found[0].node) if len(found) == 1 else None


class ListInstances(
    DiscoveryQuery[list[ServiceInstance]], tag="catalog-instances", frozen=True, kw_only=True
):
    """The instances on all nodes that have every key/value pair of `node_meta`:
    `list[ServiceInstance]`."""

    waits_for = _TOPICS

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)

    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[ServiceInstance]]:
        found = self.visible(permissions, _instances_on_nodes(reader, self.node_meta))
        return self.index(reader), found

    def index(self, reader: Reader) -> int:
        return max_index(reader, "services", "nodes")

    def stored_rows(self, reader: Reader, node: str | None) -> Iterator[tuple[str, bytes]]:
        """Yield (lower-case node name, encoded instance) for one node, or for all if None."""
        for name, rows in groupby(rows_by_node(reader, SERVICES.prefix, node), itemgetter(0)):
            if (stored := reader.get(NODES.key(name))) is not None:
                for _, _, raw in rows:
                    yield name, _encode({"node": Raw(stored), "service": Raw(raw)})


def _instances_on_nodes(reader: Reader, node_meta: dict[str, str]) -> Iterable[ServiceInstance]:
    for node in NODES.scan(reader):
        if has_meta(node.meta, node_meta):
            for service in services_of_node(reader, node.node):
                yield ServiceInstance(node, service)


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """Numbers of nodes, service names and service instances.

    `by_kind` counts the instances of mesh proxies and gateways by kind, `native` the instances that
    support the mesh protocol without a proxy. `billable` are the ordinary instances (no proxy, no
    gateway) except the servers' own.
    """

    nodes: int
    services: int
    instances: int
    native: int
    billable: int
    by_kind: dict[str, int]


def is_billable(service: Service) -> bool:
    return not service.kind and service.name != _OWN_SERVICE


class CountUsage(Query[Usage], tag="catalog-usage", frozen=True, kw_only=True):
    """The numbers of nodes, services and instances: `Usage`.

    With `is_whole`, it needs `operator:read` and also counts what the token may not read.
    """

    waits_for = _TOPICS

    is_whole: bool = False

    filtered_by = ("node", "service")
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.is_whole:
            permissions.validate("operator", "", "read")

    @override
    def may_hide(self, permissions: Permissions) -> bool:
        return not self.is_whole and super().may_hide(permissions)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Usage]:
        permissions = ALL_PERMISSIONS if self.is_whole else permissions
        names = set()
        kinds: Counter[str] = Counter()
        native = billable = 0
        for service in readable_instances(permissions, reader, INSTANCES.scan(reader)):
            names.add(service.name)
            kinds[service.kind] += 1
            native += bool(service.connect and service.connect.get("Native"))
            billable += is_billable(service)
        usage = Usage(
            nodes=sum(may_read_node(permissions, node) for node in NODES.scan(reader)),
            services=len(names),
            instances=kinds.total(),
            native=native,
            billable=billable,
            by_kind={kind: count for kind, count in kinds.items() if kind},
        )
        return max_index(reader, "services", "nodes"), usage


class AddressOwners(msgspec.Struct, frozen=True):
    """The names of the nodes and of the services that are registered with one IP address."""

    nodes: list[str]
    services: list[str]

    def __bool__(self) -> bool:
        return bool(self.nodes or self.services)


class _Addressed(msgspec.Struct, frozen=True, gc=False):
    address: str = ""


_decode_addressed = msgspec.msgpack.Decoder(_Addressed).decode


class FindAddress(Query[AddressOwners], tag="address-owners", frozen=True, kw_only=True):
    """Find the nodes and services that have an IP address. Returns `AddressOwners`, in node order.

    Any spelling of the address matches. The query scans the tables: an index of addresses would
    slow down every registration, and agents cache the results.
    """

    address: str

    cache_policy = CachePolicy(is_stored=True)
    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, AddressOwners]:
        nodes = self._owners(reader, NODES)
        services = readable_instances(permissions, reader, self._owners(reader, SERVICES))
        return max_index(reader, "nodes", "services"), AddressOwners(
            [node.node for node in nodes if may_read_node(permissions, node)],
            [service.name for service in services],
        )

    def _owners[T: (Node, Service)](self, reader: Reader, table: Table[T]) -> Iterator[T]:
        wanted = ip_of(self.address) or self.address
        text = b"" if ":" in self.address else self.address.encode("utf-8", "replace")
        for _, raw in rows_under(reader, table.prefix):
            if text not in raw and b"ffff:" not in raw.lower():
                continue  # cannot match: the row has neither the IPv4 text nor an IPv6-mapped form
            address = _decode_addressed(raw).address
            if address and (ip_of(address) or address) == wanted:
                yield table.decode(raw)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (address_topic(self.address),)


class FindHolder(Query[str], tag="holder", frozen=True, kw_only=True):
    """Find another node that has a service or check with this id. Returns its name, or "".

    If the node `asked_at` has the id itself, the result is "". The query scans all nodes: it is
    only used to explain a failed request, and an index of ids would slow down every registration.
    """

    asked_at: str
    id: str
    is_check: bool = False

    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, str]:
        index = max_index(reader, "services", "checks")
        if self._is_on(self.asked_at, permissions, reader):
            return index, ""
        holders = (it for it in NODES.scan(reader) if self._is_on(it.node, permissions, reader))
        return index, next((it.node for it in holders if may_read_node(permissions, it)), "")

    def _is_on(self, node: str, permissions: Permissions, reader: Reader) -> bool:
        if self.is_check:
            check = get_check(reader, node, self.id)
            return check is not None and may_read_check(permissions, check)
        service = get_service(reader, node, self.id)
        return service is not None and may_read_service(permissions, service)
