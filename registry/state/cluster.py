"""The identity of the cluster, and of its data.

Two ids are needed because a restore moves data between clusters. The cluster keeps its `id`, so a
copy of production never mixes with production. The data keeps its `origin`, so other datacenters
recognize a primary that was rebuilt from its snapshot.
"""

import uuid
from typing import Annotated, ClassVar, Final, Self, override

import msgspec
from msgspec.structs import replace

from registry.state.acl.declarations import any_token, servers_only, unfiltered
from registry.state.base import Command, Query, Transaction
from registry.state.indexes import INDEXES_KEY, Indexes, last_indexes
from registry.state.tables import Table
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound

TOPIC: Final = table_topic("cluster")


class ClusterIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The ids of a cluster and of its data. Each is a UUID, or "" until it is set."""

    id: str = ""
    #: The id of the cluster in which this data was first created. A restore carries it along.
    origin: str = ""
    #: The `origin` of the primary datacenter whose tokens and policies this datacenter accepts.
    primary_origin: str = ""


_TABLE: Table[ClusterIdentity] = Table("cluster", ClusterIdentity)
IDENTITY_KEY: Final = _TABLE.key("identity")


def cluster_identity(reader: Reader) -> ClusterIdentity:
    return _TABLE.get(reader, "identity") or ClusterIdentity()


def restored_identity(before: ClusterIdentity, backup: ClusterIdentity) -> ClusterIdentity:
    """The identity of a cluster after it has restored a backup."""
    if not backup.origin:
        return before  # a snapshot of Consul has no identity
    return replace(backup, id=before.id)


def _save(tx: Transaction, identity: ClusterIdentity) -> None:
    _TABLE.put(tx, identity, "identity")
    tx.touch(TOPIC)


class CreateIdentity(Command[None], tag="cluster-create", frozen=True, kw_only=True):
    """Give the cluster an id, unless it has one."""

    id: str = ""

    authorize = servers_only

    @override
    def stamped(self, now_ms: int) -> Self:
        return replace(self, now_ms=now_ms, id=str(uuid.uuid4()))

    @override
    def apply(self, tx: Transaction) -> None:
        known = cluster_identity(tx)
        if not known.id:
            _save(tx, replace(known, id=self.id, origin=known.origin or self.id))


class RaiseIndexes(Command[None], tag="cluster-raise-indexes", frozen=True, kw_only=True):
    """Raise the index of every answer after servers without data have replaced a cluster.

    The new servers count from 1 again, so a watch could see a known index with different data and
    miss the change. Does nothing if it has run before, or if a restore has raised the indexes.
    """

    is_slow = True  # applied alone, so that the next entry sees the new index offset
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        known = last_indexes(tx)
        if not known.rebuilt_index and known.restore_index == 1:
            raised = known.raised(tx.index, above=0)
            _save_indexes(tx, replace(raised, rebuilt_index=raised.floor))


#: The highest index of a former cluster that an agent may report. That leaves room for a billion
#: writes before indexes overflow a signed 32-bit integer.
FORMER_INDEX_MAX: Final = 1 << 30


class PassFormerIndex(Command[None], tag="cluster-pass-former-index", frozen=True, kw_only=True):
    """Raise the index of every answer above `index`, which an agent saw in a former cluster."""

    index: Annotated[int, Bound(ge=0, le=FORMER_INDEX_MAX)]

    is_slow = True  # applied alone, so that the next entry sees the new index offset
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if self.index >= (known := last_indexes(tx)).floor:
            _save_indexes(tx, known.raised(tx.index, above=self.index))


def _save_indexes(tx: Transaction, indexes: Indexes) -> None:
    tx.put(INDEXES_KEY, msgspec.msgpack.encode(indexes))


class TrustPrimary(Command[None], tag="cluster-trust-primary", frozen=True, kw_only=True):
    """Record the primary datacenter whose tokens and policies this datacenter accepts."""

    primary_origin: str

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        _save(tx, replace(cluster_identity(tx), primary_origin=self.primary_origin))


class GetOrigin(Query[str], tag="cluster-origin", frozen=True, kw_only=True):
    """Return the id of the cluster in which this data was first created, or "".

    The index of the result is `Indexes.floor`. The query needs no permission, because a primary
    that has lost its data would not know the token.
    """

    ignores_token: ClassVar[bool] = True

    authorize = any_token
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, str]:
        return 0, cluster_identity(reader).origin
