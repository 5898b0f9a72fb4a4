"""The feature level of the state.

It switches shared functions to new behaviour on all servers at once. A command in the log must keep
its meaning; otherwise servers of different versions reach different states. A function that many
commands use can still change: when all servers have the new version, the leader raises the level of
the state with a command. The function checks the level.

    2   a session that ends with many locks releases them in pieces (`kv.release_keys`);
        the size of reads in transactions that write is limited (`txn`)
    3   the times of changes are recorded (`times`); agents receive orders (`orders`)
    6   the cluster has an identity (`cluster`);
        reads have the index of their subject (`subjects`); checks follow changes of their service
    7   access control has a read-only policy, more names and lifetimes, and keeps orders (`acl`);
        KV values may make an entry larger than usual (`limits`)
"""

from __future__ import annotations

from typing import ClassVar, Final

from registry.errors import NewerFormat
from registry.state.access import (
    servers_only,
)
from registry.state.base import FEATURE_LEVEL, SEGMENTS_LEVEL, Command, Transaction
from registry.state.tables import u64_row
from registry.state.topics import table_topic
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader
from registry.values.bounds import Unsigned

_TABLE = STATE + encode_parts("level")
LEVEL_KEY = _TABLE + b"state"
LEVEL_TOPIC: Final = table_topic("level")

SUBJECTS_LEVEL: Final = 6
#: The named index that stands for all changes before the state had this level.
SUBJECTS_SINCE: Final = "subjects-since"


def _level_error(raw: bytes) -> str | None:
    if (level := decode_u64(raw)) <= FEATURE_LEVEL:
        return None
    return (
        f"the state has feature level {level}, this version has {FEATURE_LEVEL}: "
        "run the newer version"
    )


def _level_row(key: bytes, value: bytes) -> int:
    index = u64_row(key, value)
    if error := _level_error(value):
        raise ValueError(error)
    return index


PLAIN_ROWS: Final = {_TABLE: _level_row}


def validate_state_level(reader: Reader, where: str) -> None:
    """Raise `NewerFormat` if this version would apply commands differently from newer servers."""
    if error := _level_error(reader.get(LEVEL_KEY) or b""):
        raise NewerFormat(f"{where}: {error}")


def needed_level(row: bytes | None) -> int:
    """The lowest level of a server that can hold a state with this row at `LEVEL_KEY`."""
    level = decode_u64(row) if row else 1
    # Segments change the log, but no command or row.
    return level - 1 if level == SEGMENTS_LEVEL else level


def has_level(reader: Reader, level: int) -> bool:
    raw = reader.get(LEVEL_KEY)
    return raw is not None and decode_u64(raw) >= level


class RaiseLevel(Command, tag="state-level", frozen=True, kw_only=True):
    """Raise the level of the state, which never falls. Returns True."""

    level: ClassVar[int] = 2

    to: Unsigned

    authorize = servers_only

    def apply(self, tx: Transaction) -> bool:
        if self.to >= SUBJECTS_LEVEL and not has_level(tx, SUBJECTS_LEVEL) and tx.has_indexes():
            tx.mark_changed(SUBJECTS_SINCE)
        if not has_level(tx, self.to):
            tx.put(LEVEL_KEY, encode_u64(self.to))
            tx.touch(LEVEL_TOPIC)
        return True
