"""Fills in ids, names and addresses that a definition omits.

Pure functions over `registry.config.definitions`; `registry.agent.local` stores the results.
"""

from __future__ import annotations

import ipaddress
from typing import Any

from msgspec.structs import replace

from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.values.catalog import ServiceAddress, usual_port

NODE_MAINTENANCE_ID = "_node_maintenance"
SERVICE_MAINTENANCE_PREFIX = "_service_maintenance:"
#: The servers create it from gossip; agents never register or remove it.
SERF_CHECK_ID = "serfHealth"
#: The servers' own service; the leader maintains it in the catalog.
SERVERS_SERVICE_ID = "consul"

DEFAULT_REASON = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)


def complete_service(definition: ServiceDefinition) -> ServiceDefinition:
    """Return the service with its id and tagged addresses. Its checks are separate records."""
    return replace(
        definition,
        id=definition.id or definition.name,
        port=usual_port(definition.ports, definition.port),
        tagged_addresses=_tagged_addresses(definition),
        checks=(),
        proxy=_proxy(definition.proxy),
    )


def _proxy(proxy: dict[str, Any] | None) -> dict[str, Any] | None:
    """Return the proxy; upstreams without a type become services."""
    if proxy is None or not proxy.get("Upstreams"):
        return proxy
    return {
        **proxy,
        "Upstreams": [
            {**each, "DestinationType": each.get("DestinationType") or "service"}
            for each in proxy["Upstreams"]
        ],
    }


def _tagged_addresses(definition: ServiceDefinition) -> dict[str, ServiceAddress]:
    """Return the given addresses, and the service's own address under unused names of its
    family."""
    try:
        family = ipaddress.ip_address(definition.address).version
    except ValueError:
        return definition.tagged_addresses
    own = ServiceAddress(definition.address, usual_port(definition.ports, definition.port))
    return {f"lan_ipv{family}": own, f"wan_ipv{family}": own, **definition.tagged_addresses}


def complete_service_checks(definition: ServiceDefinition) -> list[CheckDefinition]:
    """Return the service's checks; missing ids become `service:ID` or `service:ID:N`."""
    service_id = definition.id or definition.name
    several = len(definition.checks) > 1
    return [
        replace(
            check,
            id=check.id or f"service:{service_id}" + (f":{number}" if several else ""),
            name=check.name or f"Service '{definition.name}' check",
            service_id=service_id,
            token=check.token or definition.token,
        )
        for number, check in enumerate(definition.checks, 1)
    ]


def complete_check(definition: CheckDefinition) -> CheckDefinition:
    """Return a check from outside a service; a missing id becomes the name."""
    return replace(definition, id=definition.id or definition.name)


def maintenance_id(service_id: str) -> str:
    """Return the id of the check for maintenance mode of a service, or of the node if it is ""."""
    return SERVICE_MAINTENANCE_PREFIX + service_id if service_id else NODE_MAINTENANCE_ID


def maintenance_check(service_id: str, reason: str) -> CheckDefinition:
    owner = "service" if service_id else "node"
    return CheckDefinition(
        id=maintenance_id(service_id),
        name=f"{owner.capitalize()} Maintenance Mode",
        notes=reason or DEFAULT_REASON.format(owner),
        service_id=service_id,
        status="critical",
    )


def is_maintenance_id(check_id: str) -> bool:
    return check_id == NODE_MAINTENANCE_ID or check_id.startswith(SERVICE_MAINTENANCE_PREFIX)
