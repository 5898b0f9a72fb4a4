"""The table of leases and its commands.

The leased instances of a service are put on a node that exists only for that service. So ids cannot
collide between services, and write on the service is enough. The node is created with the first
instance, and removed with the last.
"""

from typing import Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.enums import is_one_of
from registry.state.acl.declarations import needs, servers_only, unfiltered
from registry.state.base import Command, NeededStep, Query, Refused, Transaction
from registry.state.catalog import commands as catalog
from registry.state.catalog.permissions import validate_service_write
from registry.state.catalog.records import SERVICES, get_check, get_node, get_service
from registry.state.cluster import cluster_identity
from registry.state.indexes import last_indexes
from registry.state.tables import Table, rows_under
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    PORT_MAX,
    SERVERS_SERVICE_ID,
    WARNING,
    Check,
    Node,
    fold,
    weights_error,
)
from registry.values.fields.bounds import Unsigned
from registry.values.leases import (
    LAPSED,
    LEASE_TYPE,
    NOTES_BYTES_MAX,
    Lease,
    lease_check_id,
    lease_node,
)

#: The name of a service and the id of an instance, in lower case.
Key = tuple[str, str]

LEASES: Final = Table("leases", Lease)
LEASES_INDEX: Final = "leases"

#: Each change of a lease wakes the watchers of `LEASES_TOPIC` and of `(LEASE_TOPIC, *key)`.
LEASES_TOPIC: Final = table_topic("leases")
LEASE_TOPIC: Final = "lease"

#: The size limit of a lease. It bounds the answer to a renewal, and the work of expiring many.
LEASE_BYTES_MAX: Final = 64 << 10

_DURATIONS_MS: Final = range(1000, 24 * 3_600_000 + 1)


class Receipt(msgspec.Struct, frozen=True, gc=False):
    """The result of a registration or renewal. The leader fills in all fields but `lease`."""

    lease: Lease | None
    data_id: str = ""
    is_confirmed: bool = True


class LastChange(msgspec.Struct, frozen=True, gc=False):
    """The `index` of the last change of a lease while the servers' data had this `data_id`."""

    data_id: str
    index: Unsigned


#: The last change to any lease, by `data_id`. The table grows by one row with each restore.
LAST_CHANGES: Final = Table("lease-changes", LastChange)


def data_id_of(reader: Reader) -> str:
    return f"{cluster_identity(reader).id} {last_indexes(reader).restore_index}"


def is_confirmed(reader: Reader, lease: Lease) -> bool:
    """Whether the holder has written the lease since the last restore.

    A lease from a snapshot or from an agent's memory may be outdated: its holder may have moved.
    """
    return lease.holder_index >= last_indexes(reader).restore_index


def key_of(name: str, service_id: str) -> Key:
    return fold(name), fold(service_id or name)


def is_in_catalog(reader: Reader, key: Key) -> bool:
    """Whether the lease's instance is still in the catalog. If not, the leader ends the lease."""
    service = get_service(reader, lease_node(key[0]), key[1])
    return service is not None and fold(service.name) == key[0]


def find_lease(reader: Reader, name: str, service_id: str) -> Lease | None:
    """Return a lease, or None. `name` is case-sensitive, like ACL rules."""
    lease = LEASES.get(reader, *(key := key_of(name, service_id)))
    return lease if lease and lease.service.name == name and is_in_catalog(reader, key) else None


def is_in_effect(reader: Reader, lease: Lease) -> bool:
    """Whether the lease is active, so that a renewal needs no write."""
    check = get_check(reader, lease_node(lease.service.name), lease_check_id(lease.service.id))
    shown = check and (check.service_id, check.status, check.notes)
    return not lease.has_lapsed and shown == (lease.service.id, lease.status, lease.notes)


def lease_error(lease: Lease) -> str | None:
    service = lease.service
    if not (service.name and service.address):
        return "a leased service needs a name and an address"
    if fold(service.name) == SERVERS_SERVICE_ID:
        return f'the name "{SERVERS_SERVICE_ID}" is reserved for the servers'
    if not 0 <= service.port <= PORT_MAX:
        return f"Port must be from 0 to {PORT_MAX}"
    if lease.ttl_ms not in _DURATIONS_MS or lease.remove_after_ms not in _DURATIONS_MS:
        return "TTL and RemoveAfter must be from 1s to 24h"
    if not is_one_of(lease.status, (PASSING, WARNING, CRITICAL)):
        return "Status must be passing, warning or critical"
    if len(lease.notes.encode()) > NOTES_BYTES_MAX:
        return f"Notes can have at most {NOTES_BYTES_MAX} bytes"
    if len(msgspec.msgpack.encode(lease)) > LEASE_BYTES_MAX:
        return f"a leased service can have at most {LEASE_BYTES_MAX} bytes"
    return weights_error(service.weights)


class RegisterLease(Command[Receipt], tag="lease-register", frozen=True, kw_only=True):
    """Add or replace a leased instance.

    `lease.registered_ms` is set if an agent repeats a lost registration. A repetition never
    replaces a newer registration.
    """

    lease: Lease
    datacenter: str = ""

    @property
    def key(self) -> Key:
        return key_of(self.lease.service.name, self.lease.service.id)

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        # Pass "" as the node, which skips the permission check on an instance that already has this
        # id. Otherwise another service could block the id by registering it first.
        validate_service_write(permissions, reader, "", self.lease.service)

    def renews(self, reader: Reader) -> Lease | None:
        """Return the stored lease if this registration only renews it, else None.

        That is the case if the registration is identical to the stored lease, or older.
        """
        old = find_lease(reader, self.lease.service.name, self.lease.service.id)
        if old is None or 0 < self.lease.registered_ms <= old.registered_ms:
            return old
        return old if is_confirmed(reader, old) and self._prepared() == _as_given(old) else None

    def _prepared(self) -> Lease | Refused:
        if error := lease_error(self.lease):
            return Refused(error)
        if isinstance(service := catalog.prepare_service(self.lease.service), Refused):
            return service
        service = replace(service, node=lease_node(service.name), create_index=0, modify_index=0)
        return replace(_as_given(self.lease), service=service)

    @override
    def apply(self, tx: Transaction) -> Receipt | Refused:
        if old := self.renews(tx):
            return Receipt(_store(tx, replace(old, has_lapsed=False)))
        if isinstance(lease := self._prepared(), Refused):
            return Refused(lease.reason, "bad-request")
        if refused := self._make_room(tx, lease):
            return refused
        if refused := catalog.set_service(tx, lease.service):
            return Refused(refused.reason, "bad-request")
        registered_ms = min(self.lease.registered_ms or tx.now_ms, tx.now_ms)
        index = 0 if self.lease.registered_ms else tx.index
        return Receipt(_store(tx, replace(lease, registered_ms=registered_ms, holder_index=index)))

    def _make_room(self, tx: Transaction, lease: Lease) -> Refused | None:
        service = lease.service
        if (node := get_node(tx, service.node)) is None:
            return catalog.set_node(tx, Node(node=service.node, datacenter=self.datacenter))
        if node.id:
            return Refused(f"an agent has the node name {service.node}: rename it", "conflict")
        if (other := get_service(tx, service.node, service.id)) and other.name != service.name:
            if fold(other.name) == fold(service.name):
                return Refused("this instance has another spelling of the name", "conflict")
            catalog.delete_service(tx, service.node, service.id)
        return None


class RenewLease(Command[Receipt], tag="lease-renew", frozen=True, kw_only=True):
    """Reactivate a lapsed lease. The leader renews an active lease without the log."""

    service: str
    id: str

    repeatable = True
    authorize = needs("service", "write", "service")

    @property
    def key(self) -> Key:
        return key_of(self.service, self.id)

    def renews(self, reader: Reader) -> Lease | None:
        return find_lease(reader, self.service, self.id)

    @override
    def apply(self, tx: Transaction) -> Receipt:
        lease = self.renews(tx)
        return Receipt(lease and _store(tx, replace(lease, has_lapsed=False)))


#: A leader with leases disabled refuses these commands, since it would never expire the leases.
RENEWAL: Final = NeededStep("renew leases", "leases", (RegisterLease, RenewLease))


class DeregisterLease(Command[bool], tag="lease-deregister", frozen=True, kw_only=True):
    """Remove a leased instance. Returns whether there was one."""

    service: str
    id: str

    authorize = needs("service", "write", "service")

    @override
    def apply(self, tx: Transaction) -> bool:
        if find_lease(tx, self.service, self.id) is None:
            return False
        _remove(tx, key_of(self.service, self.id))
        return True


class ExpireLeases(Command[None], tag="lease-expire", frozen=True, kw_only=True):
    """Mark some leases as lapsed, and remove others unless they have been renewed meanwhile."""

    lapsed: tuple[Key, ...] = ()
    removed: tuple[Key, ...] = ()

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        for key in (*self.lapsed, *self.removed):
            if (lease := LEASES.get(tx, *key)) is None:
                continue
            if not is_in_catalog(tx, key) or (lease.has_lapsed and key in self.removed):
                _remove(tx, key)
            elif key in self.lapsed:
                _store(tx, replace(lease, has_lapsed=True))


class GetLease(Query[Lease | None], tag="lease-get", frozen=True, kw_only=True):
    """Returns one lease, or None. It cannot be used as a blocking query."""

    service: str
    id: str

    authorize = needs("service", "write", "service")
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, Lease | None]:
        lease = find_lease(reader, self.service, self.id)
        return lease.modify_index if lease else 0, lease


def _as_given(lease: Lease) -> Lease:
    return replace(lease, registered_ms=0, holder_index=0, has_lapsed=False, modify_index=0)


def _note_change(tx: Transaction, key: Key) -> None:
    tx.mark_changed(LEASES_INDEX, LEASES_TOPIC, (LEASE_TOPIC, *key))
    LAST_CHANGES.put(tx, LastChange(data_id := data_id_of(tx), tx.index), data_id)


def _store(tx: Transaction, lease: Lease) -> Lease:
    lease, service = replace(lease, modify_index=tx.index), lease.service
    key = key_of(service.name, service.id)
    LEASES.put(tx, lease, *key)
    _note_change(tx, key)
    check = Check(
        check_id=lease_check_id(service.id),
        name="Lease",
        node=service.node,
        service_id=service.id,
        type=LEASE_TYPE,
        status=CRITICAL if lease.has_lapsed else lease.status,
        output=LAPSED if lease.has_lapsed else f"The instance has registered as {lease.status}",
        notes=lease.notes,
    )
    catalog.set_check(tx, check)
    return lease


def _remove(tx: Transaction, key: Key) -> None:
    LEASES.delete(tx, *key)
    _note_change(tx, key)
    name = lease_node(key[0])
    if is_in_catalog(tx, key):
        catalog.delete_service(tx, name, key[1])
    node = get_node(tx, name)
    if node and not node.id and not any(rows_under(tx, SERVICES.key(name), limit=1)):
        catalog.delete_node(tx, name)
