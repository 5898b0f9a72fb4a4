"""Corrects results by what an agent knows without a server: its own services and checks."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.agent.local.anti_entropy import (
    catalog_check,
    catalog_service,
    node_registration,
    plain_service,
)
from registry.agent.local.state import LocalState
from registry.state.base import Query
from registry.state.catalog.fail_open import is_counted
from registry.state.catalog.health import AllHealth, InstanceSelection, ServiceHealth, is_passing
from registry.state.catalog.lookup import has_meta, has_tags
from registry.state.catalog.permissions import may_read_instance
from registry.state.catalog.queries import (
    NodeServices,
    NodeServicesResult,
    ServiceInstance,
    ServiceNodes,
)
from registry.values.catalog import (
    CRITICAL,
    SERF_CHECK_ID,
    SERVERS_SERVICE_ID,
    Adjustment,
    Check,
    InstanceHealth,
    Node,
    fail_open_percent,
    fold,
)
from registry.values.steering import adjusted, adjustment_of, drain_check


def select(query: ServiceHealth | ServiceNodes, rows: Iterable[InstanceHealth]) -> list[Any]:
    """The result of a query for a service that has these instances. It ignores `near`."""
    fitting = [
        each
        for each in rows
        if has_tags(each.service.tags, query.tags) and has_meta(each.node.meta, query.node_meta)
    ]
    if isinstance(query, ServiceNodes):
        return [ServiceInstance(each.node, each.service) for each in fitting]
    return list(filter(is_passing, fitting)) if query.passing_only else fitting


class OwnNode:
    """The local state in the form of the catalog."""

    def __init__(self, local: LocalState, node_id: str) -> None:
        self.local, self._node_id = local, node_id
        self._name = fold(local.node_name)
        self._version = -1
        self._by_service: dict[str, list[InstanceHealth]] = {}

    def corrected(self, query: Query, value: Any, permissions: Permissions) -> Any:
        """`value` with the present rows of this node; the same object if it has them already.

        Only rows that `value` lacks need the `permissions`.
        """
        match query:
            case ServiceHealth(connect=False) | ServiceNodes(connect=False):
                own = self._instances().get(fold(query.name), [])
                return self._merged(value, select(query, self._updated(value, own, permissions)))
            case AllHealth():
                own = self._named(query.names) if query.names else self._all()
                own = self._updated(value, own, permissions)
                return self._merged(value, list(filter(query.fits, own)))
            case NodeServices() if fold(query.node) == self._name:
                return self._node_services(value, permissions)
        if isinstance(value, InstanceSelection):  # it may have been read with another token
            rows = self._without_new(value.selected())
            return value if rows is value.selected() else value.among(rows)
        return value

    def _without_new(self, rows: list[InstanceHealth]) -> list[InstanceHealth]:
        """Update or remove the rows of this node, but add none."""
        own = self._named(each.service.name for each in self._own_of(rows))
        return self._merged(rows, self._updated(rows, own, NO_PERMISSIONS))

    def _node_services(self, value: NodeServicesResult | None, permissions: Permissions) -> Any:
        if value is None and not permissions.allows("node", self.local.node_name, "read"):
            return None
        node, services = (value.node, value.services) if value else (self._node(), [])
        listed = [ServiceInstance(node, each) for each in services]
        rows = self._updated(listed, self._all(), permissions)
        services = [each.service for each in self._merged(listed, rows)]
        found = NodeServicesResult(node, sorted(services, key=lambda each: fold(each.id)))
        return value if found == value else found

    def _updated(
        self, rows: list[Any], own: list[InstanceHealth], permissions: Permissions
    ) -> list[InstanceHealth]:
        """Those of the `own` instances that a reader of `rows` may see."""
        listed = {(it.service.name, it.service.id): it for it in self._own_of(rows)} if own else {}
        updated, passing_percent = [], cache(partial(self._passing_percent, rows))
        for each in own:
            is_blocked = self.local.services[each.service.id].is_blocked
            if row := listed.get((each.service.name, each.service.id)):
                latest = replace(each, service=row.service) if is_blocked else each
                latest = _with_adjustment(latest, adjustment_of(row.service))
                updated.append(_continued(row, latest, passing_percent))
            elif not is_blocked and may_read_instance(permissions, each):
                updated.append(_with_adjustment(each, self.local.adjustments.get(each.service.id)))
        return updated

    def _passing_percent(self, rows: list[InstanceHealth], name: str) -> float:
        """The share of a service's known instances that pass."""
        known = [it for it in rows if fold(it.service.name) == name and not self._is_own(it)]
        by_id = self.local.adjustments
        known += [_with_adjustment(it, by_id.get(it.service.id)) for it in self._instances()[name]]
        known = list(filter(is_counted, known))
        passing = sum(is_passing(each) and not each.fails_open for each in known)
        return passing * 100 / max(1, len(known))

    def _merged(self, rows: list[Any], own: list[Any]) -> list[Any]:
        """`rows`, with `own` in place of those of this node. Others keep their order."""
        new, old = ({_key(each): each for each in it} for it in (own, self._own_of(rows)))
        if new == old:
            return rows
        kept = [new.pop(_key(it), None) if self._is_own(it) else it for it in rows]
        merged = [*new.values(), *filter(None, kept)]
        return sorted(merged, key=lambda each: fold(each.service.name)) if new else merged

    def _own_of(self, rows: list[Any]) -> list[Any]:
        return list(filter(self._is_own, rows))

    def _is_own(self, row: InstanceHealth | ServiceInstance) -> bool:
        return fold(row.node.node) == self._name and row.service.id != SERVERS_SERVICE_ID

    def _named(self, names: Iterable[str]) -> list[InstanceHealth]:
        folded = dict.fromkeys(map(fold, names))
        return [each for name in folded for each in self._instances().get(name, ())]

    def _all(self) -> list[InstanceHealth]:
        return [each for rows in self._instances().values() for each in rows]

    def _instances(self) -> dict[str, list[InstanceHealth]]:
        if self._version != self.local.version:
            self._version, self._by_service = self.local.version, {}
            node, shared = self._node(), self._checks("")
            for service_id, each in self.local.services.items():
                service = replace(catalog_service(each), node=node.node)
                row = InstanceHealth(node, service, shared + self._checks(service_id))
                self._by_service.setdefault(fold(service.name), []).append(row)
        return self._by_service

    def _checks(self, service_id: str) -> list[Check]:
        return [catalog_check(it, self.local.node_name) for it in self.local.checks_of(service_id)]

    def _node(self) -> Node:
        given = node_registration(self.local.config, self._node_id)
        return Node(
            node=given.node,
            id=given.id,
            address=given.address,
            datacenter=given.datacenter,
            tagged_addresses=given.tagged_addresses,
            meta=given.node_meta,
            locality=given.locality,
        )


def _key(row: InstanceHealth | ServiceInstance) -> str:
    return fold(row.service.id)


def _with_adjustment(own: InstanceHealth, by: Adjustment | None) -> InstanceHealth:
    if by is None:
        return own
    drain = drain_check(service := adjusted(own.service, by))
    return InstanceHealth(own.node, service, [*own.checks, drain] if drain else own.checks)


def _continued(
    listed: InstanceHealth | ServiceInstance,
    own: InstanceHealth,
    passing_percent: Callable[[str], float],
) -> InstanceHealth:
    """The present state of an instance, with those records of the catalog that are still true."""
    is_same = plain_service(listed.service) == plain_service(own.service)
    service = listed.service if is_same else own.service
    if isinstance(listed, ServiceInstance):
        return InstanceHealth(listed.node, service, own.checks)
    checks = [each for each in listed.checks if each.check_id == SERF_CHECK_ID] + own.checks
    if _statuses(checks) == _statuses(listed.checks):
        return replace(listed, service=service)
    row = InstanceHealth(listed.node, service, checks)
    if is_passing(row) or not is_counted(row):
        return row
    has_worked = CRITICAL not in _statuses(listed.checks).values()
    wanted = fail_open_percent(service.meta or {}) or 0
    are_too_few = wanted > 0 and passing_percent(fold(service.name)) < wanted
    return replace(row, fails_open=listed.fails_open or (has_worked and are_too_few))


def _statuses(checks: list[Check]) -> dict[str, str]:
    return {each.check_id: each.status for each in checks}
