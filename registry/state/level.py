"""The feature level of the state.

It switches shared functions to new behaviour on all servers at once. A command in the log must keep
its meaning; otherwise servers of different versions reach different states. A function that many
commands use can still change: when all servers have the new version, the leader raises the level of
the state with a command. The function checks the level.

    2   a session that ends with many locks releases them in pieces (`kv.release_keys`);
        the size of reads in transactions that write is limited (`txn`)
    3   the times of changes are recorded (`times`); agents receive orders (`orders`)
"""

from __future__ import annotations

from typing import ClassVar, Final

from registry.state.access import (
    servers_only,
)
from registry.state.base import Command, Transaction
from registry.state.tables import u64_row
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader
from registry.values.bounds import Unsigned

_TABLE = STATE + encode_parts("level")
_LEVEL = _TABLE + b"state"

PLAIN_ROWS: Final = {_TABLE: u64_row}


def has_level(reader: Reader, level: int) -> bool:
    raw = reader.get(_LEVEL)
    return raw is not None and decode_u64(raw) >= level


class RaiseLevel(Command, tag="state-level", frozen=True, kw_only=True):
    """Raise the level of the state, which never falls. Returns True."""

    level: ClassVar[int] = 2

    to: Unsigned

    authorize = servers_only

    def apply(self, tx: Transaction) -> bool:
        if not has_level(tx, self.to):
            tx.put(_LEVEL, encode_u64(self.to))
        return True
