"""A digest of each table of the state, by which servers compare their copies.

The digests cover the whole replicated key range, which must be equal on all servers at the same
index. Servers of different versions compare their digests, so the computation must never change.
"""

import hashlib
import re
import struct
from collections.abc import Iterable
from typing import Final

from registry.state.backup.dump import STATE_STOP
from registry.storage.keys import STATE
from registry.storage.store import Reader

#: The prefix of a *mark*: a log entry that tells each server to compute its digests. The id of the
#: comparison follows the prefix.
MARK: Final = b"digest:"

#: The table name reported for rows that belong to no table. It avoids showing a damaged key.
NO_TABLE: Final = "(no table)"

#: A damaged state may seem to have any number of tables. Beyond this many, rows count as
#: `NO_TABLE`.
TABLES_MAX: Final = 500

#: One call of `advance` reads about `_STEP_BYTES`. Each row counts `_ROW_COST_BYTES` extra.
_STEP_BYTES, _ROW_COST_BYTES = 8 << 20, 400

_TABLE = re.compile(re.escape(STATE) + rb"([a-z0-9._-]{1,64})\x00\x00")
_lengths = struct.Struct(">II").pack


class StateDigest:
    """Computes the digests of a snapshot in steps. Use it from one thread at a time."""

    def __init__(self) -> None:
        #: The number of rows read so far.
        self.rows = 0
        self._next_key = STATE
        self._hashes: dict[str, hashlib._Hash] = {}

    def advance(self, snapshot: Reader) -> dict[str, bytes] | None:
        """Hash the next rows. Returns each non-empty table's SHA-256 when done, until then None."""
        if self._add(snapshot.scan(self._next_key, STATE_STOP)):
            return {table: each.digest() for table, each in self._hashes.items()}
        return None

    def _add(self, rows: Iterable[tuple[bytes, bytes]]) -> bool:
        size = 0
        prefix = b""
        for key, value in rows:
            if size >= _STEP_BYTES:
                self._next_key = key
                return False
            if not (prefix and key.startswith(prefix)):
                prefix, table = self._table_of(key)
                update = self._hashes.setdefault(table, hashlib.sha256()).update
            update(_lengths(len(key), len(value)) + key)
            update(value)
            size += _ROW_COST_BYTES + len(value)
            self.rows += 1
        return True

    def _table_of(self, key: bytes) -> tuple[bytes, str]:
        """The prefix and the name of a row's table."""
        if found := _TABLE.match(key):
            name = found[1].decode()
            if name in self._hashes or len(self._hashes) < TABLES_MAX:
                return found[0], name
        return b"", NO_TABLE
