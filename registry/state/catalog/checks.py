"""Writes checks with their index tables, and ends the sessions that depend on a failed check."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from registry.state import sessions
from registry.state.base import Refused, Transaction
from registry.state.catalog.records import (
    CHECKS,
    CHECKS_BY_SERVICE,
    CHECKS_BY_STATE,
    INSTANCE_CHECKS,
    NODE_CHECKS,
    NodeChecksOf,
    Pointer,
    fold,
    get_check,
    get_node,
    get_service,
    node_level_checks,
)
from registry.state.catalog.rules import MISSING_NODE, MISSING_SERVICE
from registry.state.catalog.topics import (
    node_checks_topic,
    service_checks_topic,
    state_checks_topic,
)
from registry.state.catalog.writes import (
    index_matches,
    is_same,
    mark_service_changed,
    service_names_on,
    with_indexes,
)
from registry.state.topics import table_topic
from registry.values.catalog import CRITICAL, Check


def set_check(tx: Transaction, check: Check) -> Refused | None:
    """Create or replace a check of a registered node.

    A critical check ends the sessions that depend on it.
    """
    existing = get_check(tx, check.node, check.check_id)
    check = msgspec.structs.replace(check, status=check.status or CRITICAL)
    if get_node(tx, check.node) is None:
        return MISSING_NODE
    if not check.check_id:
        return Refused("failed inserting check: object missing primary index")
    if check.service_id:
        service = get_service(tx, check.node, check.service_id)
        if service is None:
            return MISSING_SERVICE
        check = msgspec.structs.replace(check, service_name=service.name, service_tags=service.tags)
    if existing is not None and existing.status != check.status:
        tx.status_changes.append((fold(check.node), fold(check.check_id)))
    if existing is None or not is_same(check, existing):
        _store_check(tx, with_indexes(tx, check, existing), existing)
    if check.status == CRITICAL:
        sessions.invalidate_sessions_of_check(tx, check.node, check.check_id)
    return None


def _store_check(tx: Transaction, check: Check, existing: Check | None) -> None:
    if existing is not None:
        _unlink_check(tx, existing)
        if fold(existing.service_id) != fold(check.service_id):
            _mark_check_changed(tx, existing)  # the previous owner lost this check
    key = (fold(check.node), fold(check.check_id))
    CHECKS.put(tx, check, *key)
    CHECKS_BY_STATE.put(tx, Pointer(check.node, check.check_id), check.status, *key)
    if check.service_name:
        pointer = Pointer(check.node, check.check_id)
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
    tx.raise_index("checks")
    tx.touch(table_topic("checks"), node_checks_topic(check.node), state_checks_topic(check.status))
    if check.service_name:
        tx.touch(service_checks_topic(check.service_name))
    if not check.service_id:
        for name in service_names_on(tx, check.node):
            mark_service_changed(tx, name)
        return
    service = get_service(tx, check.node, check.service_id)
    mark_service_changed(tx, check.service_name if service is None else service.name)


def cas_check(tx: Transaction, check: Check) -> bool | Refused:
    if not index_matches(get_check(tx, check.node, check.check_id), check.modify_index):
        return False
    refused = set_check(tx, check)
    return True if refused is None else refused


def delete_check(tx: Transaction, node: str, check_id: str) -> None:
    """Remove a check and end the sessions that depend on it. An unknown check changes nothing."""
    check = get_check(tx, node, check_id)
    if check is None:
        return
    _unlink_check(tx, check)
    CHECKS.delete(tx, fold(node), fold(check_id))
    _mark_check_changed(tx, check)
    if not check.service_id:
        tx.raise_index("services")  # as in Consul, although the services are the same
    sessions.invalidate_sessions_of_check(tx, node, check_id)


def delete_check_cas(tx: Transaction, node: str, check_id: str, index: int) -> bool:
    check = get_check(tx, node, check_id)
    if check is None or check.modify_index != index:
        return False
    delete_check(tx, node, check_id)
    return True
