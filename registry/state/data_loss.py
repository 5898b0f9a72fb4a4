"""Records that the servers have lost data, so that they do not serve an incomplete catalog.

After a loss the catalog is incomplete: it may lack services until the agents have synced again.
Meanwhile catalog reads wait, and agents keep their cached results. A restore or `MarkIncomplete`
starts this period, and the leader ends it with `MarkComplete` (`registry.server.cluster.resync`).
"""

from typing import Final, Literal, override

import msgspec
from msgspec.structs import replace

from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Transaction
from registry.state.catalog.records import COMPLETE_TOPIC
from registry.state.tables import Table
from registry.state.topics import ALL
from registry.storage.store import Reader

#: Why data was lost. "rebuild" means that servers without data replaced the cluster, and "recovery"
#: that an operator used `peers.json`.
LossCause = Literal["", "restore", "rebuild", "recovery"]


class DataLoss(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's most recent data loss. The defaults mean that it never lost data."""

    cause: LossCause = ""
    index: int = 0
    is_incomplete: bool = msgspec.field(default=False, name="is_cold")


#: The table's name starts with "restore" on purpose: a backup's rows in such tables are not
#: restored.
_TABLE: Table[DataLoss] = Table("restored-loss", DataLoss)
LOSS_KEY: Final = _TABLE.key("last")


def last_loss(reader: Reader) -> DataLoss:
    return _TABLE.get(reader, "last") or DataLoss()


class MarkIncomplete(Command[None], tag="catalog-mark-cold", frozen=True, kw_only=True):
    """Record a data loss, which makes catalog reads wait.

    Repeated reports of a rebuild are ignored.
    """

    cause: Literal["rebuild", "recovery"]

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if not self.cause == last_loss(tx).cause == "rebuild":
            loss = DataLoss(cause=self.cause, index=tx.index, is_incomplete=True)
            _TABLE.put(tx, loss, "last")
            tx.touch(ALL)  # invalidate all cached results


class MarkComplete(Command[None], tag="catalog-mark-warm", frozen=True, kw_only=True):
    """Let catalog reads resume, unless there was another data loss after `loss_index`."""

    loss_index: int

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        loss = last_loss(tx)
        if loss.is_incomplete and loss.index == self.loss_index:
            _TABLE.put(tx, replace(loss, is_incomplete=False), "last")
            tx.touch(COMPLETE_TOPIC)
