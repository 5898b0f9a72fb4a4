"""Maintenance mode: a check that is always critical takes a service or the node out of service."""

from registry.values.catalog import NODE_MAINTENANCE_ID, SERVICE_MAINTENANCE_PREFIX
from registry.values.definitions import CheckDefinition

#: The type of these checks.
MAINTENANCE = "maintenance"

DEFAULT_REASON = (
    "Maintenance mode is enabled for this {}, but no reason was provided. "
    "This is a default message."
)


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
