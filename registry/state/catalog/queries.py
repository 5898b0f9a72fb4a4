"""Queries of the catalog that list, count and find nodes and services.

`near` sorts the result by the estimated round-trip time from that node; "" keeps the order by name.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.acl.declarations import (
    any_token,
    hides_name,
    rows_where,
    unfiltered,
)
from registry.state.base import CachePolicy, DiscoveryQuery, Query, max_index
from registry.state.catalog.coordinates import NODE_NAME, NODE_OF_INSTANCE, nearest_first
from registry.state.catalog.lookup import (
    CACHED_BY_NODE,
    CACHED_INSTANCES,
    has_meta,
    has_tags,
    instance_topics,
    instances_index,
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
from registry.state.catalog.sources import (
    Instances,
    ServiceInstance,
    ServiceTags,
    Tagged,
    instances_prefix,
)
from registry.state.lists.kept import pieces_of
from registry.state.lists.pages import Pages, page_decoder
from registry.state.lists.query import PagedList, paced, selection
from registry.state.lists.sources import Records, Source
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import Node, Service

#: The servers' own service. It does not count as billable.
_OWN_SERVICE = "consul"

#: Matches text that could be the start of a node id.
_ID_PREFIX = re.compile(r"[0-9a-f-]{2,}")

_TOPICS = (table_topic("services"), table_topic("nodes"))


class NodeServicesResult(msgspec.Struct, frozen=True):
    """A node and its services, in the order of their ids."""

    node: Node
    services: list[Service]


class ListNodes(
    DiscoveryQuery[list[Node]], PagedList[Node], tag="catalog-nodes", frozen=True, kw_only=True
):
    """The nodes that have every key/value pair of `node_meta`."""

    rpc_name = "Catalog.ListNodes"
    cache_policy = CACHED_BY_NODE
    waits_for = (table_topic("nodes"),)
    agents_keep_pages = True

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    authorize = any_token
    visible = rows_where(may_read_node)

    @override
    def fits(self) -> Callable[[Node], bool] | None:
        return (lambda node: has_meta(node.meta, self.node_meta)) if self.node_meta else None

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Node]]:
        nodes = self.select(permissions, reader, Records.of(NODES))
        return max_index(reader, "nodes"), nearest_first(reader, self.near, nodes, NODE_NAME)


def by_name(services: Iterable[Service | Tagged]) -> list[Tagged]:
    """Return each name of a service once, with the sorted tags of all its instances."""
    tags: dict[str, set[str]] = {}
    for service in services:
        tags.setdefault(service.name, set()).update(service.tags or ())
    return [Tagged(name, tuple(sorted(own))) for name, own in tags.items()]


def add_tags(tags: dict[str, list[str]], part: list[Tagged]) -> None:
    """Add a result of `by_name`. `sorted_tags` removes the duplicates."""
    for each in part:
        tags.setdefault(each.name, []).extend(each.tags or ())


def sorted_tags(tags: dict[str, list[str]]) -> Iterator[tuple[str, list[str]]]:
    """Yield the names in order, each with its distinct tags in order."""
    return ((name, sorted(set(tags[name]))) for name in sorted(tags))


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
        def readable(own: Permissions, services: Iterable[Service | Tagged]) -> list[Tagged]:
            return [it for it in by_name(services) if own.allows("service", it.name, "read")]

        def on_readable_nodes(own: Permissions, rows: list[ServiceInstance]) -> list[Tagged]:
            # Skip nodes that the token may not read: a match would reveal their metadata.
            return readable(own, (it.service for it in rows if may_read_node(own, it.node)))

        decode = page_decoder(Tagged)
        if self.node_meta:
            source = Instances(SERVICES.prefix, frozenset(self.node_meta.items()))
            pieces, decoders = pieces_of(reader, source), (source.decode, decode)
            pages = selection(self, permissions, reader, pieces, decoders, on_readable_nodes)
        else:
            pieces = pieces_of(reader, ServiceTags(INSTANCES.prefix))
            pages = selection(self, permissions, reader, pieces, (decode, decode), readable)
        tags: dict[str, list[str]] = {}
        for piece in paced(reader, pages.drain()):
            add_tags(tags, pages.shared_rows(piece))
        index = max_index(reader, "services", *(("nodes",) if self.node_meta else ()))
        return index, dict(through(reader, sorted_tags(tags)))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (table_topic("services"), *((table_topic("nodes"),) if self.node_meta else ()))


class ServiceNodes(
    DiscoveryQuery[list[ServiceInstance]],
    PagedList[ServiceInstance],
    tag="catalog-service",
    frozen=True,
    kw_only=True,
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
    agents_keep_pages = True
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def fits(self) -> Callable[[ServiceInstance], bool] | None:
        if not (self.tags or self.node_meta):
            return None
        tags, meta = wanted_tags(self.tags), self.node_meta
        return lambda row: has_tags(row.service.tags, tags) and has_meta(row.node.meta, meta)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[ServiceInstance]]:
        source = Instances(instances_prefix(self.name, connect=self.connect))
        rows = self.select(permissions, reader, source)
        index = instances_index(
            permissions, reader, self.name, has_rows=bool(rows), connect=self.connect
        )
        return index, nearest_first(reader, self.near, rows, NODE_OF_INSTANCE)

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
    DiscoveryQuery[list[ServiceInstance]],
    PagedList[ServiceInstance],
    tag="catalog-instances",
    frozen=True,
    kw_only=True,
):
    """The instances on all nodes that have every key/value pair of `node_meta`."""

    waits_for = _TOPICS
    agents_keep_pages = True

    node_meta: dict[str, str] = msgspec.field(default_factory=dict)

    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def source(self) -> Source[ServiceInstance]:
        return Instances(SERVICES.prefix, frozenset(self.node_meta.items()))

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, "services", "nodes")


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
