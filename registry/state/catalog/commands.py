"""The writes of the catalog: its commands, and the functions that keep its tables consistent.

Agents synchronize with `Register` and `Deregister`, and external tools register services with them.
A transaction (`txn`) calls the functions for single records instead. Error texts are part of the
API.

The indexes (sent as `X-Consul-Index`):

    nodes, services, checks    any change of that table
    service.<name>             any change of the health of that service: an instance, its checks,
                               its node, the node's checks. Deleted with the last instance
    service_last_extinction    a service lost its last instance. Reads of an unknown service return
                               it; if it was never raised, the highest index of the tables

Most reads send a narrower index: the last change to their topics (`registry.state.subjects`).

Writing a record that is already there changes no index and touches no topic.

An *adjustment* is an operator's override of an instance, such as a drain. Only `adjust_service`
changes it, and it survives a new registration. Writing or removing a drain's check is ignored,
because Consul's agents try that in each full sync.
"""

from collections.abc import Iterable
from typing import Any, override

import msgspec

from registry.acl.permissions import Permissions
from registry.characters import as_text
from registry.errors import Rejected
from registry.state import sessions
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Refused, Transaction, max_index
from registry.state.catalog import coordinates
from registry.state.catalog.credentials import store_credentials
from registry.state.catalog.permissions import (
    validate_check_write,
    validate_node_write,
    validate_owner_write,
    validate_service_write,
)
from registry.state.catalog.records import (
    CHECKS,
    CHECKS_BY_SERVICE,
    CHECKS_BY_STATE,
    CONNECT,
    EXTINCTION_INDEX,
    FULL_DEFINITIONS,
    INSTANCE_CHECKS,
    INSTANCES,
    NODE_CHECKS,
    NODE_IDS,
    NODES,
    SERVICES,
    NodeChecksOf,
    NodeName,
    Pointer,
    adjusted_index,
    adjusted_topic,
    checks_of_instance,
    checks_of_node,
    connect_topic,
    defined_check_topic,
    fold,
    get_check,
    get_node,
    get_node_by_id,
    get_service,
    instances_topic,
    name_topics,
    node_checks_topic,
    node_ids_topic,
    node_level_checks,
    node_services_topic,
    node_topic,
    removal_topic,
    service_checks_topic,
    service_index,
    service_topic,
    services_of_node,
    state_checks_topic,
)
from registry.state.topics import table_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import (
    CRITICAL,
    NO_DEFINITION,
    SERF_CHECK_ID,
    SERVERS_SERVICE_ID,
    Adjustment,
    Check,
    CheckSpec,
    Locality,
    Node,
    Service,
    Weights,
    metadata_error,
    ports_error,
    shares_error,
    usual_port,
    weights_error,
)
from registry.values.proxy_rules import mesh_error
from registry.values.steering import (
    DRAIN_PREFIX,
    adjusted,
    adjustment_of,
    drain_check,
    is_drain_id,
)
from registry.values.text.uuids import strict_uuid_error


class Register(Command[bool], tag="catalog-register", frozen=True, kw_only=True):
    """Register a node, optionally with one service on it and with checks, all or nothing.

    Returns True or `Refused`. `skip_node_update` keeps an existing node unchanged.
    `keep_node_details` keeps its tagged addresses, metadata and locality, for callers without them.
    `checks` may omit the node name. The ids of services and checks default to their names.
    """

    node: str
    id: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    locality: Locality | None = None
    skip_node_update: bool = False
    keep_node_details: bool = False
    service: Service | None = None
    checks: tuple[Check, ...] = ()

    is_contested = True
    rpc_name = "Catalog.Register"
    timer = "catalog.register"

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if refused := node_refusal(self.node, self.id):  # as in Consul, validate before ACLs
            raise Rejected(refused.reason)
        if self._changed_node(reader) is not None:
            validate_node_write(permissions, reader, self.node, self.id)
        beside = []
        if self.service is not None:
            validate_service_write(permissions, reader, self.node, self.service)
            beside.append(fold(self.service.id or self.service.name))
        for check in self.checks:
            validate_check_write(permissions, reader, self.node, check, beside)

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        if refused := node_refusal(self.node, self.id):
            return refused
        if not self.address and not self.skip_node_update:
            return Refused("Must provide address if SkipNodeUpdate is not set")
        return self._apply_node(tx) or self._apply_service(tx) or self._apply_checks(tx) or True

    def _changed_node(self, reader: Reader) -> Node | None:
        """The node record to write, or None if the stored record needs no change."""
        existing = get_node(reader, self.node)
        if existing is not None and self.skip_node_update:
            return None
        tagged_addresses = self.tagged_addresses
        meta = self.node_meta
        locality = self.locality
        if existing is not None and self.keep_node_details:
            tagged_addresses = existing.tagged_addresses
            meta = existing.meta
            locality = existing.locality
        node = Node(
            node=self.node,
            id=self.id,
            address=self.address,
            datacenter=self.datacenter,
            tagged_addresses=tagged_addresses,
            meta=meta,
            locality=locality,
        )
        return None if _is_same(node, existing) else node

    def _apply_node(self, tx: Transaction) -> Refused | None:
        node = self._changed_node(tx)
        refused = None if node is None else set_node(tx, node)
        return refused and Refused(f"failed inserting node: {refused.reason}")

    def _apply_service(self, tx: Transaction) -> Refused | None:
        if self.service is None:
            return None
        service = prepare_service(self.service)
        if isinstance(service, Refused):
            return service
        refused = set_service(tx, msgspec.structs.replace(service, node=self.node), has_node=True)
        return refused and Refused(f"failed inserting service: {refused.reason}")

    def _apply_checks(self, tx: Transaction) -> Refused | None:
        for given in self.checks:
            check = msgspec.structs.replace(
                given,
                check_id=given.check_id or given.name,
                node=given.node or self.node,
                type=given.type or _check_type(given.definition),
            )
            if check.node != self.node:
                return Refused(f'check node "{check.node}" does not match node "{self.node}"')
            if (refused := set_check(tx, check, has_node=True)) is not None:
                return Refused(f'failed inserting check: {refused.reason} on node "{check.node}"')
        return None


class FailCheck(Command[None], tag="catalog-fail-check", frozen=True, kw_only=True):
    """Make a check critical, or add it as critical.

    Write permission on the node is enough, since it already allows removing the check's service. So
    an agent can report a failure with its own token. The checks of gossip, of drains and of the
    servers' own service are never changed.
    """

    node: str
    check: Check

    is_contested = True

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_node_write(permissions, reader, self.node)

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        sent = self.check
        known = get_check(tx, self.node, self.check.check_id)
        is_gossip = fold(sent.check_id) == fold(SERF_CHECK_ID)
        if is_gossip or fold(sent.service_id) == SERVERS_SERVICE_ID:
            return None
        if known is not None and (known.status == CRITICAL or known.service_id != sent.service_id):
            return None
        check = known or Check(
            check_id=sent.check_id,
            name=sent.name,
            node=self.node,
            notes=sent.notes,
            service_id=sent.service_id,
            type=sent.type,
        )
        return set_check(tx, msgspec.structs.replace(check, status=CRITICAL, output=sent.output))


class Deregister(Command[bool], tag="catalog-deregister", frozen=True, kw_only=True):
    """Remove the service `service_id` if set, else the check `check_id` if set, else the node.

    Returns True, also if the service, check or node does not exist.
    """

    node: str
    service_id: str = ""
    check_id: str = ""

    is_contested = True
    rpc_name = "Catalog.Deregister"
    timer = "catalog.deregister"
    has_size_limits = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Require write permission on the node, or on the service that is affected."""
        owner = ""
        if not permissions.enforced.would_allow("node", self.node, "write"):
            check = get_check(reader, self.node, self.check_id)
            owner = self.service_id or (check.service_id if check else "")
            is_unknown = (
                not get_service(reader, self.node, owner)
                if self.service_id
                else self.check_id and not check
            )
            if is_unknown and not permissions.allows("node", self.node, "write"):
                kind = "service" if self.service_id else "check"
                raise Rejected(f"Unknown {kind} '{self.service_id or self.check_id}'")
        validate_owner_write(permissions, reader, self.node, owner)

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        if not self.node:
            return Refused("Must provide node")
        if self.service_id:
            delete_service(tx, self.node, self.service_id)
        elif self.check_id:
            delete_check(tx, self.node, self.check_id)
        else:
            delete_node(tx, self.node)
        return True


class DeregisterMember(Deregister, tag="catalog-deregister-member", frozen=True, kw_only=True):
    """Remove a node that has left the gossip pool. Returns True.

    The node's sessions stay if they have a TTL and no checks. The node may only be paused or cut
    off, and the sessions' holders rely on the TTL.
    """

    authorize = servers_only
    is_contested = False
    timer = ""  # not timed: the metric covers only requests of clients

    @override
    def apply(self, tx: Transaction) -> bool | Refused:
        delete_node(tx, self.node, spares_ttl=True)
        return True


# Validation and defaults


MISSING_NODE = Refused("Missing node registration")
MISSING_SERVICE = Refused("Missing service registration")


def node_refusal(node: str, node_id: str) -> Refused | None:
    """Return a `Refused` if the node's name is empty or its id is not a UUID, else None."""
    if not node:
        return Refused("Must provide node")
    if node_id and (error := strict_uuid_error(node_id)):
        return Refused(f"Bad node ID: {error}")
    return None


def prepare_service(service: Service) -> Service | Refused:
    """The service with defaults filled in, or the reason why it cannot be registered."""
    kind = service.kind
    if kind and (errors := mesh_error(kind, service.port, service.proxy, service.connect)):
        return Refused(errors)
    if service.ports:
        if error := ports_error(service.ports, service.port):
            return Refused(error)
        service = msgspec.structs.replace(service, port=usual_port(service.ports, service.port))
    if service.name and not service.id:
        service = msgspec.structs.replace(service, id=service.name)
    if service.id and not service.name:
        return Refused("Must provide service name with ID")
    if service.address in ("0.0.0.0", "::", "[::]"):
        return Refused("Invalid service address")
    return service


def _check_type(spec: CheckSpec) -> str:
    """Infer a check's type, such as "http", from its definition. Return "" if none fits."""
    timed = spec.interval_ns > 0
    kinds = (
        ("grpc", bool(spec.grpc) and timed),
        ("http", bool(spec.http) and timed),
        ("ttl", spec.ttl_ns > 0),
        ("tcp", bool(spec.tcp) and timed),
        ("udp", bool(spec.udp) and timed),
        ("alias", bool(spec.alias_node or spec.alias_service)),
        ("docker", bool(spec.script_args and spec.docker_container_id) and timed),
        ("script", bool(spec.script_args)),
        ("h2ping", bool(spec.h2ping) and timed),
    )
    return next((kind for kind, fits in kinds if fits), "")


# Nodes


def set_node(tx: Transaction, node: Node) -> Refused | None:
    """Create or replace a node.

    A node with an id can change its name, unless its agent is alive. It keeps its CreateIndex, but
    services and checks that were registered under the old name are removed.
    """
    existing = get_node_by_id(tx, node.id) if node.id else None
    if node.id and (existing is None or existing.node != node.node):
        error = _name_conflict(tx, node, allow_without_id=existing is None)
        if error := error or _id_conflict(tx, node, existing):
            who = f'"{node.id}"' if existing is None else f'"{node.id}" ({node.address})'
            return Refused(f"Error while renaming Node ID: {who}: {error}")
        if existing is not None:
            delete_node(tx, existing.node, spares_ttl=True)
    existing = existing or get_node(tx, node.node)
    if not _is_same(node, existing):
        _store_node(tx, tx.with_indexes(node, existing))
    return None


def _name_conflict(tx: Transaction, node: Node, *, allow_without_id: bool) -> str:
    """The error text if a healthy node with another id has this name, or ""."""
    other = get_node(tx, node.node)
    if other is None or other.id == node.id or (not other.id and allow_without_id):
        return ""
    if not _has_live_agent(tx, other):
        return ""
    return (
        f"Node name {node.node} is reserved by node {other.id} with name {other.node} "
        f"({other.address})"
    )


def _id_conflict(tx: Transaction, node: Node, holder: Node | None) -> str:
    """The error text if a healthy node with another name has this id, or ""."""
    if holder is None or fold(holder.node) == fold(node.node) or not _has_live_agent(tx, holder):
        return ""
    is_server = get_service(tx, holder.node, SERVERS_SERVICE_ID) is not None
    files = "its data directory" if is_server else "the file node-id in its data directory"
    return (
        f"the id belongs to the live node {holder.node} ({holder.address}). If you have renamed "
        f"it, just wait. If {node.node} is a copy of it, stop the copy's agent and delete {files}"
    )


def _has_live_agent(tx: Transaction, node: Node) -> bool:
    """Whether the node is in the gossip pool, and has not failed there."""
    check = get_check(tx, node.node, SERF_CHECK_ID)
    return check is not None and check.status != CRITICAL


def _store_node(tx: Transaction, node: Node) -> None:
    previous = get_node(tx, node.node)
    if previous is not None and previous.id and fold(previous.id) != fold(node.id):
        NODE_IDS.delete(tx, fold(previous.id))
        tx.touch(node_ids_topic(previous.id))
    if node.id:
        if previous is None or previous.id != node.id:
            tx.touch(node_ids_topic(node.id))
        NODE_IDS.put(tx, NodeName(node.node), fold(node.id))
    NODES.put(tx, node, fold(node.node))
    tx.catalog_changes.append((previous, node))
    tx.touch(*name_topics(previous, node))
    tx.mark_changed("nodes", table_topic("nodes"), node_topic(node.node))
    for name in _service_names_on(tx, node.node):
        _mark_instances_changed(tx, name)


def delete_node(tx: Transaction, name: str, *, spares_ttl: bool = False) -> None:
    """Remove a node with its services, checks, coordinates and sessions.

    An unknown node changes nothing.
    """
    node = get_node(tx, name)
    if node is None:
        return
    for service in list(services_of_node(tx, name)):
        delete_service(tx, name, service.id)
    NODE_CHECKS.delete(tx, fold(name))  # at once, or each removal would rewrite the rest
    for check in list(checks_of_node(tx, name)):
        _remove_check(tx, name, check.check_id)
    tx.drop_index(adjusted_index(name))
    coordinates.delete_coordinates(tx, name)
    if node.id:
        NODE_IDS.delete(tx, fold(node.id))
        tx.touch(node_ids_topic(node.id))
    NODES.delete(tx, fold(name))
    tx.catalog_changes.append((node, None))
    tx.touch(*name_topics(node, None), removal_topic("node", node.node))
    tx.mark_changed("nodes", table_topic("nodes"), node_topic(name))
    sessions.invalidate_sessions_of_node(tx, name, spares_ttl=spares_ttl)


# Service instances


def _service_meta_error(meta: dict[str, str]) -> str | None:
    return metadata_error(dict(sorted(meta.items()))) or shares_error(meta)


def set_service(tx: Transaction, service: Service, *, has_node: bool = False) -> Refused | None:
    """Create or replace an instance. Pass `has_node` if the node is known to exist."""
    node = service.node
    existing = get_service(tx, node, service.id)
    if service.meta and (error := _service_meta_error(service.meta)):
        return Refused(f"Invalid Service Meta for node {node} and serviceID {service.id}: {error}")
    if not has_node and get_node(tx, node) is None:
        return MISSING_NODE
    if not service.id:
        return Refused("failed inserting service: object missing primary index")
    # The agent rejects weights that are out of range; the catalog replaces them with the default.
    weights = None if weights_error(service.weights) else service.weights
    service = msgspec.structs.replace(service, weights=weights or Weights(), adjusted=None)
    service = adjusted(service, adjustment_of(existing))
    if not _is_same(service, existing):
        store_service(tx, tx.with_indexes(service, existing), existing)
    return None


def adjust_service(tx: Transaction, stored: Service, by: Adjustment | None) -> None:
    """Replace an instance's adjustment, such as a drain. None restores the registered values."""
    if by != adjustment_of(stored):
        store_service(tx, tx.with_indexes(adjusted(stored, by), stored), stored)


def store_service(tx: Transaction, service: Service, existing: Service | None) -> None:
    """Store an instance without validation. The caller has set its indexes."""
    if existing is not None:
        _unlink_destination(tx, existing)
        if fold(existing.name) != fold(service.name):
            _rename_instance(tx, existing, service.name)
    key = (fold(service.node), fold(service.id))
    SERVICES.put(tx, service, *key)
    tx.catalog_changes.append((existing, service))
    tx.touch(*name_topics(existing, service))
    INSTANCES.put(tx, service, fold(service.name), *key)
    if destination := connect_destination(service):
        CONNECT.put(tx, Pointer(service.node, service.id), fold(destination), *key)
        tx.touch(connect_topic(destination))
    tx.mark_changed("services", table_topic("services"), node_services_topic(service.node))
    _mark_instances_changed(tx, service.name)
    if existing and (existing.name, existing.tags) != (service.name, service.tags):
        for check in list(checks_of_instance(tx, service)):
            set_check(tx, check, has_node=True)  # copies the service's name and tags
    if service.adjusted or adjustment_of(existing):
        _store_drain(tx, service)
    # Notify the node's agent when an adjustment, such as a drain, changes. Do so for a new instance
    # too, because the agent may remember the adjustment of an earlier one with this id.
    may_return = existing is None and max_index(tx, adjusted_index(service.node))
    if may_return or adjustment_of(service) != adjustment_of(existing):
        tx.mark_changed(adjusted_index(service.node), adjusted_topic(service.node))


def _store_drain(tx: Transaction, service: Service) -> None:
    wanted = drain_check(service)
    stored = get_check(tx, service.node, DRAIN_PREFIX + service.id)
    if wanted and not _is_same(wanted, stored):
        _store_check(tx, tx.with_indexes(wanted, stored), stored)
    elif stored and not wanted:
        _remove_check(tx, service.node, stored.check_id)


def _rename_instance(tx: Transaction, service: Service, name: str) -> None:
    """Move an instance's checks to the new service name, and unlist it under the old name."""
    key = (fold(service.node), fold(service.id))
    for check in list(checks_of_instance(tx, service)):
        INSTANCE_CHECKS.delete(tx, fold(service.name), *key, fold(check.check_id))
        INSTANCE_CHECKS.put(tx, check, fold(name), *key, fold(check.check_id))
    _unlink_instance(tx, service)


def _unlink_destination(tx: Transaction, service: Service) -> None:
    if destination := connect_destination(service):
        CONNECT.delete(tx, fold(destination), fold(service.node), fold(service.id))
        tx.touch(connect_topic(destination))


def connect_destination(service: Service) -> str:
    """The service for which this instance accepts mesh connections, or ""."""
    if service.kind == "connect-proxy":
        return as_text((service.proxy or {}).get("DestinationServiceName", ""))
    return service.name if service.connect and service.connect.get("Native") else ""


def delete_service(tx: Transaction, node: str, service_id: str) -> None:
    """Remove an instance and its checks. An unknown instance changes nothing."""
    service = get_service(tx, node, service_id)
    if service is None:
        return
    for check in list(checks_of_instance(tx, service)):
        _remove_check(tx, node, check.check_id)
    SERVICES.delete(tx, fold(node), fold(service_id))
    tx.catalog_changes.append((service, None))
    tx.touch(*name_topics(service, None))
    _unlink_destination(tx, service)
    tx.mark_changed("checks")
    tx.mark_changed("services", table_topic("services"), node_services_topic(node))
    _unlink_instance(tx, service)


def _unlink_instance(tx: Transaction, service: Service) -> None:
    """Remove an instance from its service. With the last instance, drop the service's index."""
    name = fold(service.name)
    start = INSTANCES.key(name)
    row = INSTANCES.key(name, fold(service.node), fold(service.id))
    tx.delete(row)
    tx.touch(removal_topic("service", service.name))
    # Look for another instance, first after the deleted row. A node's instances are deleted in key
    # order, so a search from the start would step over all the deleted rows each time.
    ranges = ((row, prefix_stop(start)), (start, row))
    if any(next(tx.scan(*each, limit=1), None) is not None for each in ranges):
        _mark_instances_changed(tx, name)
        return
    tx.drop_index(service_index(name))
    tx.mark_changed(EXTINCTION_INDEX, service_topic(name), instances_topic(name))


# Checks


def set_check(tx: Transaction, check: Check, *, has_node: bool = False) -> Refused | None:
    """Create or replace a check. Pass `has_node` if the node is known to exist.

    A critical check ends the sessions that depend on it.
    """
    if is_drain_id(check.check_id):
        return None
    existing = get_check(tx, check.node, check.check_id)
    check = msgspec.structs.replace(check, status=check.status or CRITICAL)
    if not has_node and get_node(tx, check.node) is None:
        return MISSING_NODE
    if not check.check_id:
        return Refused("failed inserting check: object missing primary index")
    if check.service_id:
        service = get_service(tx, check.node, check.service_id)
        if service is None:
            return MISSING_SERVICE
        check = msgspec.structs.replace(check, service_name=service.name, service_tags=service.tags)
    is_defined = check.definition != NO_DEFINITION or (
        existing and existing.definition != NO_DEFINITION
    )
    check, has_new_credentials = (
        store_credentials(tx, check, existing) if is_defined else (check, False)
    )
    if has_new_credentials or not _is_same(check, existing):
        _store_check(tx, tx.with_indexes(check, existing), existing)
        if is_defined:
            tx.touch(defined_check_topic(check))
    if check.status == CRITICAL:
        sessions.invalidate_sessions_of_check(tx, check.node, check.check_id)
    return None


def _store_check(tx: Transaction, check: Check, existing: Check | None) -> None:
    if existing is not None:
        _unlink_check(tx, existing)
        if fold(existing.service_id) != fold(check.service_id):
            _mark_check_changed(tx, existing)  # the check has left its former service or node
    key = (fold(check.node), fold(check.check_id))
    CHECKS.put(tx, check, *key)
    tx.catalog_changes.append((existing, check))
    pointer = Pointer(check.node, check.check_id)
    CHECKS_BY_STATE.put(tx, pointer, check.status, *key)
    if check.service_name:
        CHECKS_BY_SERVICE.put(tx, pointer, fold(check.service_name), *key)
    if check.service_id:
        INSTANCE_CHECKS.put(tx, check, *_instance_check_key(check, check.service_name))
    else:
        _put_node_level(tx, check.node, (*node_level_checks(tx, check.node), check))
    _mark_check_changed(tx, check)


def _instance_check_key(check: Check, service_name: str) -> tuple[str, str, str, str]:
    return (fold(service_name), fold(check.node), fold(check.service_id), fold(check.check_id))


def _put_node_level(tx: Transaction, node: str, checks: Iterable[Check]) -> None:
    ordered = tuple(sorted(checks, key=lambda check: fold(check.check_id)))
    if ordered:
        NODE_CHECKS.put(tx, NodeChecksOf(ordered), fold(node))
    else:
        NODE_CHECKS.delete(tx, fold(node))


def _unlink_check(tx: Transaction, check: Check) -> None:
    """Remove a check from the index tables. The caller replaces or deletes the record itself."""
    key = (fold(check.node), fold(check.check_id))
    CHECKS_BY_STATE.delete(tx, check.status, *key)
    tx.touch(state_checks_topic(check.status))
    if check.service_name:
        CHECKS_BY_SERVICE.delete(tx, fold(check.service_name), *key)
        tx.touch(service_checks_topic(check.service_name))
    if check.service_id:
        # If the instance was renamed, its checks are already stored under the new name.
        service = get_service(tx, check.node, check.service_id)
        name = check.service_name if service is None else service.name
        INSTANCE_CHECKS.delete(tx, *_instance_check_key(check, name))
    else:
        rest = node_level_checks(tx, check.node)
        keep = [each for each in rest if fold(each.check_id) != fold(check.check_id)]
        _put_node_level(tx, check.node, keep)


def _mark_check_changed(tx: Transaction, check: Check) -> None:
    """Raise the indexes and touch the topics of all answers that show this check."""
    tx.mark_changed(
        "checks",
        table_topic("checks"),
        node_checks_topic(check.node),
        state_checks_topic(check.status),
    )
    if check.service_name:
        tx.touch(service_checks_topic(check.service_name))
    if not check.service_id:
        for name in _service_names_on(tx, check.node):
            _mark_service_changed(tx, name)
        return
    service = get_service(tx, check.node, check.service_id)
    _mark_service_changed(tx, check.service_name if service is None else service.name)


def delete_check(tx: Transaction, node: str, check_id: str) -> None:
    """Remove a check and end the sessions that depend on it. An unknown check changes nothing."""
    if not is_drain_id(check_id):
        _remove_check(tx, node, check_id)


def _remove_check(tx: Transaction, node: str, check_id: str) -> None:
    check = get_check(tx, node, check_id)
    if check is None:
        return
    _unlink_check(tx, check)
    CHECKS.delete(tx, fold(node), fold(check_id))
    if check.definition != NO_DEFINITION:
        FULL_DEFINITIONS.delete(tx, fold(node), fold(check_id))
        tx.touch(defined_check_topic(check))
    tx.catalog_changes.append((check, None))
    _mark_check_changed(tx, check)
    if not check.service_id:
        tx.mark_changed("services")  # Consul raises this index too, although no service changed
    sessions.invalidate_sessions_of_check(tx, node, check_id)


# Indexes


def _is_same(new: Any, old: Any) -> bool:
    """Whether `old` exists and equals `new` except for the indexes."""
    if old is None:
        return False
    new = msgspec.structs.replace(new, create_index=old.create_index, modify_index=old.modify_index)
    return bool(new == old)


def _mark_service_changed(tx: Transaction, name: str) -> None:
    """Raise the index of a service's health and wake its readers."""
    tx.mark_changed(service_index(name), service_topic(name))


def _mark_instances_changed(tx: Transaction, name: str) -> None:
    """Like `_mark_service_changed`, but also wake catalog reads, which ignore check changes."""
    tx.mark_changed(service_index(name), service_topic(name), instances_topic(name))


def _service_names_on(tx: Transaction, node: str) -> list[str]:
    """The lower-case names of all services on a node, sorted."""
    return sorted({fold(service.name) for service in services_of_node(tx, node)})
