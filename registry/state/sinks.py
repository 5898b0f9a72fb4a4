"""The cursors of cluster-wide change sinks: the last change that each of them received.

They are replicated, so that a new leader continues where the last one stopped.
"""

from typing import override

import msgspec

from registry.state.acl.declarations import (
    servers_only,
)
from registry.state.base import Command, Transaction
from registry.state.changes import LAST, Cursor
from registry.state.tables import Table
from registry.state.topics import table_topic
from registry.storage.store import Reader

TOPIC = table_topic("change-sinks")


class SinkCursor(msgspec.Struct, frozen=True, array_like=True):
    """Records that the change sink `name` has received all changes up to and including `cursor`."""

    name: str
    cursor: Cursor


_TABLE: Table[SinkCursor] = Table("change-sinks", SinkCursor)


class AdvanceSink(Command[bool], frozen=True, kw_only=True, tag="sink-advance"):
    """Move a sink's cursor forward. A lower cursor is ignored and returns False, so a late proposal
    of a former leader does no harm."""

    name: str
    cursor: Cursor

    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> bool:
        known = _TABLE.get(tx, self.name)
        # Never move backwards, unless the stored cursor is beyond the current index. Such a cursor
        # came from the backup of another cluster.
        if known is not None and self.cursor <= known.cursor <= Cursor(tx.index, LAST):
            return False
        _TABLE.put(tx, SinkCursor(self.name, self.cursor), self.name)
        tx.touch(TOPIC)
        return True


def sink_cursor(reader: Reader, name: str) -> Cursor | None:
    """The cursor of a sink, or None if it has received no changes yet."""
    found = _TABLE.get(reader, name)
    return found.cursor if found else None
