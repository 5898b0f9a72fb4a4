"""The rights that reads and writes of nodes, services and checks need.

A write needs the right for the new record and for each record that it replaces. The catalog ignores
the case of names and rules do not, so a write also needs the right for the stored spelling.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from registry.acl.rights import Rights
from registry.state.access import validate_stored
from registry.state.catalog.records import (
    fold,
    get_check,
    get_node,
    get_node_by_id,
    get_service,
    instances_of,
)
from registry.storage.store import Reader
from registry.values.catalog import SERF_CHECK_ID, Check, Service


def reads_whole_catalog(rights: Rights) -> bool:
    return rights.allows_all("node", "read") and rights.allows_all("service", "read")


def may_read_node(rights: Rights, row: Any) -> bool:
    """`row.node` is the name of a node."""
    return rights.allows("node", row.node, "read")


def may_read_service(rights: Rights, service: Service) -> bool:
    return rights.allows("service", service.name, "read")


def may_read_instance(rights: Rights, row: Any) -> bool:
    """`row` has the records `service` and `node`."""
    return may_read_service(rights, row.service) and may_read_node(rights, row.node)


def may_read_check(rights: Rights, check: Any) -> bool:
    name = check.service_name
    return (not name or rights.allows("service", name, "read")) and may_read_node(rights, check)


def validate_on_node(rights: Rights, reader: Reader, resource: str, name: str, access: str) -> None:
    """Validate a right that goes by the name of a node, in the sent and the stored spelling."""
    rights.validate(resource, name, access)
    if (stored := get_node(reader, name)) is not None and stored.node != name:
        validate_stored(rights, resource, stored.node, access)


def validate_node_write(rights: Rights, reader: Reader, name: str, node_id: str = "") -> None:
    validate_on_node(rights, reader, "node", name, "write")
    if node_id and (renamed := get_node_by_id(reader, node_id)) and renamed.node != name:
        validate_stored(rights, "node", renamed.node, "write")


def writes_node(self: Any, rights: Rights, reader: Reader) -> None:
    """A declaration of `authorize`: the command needs write on the node `self.node`."""
    validate_node_write(rights, reader, self.node)


def validate_service_write(rights: Rights, reader: Reader, node: str, service: Service) -> None:
    rights.validate("service", service.name, "write")
    if service.kind == "connect-proxy":  # it receives the traffic of its destination
        destination = str((service.proxy or {}).get("DestinationServiceName", ""))
        rights.validate("service", destination, "write")
        if (served := next(instances_of(reader, destination), None)) is not None:
            validate_stored(rights, "service", served.name, "write")
    replaced = get_service(reader, node, service.id or service.name)
    for stored in (replaced, next(instances_of(reader, service.name), None)):
        if stored is not None and stored.name != service.name:
            validate_stored(rights, "service", stored.name, "write")


def validate_owner_write(rights: Rights, reader: Reader, node: str, service_id: str) -> None:
    """Validate write on the service with this id, or on the node if there is no such service."""
    if service_id and (service := get_service(reader, node, service_id)):
        validate_stored(rights, "service", service.name, "write")
    else:
        validate_node_write(rights, reader, node)


def validate_check_write(
    rights: Rights, reader: Reader, node: str, check: Check, beside: Container[str]
) -> None:
    """`beside` has the lower-case ids of the services that the command writes on the node."""
    if not check.service_id or fold(check.service_id) not in beside:
        validate_owner_write(rights, reader, node, check.service_id)
    if check.service_name and not check.service_id:  # it is listed with that service's checks
        rights.validate("service", check.service_name, "write")
    check_id = check.check_id or check.name
    if fold(check_id) == fold(SERF_CHECK_ID):  # the leader deletes such a node if it has no agent
        validate_node_write(rights, reader, node)
    replaced = get_check(reader, node, check_id)
    if replaced is not None and replaced.service_id != check.service_id:
        validate_owner_write(rights, reader, node, replaced.service_id)
