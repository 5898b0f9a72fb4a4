"""A lease: the registration of an instance that has no agent, and how the catalog shows it."""

from typing import Final

import msgspec

from registry.enums import KnownStatus
from registry.values.catalog import CRITICAL, PASSING, Check, InstanceHealth, Service, fold
from registry.values.fields.bounds import TimeMs, Unsigned

#: The type of a lease's check, and its output once the lease has lapsed.
LEASE_TYPE: Final = "lease"
LAPSED: Final = "The lease was not renewed in time"

_NODE_PREFIX: Final = "_leases-"

NOTES_BYTES_MAX: Final = 16 << 10
REMOVE_AFTER_MS: Final = 60_000


class Lease(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A leased instance. `service` is the record as registered, without drains or set weights."""

    service: Service
    ttl_ms: Unsigned
    #: How long the catalog keeps the instance after the lease has lapsed.
    remove_after_ms: Unsigned = REMOVE_AFTER_MS
    #: The status and notes of the lease's check as long as the lease is renewed.
    status: KnownStatus = PASSING
    notes: str = ""
    #: When one of the fields above last changed.
    registered_ms: TimeMs = 0
    #: The log index at which the instance registered itself; 0 if an agent has registered it again
    #: on its behalf.
    holder_index: Unsigned = 0
    has_lapsed: bool = False
    modify_index: Unsigned = 0


def lease_node(service_name: str) -> str:
    """Return the name of the virtual node that holds a service's leased instances.

    The case of the service's name is preserved, because ACL rules are case-sensitive.
    """
    return _NODE_PREFIX + service_name


def leased_service(node: str) -> str:
    """The inverse of `lease_node`: return the service's name, or "" for an ordinary node."""
    return node.removeprefix(_NODE_PREFIX) if node.startswith(_NODE_PREFIX) else ""


def lease_check_id(service_id: str) -> str:
    """The id of the check that shows an instance's lease."""
    return f"lease:{service_id}"


def is_leased(instance: InstanceHealth) -> bool:
    """Whether an instance is registered by a lease, and not on a real node."""
    return fold(instance.node.node) == fold(lease_node(instance.service.name))


def lease_check(instance: InstanceHealth) -> Check | None:
    """Return the check with the status and notes of an instance's lease; None without a lease."""
    if not is_leased(instance):
        return None
    check_id = lease_check_id(instance.service.id)
    return next((each for each in instance.checks if each.check_id == check_id), None)


def has_lapsed(instance: InstanceHealth) -> bool:
    """Whether an instance has a lease that was not renewed in time."""
    check = lease_check(instance)
    return check is not None and check.status == CRITICAL and check.output == LAPSED
