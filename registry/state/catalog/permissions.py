"""The permissions that reads and writes of nodes, services and checks need.

A write needs the permission for the new record and for each record that it replaces. The catalog
ignores the case of names and rules do not, so a write also needs the permission for the stored
spelling.
"""

from collections.abc import Container, Iterable
from typing import Any

from registry.acl.permissions import Permissions
from registry.characters import as_text
from registry.enums import Access, Resource
from registry.state.acl.declarations import validate_stored
from registry.state.catalog.records import (
    fold,
    get_check,
    get_node,
    get_node_by_id,
    get_service,
    instances_of,
)
from registry.storage.store import Reader
from registry.values.catalog import SERF_CHECK_ID, Check, Service, aliases_of
from registry.values.leases import leased_service


def reads_whole_catalog(permissions: Permissions) -> bool:
    return permissions.allows_all("node", "read") and permissions.allows_all("service", "read")


def may_read_node_name(permissions: Permissions, name: str) -> bool:
    """Whether the token may read the node.

    A node that holds leased instances is named after their service. For such a node, the token also
    needs read permission on that service.
    """
    if not permissions.allows("node", name, "read"):
        return False
    service = leased_service(name)
    return not service or permissions.allows("service", service, "read")


def may_read_node(permissions: Permissions, row: Any) -> bool:
    """Whether the token may read the node whose name is `row.node`."""
    return may_read_node_name(permissions, row.node)


def may_read_service(permissions: Permissions, service: Service) -> bool:
    return permissions.allows("service", service.name, "read")


def may_read_instance(permissions: Permissions, row: Any) -> bool:
    """Whether the token may read both `row.service` and `row.node`."""
    return may_read_service(permissions, row.service) and may_read_node(permissions, row.node)


def may_read_check(permissions: Permissions, check: Any) -> bool:
    name = check.service_name
    return (not name or permissions.allows("service", name, "read")) and may_read_node(
        permissions, check
    )


def readable_instances(
    permissions: Permissions, reader: Reader, services: Iterable[Service]
) -> Iterable[Service]:
    """Skip the instances that the token may not read, before their nodes and checks are read."""
    if reads_whole_catalog(permissions):
        return services
    # Unless all nodes are readable, a node's name counts as its own record spells it.
    node_of = (lambda *_: None) if permissions.allows_all("node", "read") else get_node
    return (
        each
        for each in services
        if may_read_service(permissions, each)
        and may_read_node(permissions, node_of(reader, each.node) or each)
    )


def validate_on_node(
    permissions: Permissions, reader: Reader, resource: Resource, name: str, access: Access
) -> None:
    """Require a permission on a node's name, both as sent and as stored (the case may differ)."""
    permissions.validate(resource, name, access)
    if (stored := get_node(reader, name)) is not None and stored.node != name:
        validate_stored(permissions, resource, stored.node, access)


def validate_node_write(
    permissions: Permissions, reader: Reader, name: str, node_id: str = ""
) -> None:
    validate_on_node(permissions, reader, "node", name, "write")
    if node_id and (renamed := get_node_by_id(reader, node_id)) and renamed.node != name:
        validate_stored(permissions, "node", renamed.node, "write")


def validate_service_write(
    permissions: Permissions, reader: Reader, node: str, service: Service
) -> None:
    permissions.validate("service", service.name, "write")
    # The instance receives the traffic of its aliases, so the token needs write on them too.
    destinations = aliases_of(service.name, service.meta)
    if service.kind == "connect-proxy":
        destinations.append(as_text((service.proxy or {}).get("DestinationServiceName", "")))
    for destination in destinations:
        permissions.validate("service", destination, "write")
        if (served := next(instances_of(reader, destination), None)) is not None:
            validate_stored(permissions, "service", served.name, "write")
    replaced = get_service(reader, node, service.id or service.name)
    for stored in (replaced, next(instances_of(reader, service.name), None)):
        if stored is not None and stored.name != service.name:
            validate_stored(permissions, "service", stored.name, "write")


def validate_owner_write(
    permissions: Permissions, reader: Reader, node: str, service_id: str
) -> None:
    """Validate write on the service with this id, or on the node if there is no such service."""
    if service_id and (service := get_service(reader, node, service_id)):
        validate_stored(permissions, "service", service.name, "write")
    else:
        validate_node_write(permissions, reader, node)


def validate_check_write(
    permissions: Permissions, reader: Reader, node: str, check: Check, beside: Container[str]
) -> None:
    """Raise `PermissionDenied` unless the token may write the check.

    `beside` has the lower-case ids of the services that the same command writes on this node. Their
    permissions are checked separately.
    """
    if not check.service_id or fold(check.service_id) not in beside:
        validate_owner_write(permissions, reader, node, check.service_id)
    # The check will be listed under `service_name`, so the token needs write on that service.
    if check.service_name and not check.service_id:
        permissions.validate("service", check.service_name, "write")
    check_id = check.check_id or check.name
    # Writing `serfHealth` needs write on the node. If a node has this check but no agent, the
    # leader deletes the node.
    if fold(check_id) == fold(SERF_CHECK_ID):
        validate_node_write(permissions, reader, node)
    replaced = get_check(reader, node, check_id)
    if replaced is not None and replaced.service_id != check.service_id:
        validate_owner_write(permissions, reader, node, replaced.service_id)
