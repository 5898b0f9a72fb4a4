"""Health queries: checks, and service instances with their checks."""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import lru_cache
from itertools import chain, count, groupby
from operator import itemgetter
from typing import Any, Self, override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, READ_ALL, Permissions
from registry.state.acl.declarations import (
    any_token,
    hides_name,
    rows_where,
)
from registry.state.base import CachePolicy, DiscoveryQuery, Listing, max_index
from registry.state.catalog import coordinates
from registry.state.catalog.credentials import as_esm_reads, may_be_esm
from registry.state.catalog.fail_open import mark_failing_open
from registry.state.catalog.lookup import (
    CACHED_BY_NODE,
    CACHED_INSTANCES,
    CATALOG_TABLES,
    find_instances,
    has_meta,
    has_tags,
    instance_topics,
    instances_index,
    instances_with_nodes,
    may_read_name,
    rows_by_node,
    rows_on_nodes,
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
    instances_of,
    node_checks_topic,
    node_level_checks,
    node_services_topic,
    node_topic,
    service_checks_topic,
    service_topic,
    services_of_node,
    state_checks_topic,
)
from registry.state.subjects import topic_index
from registry.state.topics import Topic, table_topic
from registry.storage.store import Reader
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


class NodeChecks(DiscoveryQuery[list[Check]], tag="health-node", frozen=True, kw_only=True):
    """All checks on a node: `list[Check]`, in the order of their ids."""

    node: str

    rpc_name = "Health.NodeChecks"
    cache_policy = CachePolicy(is_stored=True)
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_check)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and self.node != "" and hides_name(permissions, "node", self.node)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Check]]:
        found = checks_of_node(reader, self.node)
        return max_index(reader, "checks"), self.visible(permissions, found)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (node_checks_topic(self.node),)


class ServiceChecks(DiscoveryQuery[list[Check]], tag="health-checks", frozen=True, kw_only=True):
    """The checks of a service's instances: `list[Check]`."""

    name: str
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Health.ServiceChecks"
    cache_policy = CACHED_BY_NODE
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_check)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and hides_name(permissions, "service", self.name)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Check]]:
        rows = _indexed_checks(reader, CHECKS_BY_SERVICE.key(fold(self.name)), None)
        found = (CHECKS.decode(raw) for _, raw in rows)
        return _checks_index(reader, self), _selected(permissions, reader, found, self)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        by_meta = (table_topic("nodes"),) if self.node_meta else ()
        return (service_checks_topic(self.name), *by_meta)


class ChecksInState(DiscoveryQuery[list[Check]], tag="health-state", frozen=True, kw_only=True):
    """The checks in a state, or all checks for the state "any": `list[Check]`."""

    state: str
    node_meta: dict[str, str] = msgspec.field(default_factory=dict)
    near: str = ""

    rpc_name = "Health.ChecksInState"
    cache_policy = CACHED_BY_NODE
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_check)

    @override
    def run(self, reader: Reader) -> tuple[int, list[Check]]:
        return self.index(reader), self._checks(ALL_PERMISSIONS, reader)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Check]]:
        checks = self._checks(permissions, reader)
        if self.is_for_esm(permissions, reader):
            checks = [as_esm_reads(permissions, reader, each) for each in checks]
        return self.index(reader), checks

    def _checks(self, permissions: Permissions, reader: Reader) -> list[Check]:
        found = (CHECKS.decode(raw) for _, raw in self.stored_rows(reader, None))
        return self.select(permissions, reader, found)

    def is_for_esm(self, permissions: Permissions, reader: Reader) -> bool:
        """Whether this may be consul-esm, which lists all checks to get their definitions."""
        return self.state == ANY_STATE and may_be_esm(permissions, reader)

    def index(self, reader: Reader) -> int:
        return _checks_index(reader, self)

    def stored_rows(self, reader: Reader, node: str | None) -> Iterator[tuple[str, bytes]]:
        """Yield (lower-case node name, encoded check) for one node, or for all if None."""
        if self.state == ANY_STATE:
            return ((name, raw) for name, _, raw in rows_by_node(reader, CHECKS.prefix, node))
        return _indexed_checks(reader, CHECKS_BY_STATE.key(self.state), node)

    def select(
        self, permissions: Permissions, reader: Reader, rows: Iterable[Check]
    ) -> list[Check]:
        """Filter the checks by `node_meta` and for a token, and sort them by `near`."""
        return _selected(permissions, reader, rows, self)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        any_state = self.state == ANY_STATE
        own = table_topic("checks") if any_state else state_checks_topic(self.state)
        return (own, *((table_topic("nodes"),) if self.node_meta else ()))


class ServiceHealth(
    DiscoveryQuery[list[InstanceHealth]], tag="health-service", frozen=True, kw_only=True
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
    uses_subject_index = True
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[InstanceHealth]]:
        tags = wanted_tags(self.tags)
        health = health_where(
            permissions,
            reader,
            self.name,
            lambda each: has_tags(each.tags, tags),
            connect=self.connect,
        )
        return self._answer(permissions, reader, health)

    def named_rows(
        self, reader: Reader, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, InstanceHealth]]:
        """Yield (lower-case node name, instance) for the nodes from `start` up to `stop`."""
        # Walk instances and checks side by side: a check's key starts with its instance's key.
        own = rows_on_nodes(reader, INSTANCE_CHECKS, self.name, start, stop)
        check = next(own, None)
        last = None
        for key, name, node, service in instances_with_nodes(reader, self.name, start, stop):
            if node is not last:
                last = node
                shared = node_level_checks(reader, node.node)
            checks = list(shared)
            while check and (owner := check[0][: len(key)]) <= key:
                if owner == key:
                    checks.append(INSTANCE_CHECKS.decode(check[1]))
                check = next(own, None)
            yield name, InstanceHealth(node, service, checks)

    def select(
        self, permissions: Permissions, reader: Reader, rows: Iterable[InstanceHealth]
    ) -> tuple[int, list[Any]]:
        """Filter and sort the rows from `named_rows`, and return `(index, instances)`.

        The result equals that of `run_as`, except that `connect` is ignored.
        """
        offered = count()  # counts the rows without keeping them
        readable = self.visible(permissions, map(itemgetter(0), zip(rows, offered, strict=False)))
        is_whole = next(offered) == len(readable)
        among = readable if is_whole else _each_health(reader, self.name, connect=False)
        marked = mark_failing_open(reader, readable, among)
        tags = wanted_tags(self.tags)
        tagged = [each for each in marked if has_tags(each.service.tags, tags)]
        return self._answer(permissions, reader, tagged)

    def _answer(
        self, permissions: Permissions, reader: Reader, rows: list[InstanceHealth]
    ) -> tuple[int, list[InstanceHealth]]:
        if self.node_meta:
            rows = [each for each in rows if has_meta(each.node.meta, self.node_meta)]
        if self.passing_only:
            rows = list(filter(is_passing, rows))
        coordinates.sort_by_distance(reader, self.near, rows, lambda each: each.node.node)
        index = instances_index(
            permissions, reader, self.name, rows, CATALOG_TABLES, connect=self.connect
        )
        return index, rows

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return instance_topics(reader, self.name, connect=self.connect)


class AllHealth(Listing[InstanceHealth], tag="health-all", frozen=True, kw_only=True):
    """Every instance of every service with its checks: `list[InstanceHealth]`, by service name.

    `names` limits the services. `tags` and `passing_only` work as in `ServiceHealth`.
    """

    names: tuple[str, ...] = ()
    tags: tuple[str, ...] | None = None
    passing_only: bool = False

    cache_policy = CachePolicy(is_stored=True)
    rest_factor = 20
    filtered_by = ("node", "service")
    authorize = any_token
    visible = rows_where(may_read_instance)

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[InstanceHealth, None, int]:
        """Yield the readable rows.

        If a requested service is hidden from the token, return the whole catalog's index, which
        does not reveal whether the service exists.
        """
        named = (instances_of(reader, name) for name in sorted(set(map(fold, self.names))))
        instances = chain.from_iterable(named) if self.names else INSTANCES.scan(reader)
        tags = wanted_tags(self.tags)
        for row in health_of(reader, instances, permissions):
            if has_tags(row.service.tags, tags) and (not self.passing_only or is_passing(row)):
                yield row
        shows_all = permissions.allows("service", "", READ_ALL) or all(
            may_read_name(permissions, reader, name) for name in self.names
        )
        return self.index(reader) if shows_all else max_index(reader, *CATALOG_TABLES)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.tags is not None and not self.names and self.may_hide(permissions)

    def index(self, reader: Reader) -> int:
        if not self.names:
            return max_index(reader, *CATALOG_TABLES)
        return max(topic_index(reader, topic) for topic in self.topics(reader))

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        named = dict.fromkeys(map(service_topic, self.names))
        return tuple(named or map(table_topic, CATALOG_TABLES))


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


class NodeOverview(msgspec.Struct, frozen=True, gc=False):
    """A node with its services and checks."""

    node: Node
    services: list[Service]
    checks: list[Check]


class NodeHealth(Listing[NodeOverview], tag="health-nodes", frozen=True, kw_only=True):
    """Nodes with their services and checks: `list[NodeOverview]`. All nodes if `node` is ""."""

    node: str = ""

    filtered_by = ("node", "service")
    uses_subject_index = True
    authorize = any_token

    @override
    def visible(self, permissions: Permissions, value: list[NodeOverview]) -> list[NodeOverview]:
        readable = (row for row in value if may_read_node(permissions, row.node))
        return [_overview(permissions, row.node, row.services, row.checks) for row in readable]

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and self.node != "" and hides_name(permissions, "node", self.node)

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[NodeOverview, None, int]:
        one = get_node(reader, self.node) if self.node else None
        nodes = NODES.scan(reader) if not self.node else iter([one] if one is not None else [])
        for node in nodes:
            if may_read_node(permissions, node):
                services = services_of_node(reader, node.node)
                yield _overview(permissions, node, services, checks_of_node(reader, node.node))
        return max_index(reader, *CATALOG_TABLES)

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


def _indexed_checks(reader: Reader, prefix: bytes, node: str | None) -> Iterator[tuple[str, bytes]]:
    for name, key, _ in rows_by_node(reader, prefix, node):
        # A restored state may have an index row without its check.
        if (stored := reader.get(CHECKS.prefix + key)) is not None:
            yield name, stored


def _checks_index(reader: Reader, query: ServiceChecks | ChecksInState) -> int:
    return max_index(reader, "checks", *(("nodes",) if query.node_meta else ()))


def _selected(
    permissions: Permissions,
    reader: Reader,
    found: Iterable[Check],
    query: ServiceChecks | ChecksInState,
) -> list[Check]:
    """The readable checks whose node has every pair of `node_meta`, sorted by `near`."""

    def fits(name: str) -> bool:
        node = get_node(reader, name)
        return node is not None and has_meta(node.meta, query.node_meta)

    if query.node_meta:
        node_fits = lru_cache(1)(fits)  # checks are in the order of their nodes
        found = (check for check in found if node_fits(check.node))
    checks: list[Check] = query.visible(permissions, found)
    coordinates.sort_by_distance(reader, query.near, checks, lambda check: check.node)
    return checks
