"""Shared by the writes of nodes, services and checks: detects changes and raises the indexes.

The indexes (sent as `X-Consul-Index`):

    nodes, services, checks    any change of that table
    service.<name>             any change of the health of that service: an instance, its checks,
                               its node, the node's checks. Deleted with the last instance
    service_last_extinction    a service lost its last instance. Reads of an unknown service return
                               it; if it was never raised, the highest index of the tables

Writing a record that is already there changes no index and touches no topic.
"""

from __future__ import annotations

from typing import Any

import msgspec

from registry.state.base import Transaction
from registry.state.catalog.records import fold, service_index, services_of_node
from registry.state.catalog.topics import instances_topic, service_topic
from registry.values.catalog import Check, Node, Service


def is_same(new: Any, old: Any) -> bool:
    """Whether `new` and `old` are equal except for their indexes."""
    indexes = {"create_index": old.create_index, "modify_index": old.modify_index}
    return bool(msgspec.structs.replace(new, **indexes) == old)


def with_indexes(tx: Transaction, new: Any, old: Any) -> Any:
    """`new` with its ModifyIndex from this command, and its CreateIndex from `old` if not None."""
    created = tx.index if old is None else old.create_index
    return msgspec.structs.replace(new, create_index=created, modify_index=tx.index)


def index_matches(existing: Node | Service | Check | None, index: int) -> bool:
    """Whether a compare-and-set with `index` may write. 0 requires that the record does not exist;
    any other value must equal its ModifyIndex."""
    if existing is None:
        return index == 0
    return index != 0 and index == existing.modify_index


def mark_service_changed(tx: Transaction, name: str) -> None:
    """Raise the index of a service's health and wake its readers."""
    tx.raise_index(service_index(name))
    tx.touch(service_topic(name))


def mark_instances_changed(tx: Transaction, name: str) -> None:
    """Like `mark_service_changed`, but also wakes readers that do not read checks."""
    mark_service_changed(tx, name)
    tx.touch(instances_topic(name))


def service_names_on(tx: Transaction, node: str) -> list[str]:
    """The lower-case names of all services on a node, sorted."""
    return sorted({fold(service.name) for service in services_of_node(tx, node)})
