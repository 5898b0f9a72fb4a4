"""The row that says that the servers have lost data, and whether the catalog is still *cold*.

A cold catalog may lack what the agents know, so its reads wait and views keep their results. A
restore and `MarkCold` make it cold, and the leader ends that with `MarkWarm`
(`registry.server.cluster.warm_up`). So all servers see both changes at the same index.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Transaction
from registry.state.catalog.records import WARM_TOPIC
from registry.state.tables import Table
from registry.state.topics import ALL
from registry.storage.store import Reader

#: In a "rebuild", blank servers have replaced a former cluster. A "recovery" is by `peers.json`.
LossCause = Literal["", "restore", "rebuild", "recovery"]


class DataLoss(msgspec.Struct, frozen=True, kw_only=True):
    """The last loss. The default value stands for a cluster that has had none."""

    cause: LossCause = ""
    index: int = 0
    is_cold: bool = False


#: A row whose key starts with "restore" is not taken from a backup.
_TABLE: Table[DataLoss] = Table("restored-loss", DataLoss)
LOSS_KEY: Final = _TABLE.key("last")


def last_loss(reader: Reader) -> DataLoss:
    return _TABLE.get(reader, "last") or DataLoss()


class MarkCold(Command, tag="catalog-mark-cold", frozen=True, kw_only=True):
    """Record a loss. Many agents report one rebuild, so it counts once."""

    cause: Literal["rebuild", "recovery"]

    authorize = servers_only

    def apply(self, tx: Transaction) -> None:
        if not self.cause == last_loss(tx).cause == "rebuild":
            loss = DataLoss(cause=self.cause, index=tx.index, is_cold=True)
            _TABLE.put(tx, loss, "last")
            tx.touch(ALL)  # no cached answer may be used


class MarkWarm(Command, tag="catalog-mark-warm", frozen=True, kw_only=True):
    """End the wait after the loss with this index, unless another loss has followed."""

    loss_index: int

    authorize = servers_only

    def apply(self, tx: Transaction) -> None:
        loss = last_loss(tx)
        if loss.is_cold and loss.index == self.loss_index:
            _TABLE.put(tx, replace(loss, is_cold=False), "last")
            tx.touch(WARM_TOPIC)
