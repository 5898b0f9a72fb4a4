"""A lease: the registration of an instance that has no agent, and how the catalog shows it."""

from __future__ import annotations

from typing import Final

import msgspec

from registry.values.catalog import PASSING, Service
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
    status: str = PASSING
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
