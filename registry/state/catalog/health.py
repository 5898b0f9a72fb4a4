"""Health queries: checks, and service instances with their checks."""

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from itertools import chain, groupby
from typing import Self, override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, READ_ALL, Permissions
from registry.state.acl.declarations import (
    any_token,
    hides_name,
    rows_where,
)
from registry.state.base import CachePolicy, DiscoveryQuery, max_index
from registry.state.catalog.coordinates import NODE_NAME, NODE_OF_INSTANCE, nearest_first
from registry.state.catalog.credentials import as_esm_reads, may_be_esm
from registry.state.catalog.fail_open import (
    asks_to_stay,
    last_good,
    mark_failing_open,
    marked,
    tally,
)
from registry.state.catalog.lookup import (
    CACHED_BY_NODE,
    CACHED_INSTANCES,
    CATALOG_TABLES,
    find_instances,
    has_meta,
    has_tags,
    instance_topics,
    instances_index,
    may_read_name,
    wanted_tags,
)
from registry.state.catalog.permissions import (
    may_read_check,
    may_read_instance,
    may_read_node,
    may_read_service,
    readable_instances,
    reads_whole_catalog,
)
from registry.state.catalog.records import (
    CHECKS,
    CHECKS_BY_SERVICE,
    CHECKS_BY_STATE,
    INSTANCE_CHECKS,
    INSTANCES,
    NODES,
    checks_of_instance,
    checks_of_node,
    fold,
    get_node,
    node_checks_topic,
    node_level_checks,
    node_services_topic,
    node_topic,
    service_checks_topic,
    service_topic,
    services_of_node,
    state_checks_topic,
)
from registry.state.catalog.sources import Checks, Health, NodeOverview, Overviews, instances_prefix
from registry.state.lists.kept import pages_of, pieces_of
from registry.state.lists.pages import Pages, encode, encode_pages, page_decoder, size_of_objects
from registry.state.lists.query import PagedList, shared_pages
from registry.state.lists.sources import Source
from registry.state.subjects import topic_index
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import PASSING, Check, InstanceHealth, Node, Service

#: How many nodes a read of many services caches. Each takes a few kilobytes.
_CACHED_NODES_MAX = 10_000

#: Selects checks in all states.
ANY_STATE = "any"


def is_passing(instance: InstanceHealth) -> bool:
    """Whether `?passing` returns the instance."""
    for check in instance.checks:
        if check.status != PASSING:
            return instance.fails_open
    return True


class InstanceSelection(msgspec.Struct, frozen=True):
    """Base class for a feature's query result that contains service instances.

    Its methods let an agent store the result on disk.
    """

    def selected(self) -> list[InstanceHealth]:
        raise NotImplementedError

    def among(self, instances: list[InstanceHealth]) -> Self:
        """Return a copy of this result that contains `instances` instead, and no secrets."""
        raise NotImplementedError


class _CheckList(DiscoveryQuery[list[Check]], PagedList[Check], frozen=True, kw_only=True):
    uses_subject_index = True
    agents_keep_pages = True
    authorize = any_token
    visible = rows_where(may_read_check)


class NodeChecks(_CheckList, tag="health-node", frozen=True, kw_only=True):
    """All checks on a node, in the order of their ids."""

    node: str

    rpc_name = "Health.NodeChecks"
    cache_policy = CachePolicy(is_stored=True)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and self.node != "" and hides_name(permissions, "node", self.node)

    @override
    def source(self) -> Source[Check]:
        return Checks(CHECKS.key(fold(self.node)))

    @override
    def index(self, reader: Reader) -> int:
        return max_index(reader, "checks")

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (node_checks_topic(self.node),)


class ServiceChecks(_CheckList, tag="health-checks", frozen=True, kw_only=True):
    """The checks of a service's instances."""

    name: str
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Health.ServiceChecks"
    cache_policy = CACHED_BY_NODE

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and hides_name(permissions, "service", self.name)

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Check]]:
        return _checks_below(self, permissions, reader, CHECKS_BY_SERVICE.key(fold(self.name)))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        by_meta = (table_topic("nodes"),) if self.node_meta else ()
        return (service_checks_topic(self.name), *by_meta)


class ChecksInState(_CheckList, tag="health-state", frozen=True, kw_only=True):
    """The checks in a state, or all checks for the state "any"."""

    state: str
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Health.ChecksInState"
    cache_policy = CACHED_BY_NODE

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Check]]:
        """consul-esm lists all checks to get their definitions, so it also gets credentials."""
        index, checks = self._checks(permissions, reader)
        if self.state != ANY_STATE or not may_be_esm(permissions, reader):
            return index, checks
        rows = (as_esm_reads(permissions, reader, it) for it in through(reader, checks.rows()))
        return index, Pages(checks.decode, encode_pages(rows))  # not shared, so not cached

    @override
    def has_secrets(self, rows: list[Check]) -> bool:
        return any(row.shows_credentials for row in rows)

    @override
    def run(self, reader: Reader) -> tuple[int, list[Check]]:
        index, checks = self._checks(ALL_PERMISSIONS, reader)
        return index, list(through(reader, checks.rows()))

    def _checks(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Check]]:
        prefix = CHECKS.prefix if self.state == ANY_STATE else CHECKS_BY_STATE.key(self.state)
        return _checks_below(self, permissions, reader, prefix)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        any_state = self.state == ANY_STATE
        own = table_topic("checks") if any_state else state_checks_topic(self.state)
        return (own, *((table_topic("nodes"),) if self.node_meta else ()))


def _checks_below(
    query: ServiceChecks | ChecksInState, permissions: Permissions, reader: Reader, prefix: bytes
) -> tuple[int, Pages[Check]]:
    checks = query.select(permissions, reader, Checks(prefix, frozenset(query.node_meta.items())))
    index = max_index(reader, "checks", *(("nodes",) if query.node_meta else ()))
    return index, nearest_first(reader, query.near, checks, NODE_NAME)


class ServiceHealth(
    DiscoveryQuery[list[InstanceHealth]],
    PagedList[InstanceHealth],
    tag="health-service",
    frozen=True,
    kw_only=True,
):
    """The instances of a service with their checks: `list[InstanceHealth]`.

    `tags` selects the instances that have all these tags; None selects all. `passing_only` omits an
    instance if one of its own or its node's checks is not passing, unless the instance
    `fails_open`. `connect` returns the mesh proxies for the service instead.
    """

    name: str
    tags: tuple[str, ...] | None = None
    passing_only: bool = False
    connect: bool = False
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Health.ServiceNodes"
    cache_policy = CACHED_INSTANCES
    agents_keep_pages = True
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def fits(self) -> Callable[[InstanceHealth], bool] | None:
        return _instance_test(self.tags, self.node_meta, passing_only=self.passing_only)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[InstanceHealth]]:
        name, connect = self.name, self.connect
        prefix = instances_prefix(name, connect=connect)
        rows = self.select(permissions, reader, _health_pieces(reader, prefix))
        index = instances_index(
            permissions, reader, name, CATALOG_TABLES, has_rows=bool(rows), connect=connect
        )
        return index, nearest_first(reader, self.near, rows, NODE_OF_INSTANCE)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return instance_topics(reader, self.name, connect=self.connect)


class AllHealth(PagedList[InstanceHealth], tag="health-all", frozen=True, kw_only=True):
    """Every instance of every service with its checks: `list[InstanceHealth]`, by service name.

    `names` limits the services. `tags` and `passing_only` work as in `ServiceHealth`.
    """

    names: tuple[str, ...] = ()
    tags: tuple[str, ...] | None = None
    passing_only: bool = False

    cache_policy = CachePolicy(is_stored=True)
    rest_factor = 20
    agents_keep_pages = True
    filtered_by = ("node", "service")
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def fits(self) -> Callable[[InstanceHealth], bool] | None:
        return _instance_test(self.tags, {}, passing_only=self.passing_only)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[InstanceHealth]]:
        """If a requested service is hidden from the token, return the whole catalog's index, which
        does not reveal whether the service exists."""
        named = map(instances_prefix, sorted(set(map(fold, self.names))))
        of_each = (
            _health_pieces(reader, it) for it in (named if self.names else [INSTANCES.prefix])
        )
        rows = self.select(permissions, reader, chain.from_iterable(of_each))
        shows_all = permissions.allows("service", "", READ_ALL) or all(
            may_read_name(permissions, reader, name) for name in self.names
        )
        return self.index(reader) if shows_all else max_index(reader, *CATALOG_TABLES), rows

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.tags is not None and not self.names and self.may_hide(permissions)

    @override
    def index(self, reader: Reader) -> int:
        if not self.names:
            return max_index(reader, *CATALOG_TABLES)
        return max(topic_index(reader, topic) for topic in self.topics(reader))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        named = dict.fromkeys(map(service_topic, self.names))
        return tuple(named or map(table_topic, CATALOG_TABLES))


def _instance_test(
    tags: tuple[str, ...] | None, node_meta: dict[str, str], *, passing_only: bool
) -> Callable[[InstanceHealth], bool] | None:
    if not (tags or node_meta):
        return is_passing if passing_only else None
    wanted = wanted_tags(tags)
    return lambda row: (
        has_tags(row.service.tags, wanted)
        and has_meta(row.node.meta, node_meta)
        and (not passing_only or is_passing(row))
    )


def _health_pieces(reader: Reader, prefix: bytes) -> Iterator[bytes]:
    """Yield the pages of a `Health` source, with the instances marked that fail open."""
    source = Health(prefix)
    pages = shared_pages(reader, source.decode, ())
    tests: dict[bytes, Callable[[InstanceHealth], bool]] = {}

    def is_last_good(row: InstanceHealth) -> bool:
        among = instances_prefix(row.service.name) if prefix == INSTANCES.prefix else prefix
        if among not in tests:
            pieces = pieces_of(reader, Health(among))
            tallies = (pages.result(it, tally, tally, size_of_objects) for it in pieces)
            tests[among] = last_good(reader, tallies)
        return tests[among](row)

    for page in pages_of(reader, source):
        for piece in page.pieces:
            asks = page.note and pages.result(piece, _has_asking, _has_asking, lambda _: 0)
            yield encode(marked(pages.shared_rows(piece), is_last_good)) if asks else piece


def _has_asking(rows: list[InstanceHealth]) -> bool:
    return any(map(asks_to_stay, rows))


def health_of(
    reader: Reader, instances: Iterable[Service], permissions: Permissions = ALL_PERMISSIONS
) -> Iterator[InstanceHealth]:
    """Yield each instance that the token may read, with its node and checks.

    `instances` must have all instances of their services, sorted by service name.
    """
    of_node = _node_reader(reader)
    readable = readable_instances(permissions, reader, instances)
    is_whole = reads_whole_catalog(permissions)
    for name, group in groupby(readable, key=lambda each: fold(each.name)):
        rows = _with_checks(reader, name, list(group), of_node, together=True)
        among = rows if is_whole else _each_health(reader, name, connect=False)
        yield from mark_failing_open(reader, rows, among)


def health_where(
    permissions: Permissions,
    reader: Reader,
    name: str,
    fits: Callable[[Service], bool],
    *,
    connect: bool,
) -> list[InstanceHealth]:
    """Return the readable instances of a service that `fits` accepts, with nodes and checks."""
    found = filter(fits, find_instances(reader, name, connect=connect))
    readable = list(readable_instances(permissions, reader, found))
    rows = _with_checks(reader, name, readable, _node_reader(reader), together=not connect)
    return mark_failing_open(reader, rows, _each_health(reader, name, connect=connect))


def _each_health(reader: Reader, name: str, *, connect: bool) -> Iterator[InstanceHealth]:
    """Yield all instances of a service with their nodes and checks, and keep none of them."""
    of_node = _node_reader(reader, cached_max=1)
    for each in find_instances(reader, name, connect=connect):
        yield from _with_checks(reader, name, [each], of_node, together=False)


class NodeHealth(PagedList[NodeOverview], tag="health-nodes", frozen=True, kw_only=True):
    """Nodes with their services and checks: `list[NodeOverview]`. All nodes if `node` is ""."""

    node: str = ""

    filtered_by = ("node", "service")
    uses_subject_index = True
    agents_keep_pages = True
    authorize = any_token

    @override
    def visible(self, permissions: Permissions, value: list[NodeOverview]) -> list[NodeOverview]:
        readable = (row for row in value if may_read_node(permissions, row.node))
        return [_overview(permissions, row.node, row.services, row.checks) for row in readable]

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and self.node != "" and hides_name(permissions, "node", self.node)

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[NodeOverview]]:
        """One row may have any number of hidden services. They are dropped while they are read."""
        index = max_index(reader, *CATALOG_TABLES)
        parts = [fold(self.node)] if self.node else []
        if self.reads_all(permissions):
            return index, self.select(permissions, reader, Overviews(NODES.key(*parts)))
        rows = (
            _overview(
                permissions, it, services_of_node(reader, it.node), checks_of_node(reader, it.node)
            )
            for it in NODES.scan(reader, *parts)
            if may_read_node(permissions, it)
        )
        return index, Pages(page_decoder(NodeOverview), encode_pages(rows))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        if not self.node:
            return tuple(map(table_topic, CATALOG_TABLES))
        name = self.node
        return (node_topic(name), node_services_topic(name), node_checks_topic(name))


def _overview(
    permissions: Permissions, node: Node, services: Iterable[Service], checks: Iterable[Check]
) -> NodeOverview:
    return NodeOverview(
        node,
        [each for each in services if may_read_service(permissions, each)],
        [each for each in checks if may_read_check(permissions, each)],
    )


_NodeReader = Callable[[str], tuple[Node | None, tuple[Check, ...]]]


def _node_reader(reader: Reader, cached_max: int = _CACHED_NODES_MAX) -> _NodeReader:
    """A function that returns a node by name, and the checks of the node itself.

    It caches the last `cached_max` nodes, so that nodes with several services are read once.
    """

    @lru_cache(cached_max)
    def read(name: str) -> tuple[Node | None, tuple[Check, ...]]:
        return get_node(reader, name), node_level_checks(reader, name)

    return read


def _with_checks(
    reader: Reader,
    name: str,
    services: list[Service],
    of_node: _NodeReader,
    *,
    together: bool,
) -> list[InstanceHealth]:
    """The instances with their nodes and checks.

    Set `together` if all are instances of the service `name`. Their checks are then read as one
    range instead of one range per instance.
    """
    own = _checks_reader(reader, name, services, together)
    result: list[InstanceHealth] = []
    for service in services:
        node, shared = of_node(service.node)
        if node is not None:  # a restored state may have an instance without its node
            result.append(InstanceHealth(node, service, [*shared, *own(service)]))
    return result


def _checks_reader(
    reader: Reader, name: str, services: list[Service], together: bool
) -> Callable[[Service], Iterable[Check]]:
    if not together or len(services) < 2:
        return lambda service: checks_of_instance(reader, service)
    grouped: dict[tuple[str, str], list[Check]] = {
        (fold(each.node), fold(each.id)): [] for each in services
    }
    for check in INSTANCE_CHECKS.scan(reader, fold(name)):
        if (own := grouped.get((fold(check.node), fold(check.service_id)))) is not None:
            own.append(check)
    return lambda service: grouped[fold(service.node), fold(service.id)]
