"""Queries for the health and history of services and nodes. See `registry.values.health.capacity`.

The answers depend on the time, so these queries do not block.
"""

from collections.abc import Hashable, Iterable, Iterator
from functools import lru_cache, partial
from itertools import groupby
from typing import Final, override

import msgspec
from msgspec.structs import astuple, replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.console.state.availability import availability
from registry.state.acl.declarations import any_token, rows_where, unfiltered
from registry.state.catalog.health import AllHealth, ServiceHealth, health_of
from registry.state.catalog.history import past_of
from registry.state.catalog.permissions import may_read_check, may_read_node
from registry.state.catalog.records import INSTANCES, NODE_CHECKS, NODES, fold, node_level_checks
from registry.state.lists.pages import Pages
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Converted, Pair, Source, end_of, first_of_groups
from registry.storage.keys import SEPARATOR
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import Check, InstanceHealth, Locality, Node
from registry.values.health import capacity
from registry.values.health.capacity import CheckState, InstanceState
from registry.values.health.failures import ExaminedService, Symptom, explaining_check
from registry.values.health.traffic import locality_of

#: Outputs are cut to this many characters. The pages of a service and a node show the full text.
OUTPUT_MAX: Final = 512

#: How long a kept state stays valid if its service or node does not change.
AGE_MAX_MS: Final = 60_000

#: The most nodes whose checks are cached during one read of all services.
_CACHED_NODES_MAX: Final = 10_000


class _Judged[Item](Source[Item], frozen=True):
    """States that also change with time alone, as when flapping ends. They last a minute."""

    now_ms: int

    @property
    @override
    def name(self) -> Hashable:
        return type(self)

    @override
    def replaces(self, other: Source[Item]) -> bool:
        return not isinstance(other, _Judged) or (
            self.now_ms // AGE_MAX_MS != other.now_ms // AGE_MAX_MS
        )


class _ServiceStates(_Judged[ExaminedService], frozen=True):
    item = ExaminedService
    rows_max = 16  # each row is a whole service

    @override
    def scan(self, reader: Reader, start: bytes, stop: bytes) -> Iterator[Pair]:
        cut = len(self.prefix)
        return first_of_groups(
            reader, start, stop, lambda key: key[: key.index(SEPARATOR, cut) + len(SEPARATOR)]
        )

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[ExaminedService]:
        stored = reader.scan(pairs[0][0], end_of(pairs[-1][0]))
        instances = health_of(reader, (INSTANCES.decode(raw) for _, raw in stored))
        return list(_service_states(ALL_PERMISSIONS, reader, self.now_ms, instances))


class _NodeStates(_Judged[CheckState], frozen=True):
    item = CheckState

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[CheckState]:
        of_nodes = (NODE_CHECKS.decode(raw).checks for _, raw in pairs)
        return list(_node_states(ALL_PERMISSIONS, reader, self.now_ms, of_nodes))


class ServiceStates(PagedList[ExaminedService], tag="service-states", frozen=True, kw_only=True):
    """Lists the health at `now_ms` of the service `name`, or of all services if `name` is ""."""

    now_ms: int
    name: str = ""

    filtered_by = ("node", "service")
    agents_keep_pages = True
    authorize = any_token
    visible = unfiltered

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return _hides_all_instances(permissions) or (bool(self.name) and self.may_hide(permissions))

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[ExaminedService] | list[ExaminedService]]:
        index = AllHealth().index(reader)
        instances: Iterable[InstanceHealth]
        if self.name:
            _, instances = ServiceHealth(name=self.name).run_as(permissions, reader)
        elif self.reads_all(permissions):
            source = _ServiceStates(INSTANCES.prefix, self.now_ms)
            return index, self.select(permissions, reader, source)
        else:
            found = () if _hides_all_instances(permissions) else INSTANCES.scan(reader)
            instances = health_of(reader, found, permissions)
        return index, list(_service_states(permissions, reader, self.now_ms, instances))


class NodeStates(PagedList[CheckState], tag="node-states", frozen=True, kw_only=True):
    """Returns the most relevant check of each node that is failing, flapping or recovered.

    `name` selects one node, and "" all nodes.
    """

    now_ms: int
    name: str = ""

    filtered_by = ("node", "service")
    agents_keep_pages = True
    authorize = any_token
    visible = unfiltered

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.name) and self.may_hide(permissions)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[CheckState] | list[CheckState]]:
        index = AllHealth().index(reader)
        if not self.name and self.reads_all(permissions):
            source = _NodeStates(NODE_CHECKS.prefix, self.now_ms)
            return index, self.select(permissions, reader, source)
        of_all = (each.checks for each in NODE_CHECKS.scan(reader))
        of_nodes = [node_level_checks(reader, self.name)] if self.name else of_all
        return index, list(_node_states(permissions, reader, self.now_ms, of_nodes))


def _service_states(
    permissions: Permissions, reader: Reader, now_ms: int, instances: Iterable[InstanceHealth]
) -> Iterator[ExaminedService]:
    judge = partial(_judged, permissions, reader, now_ms)

    @lru_cache(_CACHED_NODES_MAX)
    def of_node(name: str) -> list[CheckState]:
        return judge(node_level_checks(reader, name))

    def state(found: InstanceHealth) -> InstanceState:
        service = found.service
        node = found.node.node
        checks = of_node(node) + judge(each for each in found.checks if each.service_id)
        return capacity.instance_state(service.name, service.id, node, "", checks)

    # Availability is computed over all nodes, so only a token that sees them all gets it.
    sees_all_nodes = permissions.allows_all("node", "read")
    for name, group in groupby(instances, key=lambda each: fold(each.service.name)):
        share = availability(reader, name, now_ms) if sees_all_nodes else None
        yield _examined([(each, state(each)) for each in through(reader, group)], share)


def _node_states(
    permissions: Permissions, reader: Reader, now_ms: int, of_nodes: Iterable[tuple[Check, ...]]
) -> Iterator[CheckState]:
    for checks in of_nodes:
        states = capacity.deciding_first(_judged(permissions, reader, now_ms, checks))
        if states and (states[0].is_notable or states[0].recovered):
            yield states[0]


class NodeZone(msgspec.Struct, frozen=True, array_like=True):
    node: str
    locality: Locality


class NodeZones(PagedList[NodeZone], tag="node-zones", frozen=True, kw_only=True):
    """Lists the region and zone of each node."""

    filtered_by = ("node", "service")
    authorize = any_token
    visible = rows_where(may_read_node)

    @override
    def source(self) -> Source[NodeZone]:
        return Converted.of(NODES, NodeZone, _zones)

    @override
    def index(self, reader: Reader) -> int:
        return AllHealth().index(reader)


def _zones(reader: Reader, nodes: Iterator[Node]) -> Iterator[NodeZone]:
    return (NodeZone(each.node, locality_of(each)) for each in nodes)


def _examined(
    instances: list[tuple[InstanceHealth, InstanceState]], share: float | None
) -> ExaminedService:
    states = [state for _, state in instances]
    service = capacity.service_state(states, share)
    is_unchecked = all(check.is_of_node for state in states for check in state.checks)
    if is_unchecked and service.cause is None:
        # Only its nodes make this service pass. The UI shows that nothing checks the service.
        service = replace(service, cause=next((it.checks[0] for it in states if it.checks), None))
    examined = ExaminedService(*astuple(service))
    for state in states if service.is_failing else ():
        if check := explaining_check(state, service):
            examined.symptoms.append(Symptom(check, state.id))
    return examined


def _hides_all_instances(permissions: Permissions) -> bool:
    return permissions.hides_all("service") or permissions.hides_all("node")


def _judged(
    permissions: Permissions, reader: Reader, now_ms: int, checks: Iterable[Check]
) -> list[CheckState]:
    readable = (each for each in checks if may_read_check(permissions, each))
    states = (capacity.check_state(each, past_of(reader, each, now_ms)) for each in readable)
    return [replace(each, output=each.output[:OUTPUT_MAX]) for each in states]
