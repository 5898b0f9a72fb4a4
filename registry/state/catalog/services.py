"""Writes service instances, their index tables, and the checks that belong to an instance."""

from __future__ import annotations

import msgspec

from registry.state.base import Refused, Transaction
from registry.state.catalog.checks import delete_check
from registry.state.catalog.records import (
    CONNECT,
    EXTINCTION_INDEX,
    INSTANCE_CHECKS,
    INSTANCES,
    SERVICES,
    Pointer,
    checks_of_instance,
    fold,
    get_node,
    get_service,
    service_index,
)
from registry.state.catalog.rules import MISSING_NODE, meta_error, valid_weights
from registry.state.catalog.topics import (
    connect_topic,
    instances_topic,
    node_services_topic,
    service_topic,
)
from registry.state.catalog.writes import (
    index_matches,
    is_same,
    mark_instances_changed,
    with_indexes,
)
from registry.state.topics import table_topic
from registry.storage.store import prefix_stop
from registry.values.catalog import Service


def set_service(tx: Transaction, node: str, service: Service) -> Refused | None:
    """Create or replace an instance on a registered node."""
    existing = get_service(tx, node, service.id)
    if error := meta_error(service.meta or {}):
        return Refused(f"Invalid Service Meta for node {node} and serviceID {service.id}: {error}")
    if get_node(tx, node) is None:
        return MISSING_NODE
    if not service.id:
        return Refused("failed inserting service: object missing primary index")
    service = msgspec.structs.replace(service, node=node, weights=valid_weights(service.weights))
    if existing is not None and is_same(service, existing):
        return None
    _store_service(tx, with_indexes(tx, service, existing), existing)
    return None


def _store_service(tx: Transaction, service: Service, existing: Service | None) -> None:
    if existing is not None:
        _unlink_service(tx, existing, moved_to=service.name)
    key = (fold(service.node), fold(service.id))
    SERVICES.put(tx, service, *key)
    INSTANCES.put(tx, service, fold(service.name), *key)
    if destination := connect_destination(service):
        CONNECT.put(tx, Pointer(service.node, service.id), fold(destination), *key)
        tx.touch(connect_topic(destination))
    tx.raise_index("services")
    tx.touch(table_topic("services"), node_services_topic(service.node))
    mark_instances_changed(tx, service.name)


def _unlink_service(tx: Transaction, service: Service, *, moved_to: str) -> None:
    """Remove an instance from the index tables by service name and destination.

    If the service name changes, the checks move to the new name. Readers of the old name are woken
    as if the instance was deregistered.
    """
    key = (fold(service.node), fold(service.id))
    if destination := connect_destination(service):
        CONNECT.delete(tx, fold(destination), *key)
        tx.touch(connect_topic(destination))
    if fold(service.name) == fold(moved_to):
        return
    for check in list(checks_of_instance(tx, service)):
        INSTANCE_CHECKS.delete(tx, fold(service.name), *key, fold(check.check_id))
        INSTANCE_CHECKS.put(tx, check, fold(moved_to), *key, fold(check.check_id))
    INSTANCES.delete(tx, fold(service.name), *key)
    _mark_instance_removed(tx, service.name, INSTANCES.key(fold(service.name), *key))


def connect_destination(service: Service) -> str:
    """The service for which this instance accepts mesh connections, or ""."""
    if service.kind == "connect-proxy":
        return str((service.proxy or {}).get("DestinationServiceName", ""))
    return service.name if service.connect and service.connect.get("Native") else ""


def cas_service(tx: Transaction, node: str, service: Service) -> bool | Refused:
    if not index_matches(get_service(tx, node, service.id), service.modify_index):
        return False
    refused = set_service(tx, node, service)
    return True if refused is None else refused


def delete_service(tx: Transaction, node: str, service_id: str) -> None:
    """Remove an instance and its checks. An unknown instance changes nothing."""
    service = get_service(tx, node, service_id)
    if service is None:
        return
    for check in list(checks_of_instance(tx, service)):
        delete_check(tx, node, check.check_id)
    key = (fold(node), fold(service_id))
    SERVICES.delete(tx, *key)
    INSTANCES.delete(tx, fold(service.name), *key)
    if destination := connect_destination(service):
        CONNECT.delete(tx, fold(destination), *key)
        tx.touch(connect_topic(destination))
    tx.raise_index("checks")
    tx.raise_index("services")
    tx.touch(table_topic("services"), node_services_topic(node))
    _mark_instance_removed(tx, service.name, INSTANCES.key(fold(service.name), *key))


def _mark_instance_removed(tx: Transaction, name: str, row: bytes) -> None:
    """Raise the indexes and touch the topics of a removed instance.

    `row` was its key in `INSTANCES`. The index of a service is deleted with its last instance.
    """
    start = INSTANCES.key(fold(name))
    # Search behind the deleted row first. When a node is deleted, its instances are deleted in key
    # order, and a search from the start would step over all of the deleted rows each time.
    ranges = ((row, prefix_stop(start)), (start, row))
    if any(next(tx.scan(*each, limit=1), None) is not None for each in ranges):
        mark_instances_changed(tx, name)
        return
    tx.drop_index(service_index(name))
    tx.raise_index(EXTINCTION_INDEX)
    tx.touch(service_topic(name), instances_topic(name))


def delete_service_cas(tx: Transaction, node: str, service_id: str, index: int) -> bool:
    service = get_service(tx, node, service_id)
    if service is None or service.modify_index != index:
        return False
    delete_service(tx, node, service_id)
    return True
