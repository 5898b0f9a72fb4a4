"""The tombstones and lock delays of keys, by the time at which `KvPurge` removes them.

kv-expiry     u64 ms, kind, key   -> nothing
"""

from typing import Final

from registry.state.base import (
    Transaction,
)
from registry.state.tables import (
    PlainRows,
    rows_under,
)
from registry.storage.keys import STATE, decode_u64, encode_parts, encode_u64
from registry.storage.store import Reader

#: How long a deleted key's tombstone is kept. Meanwhile it counts for the index of listings.
TOMBSTONE_TTL_MS: Final = 15 * 60 * 1000
EXPIRY = STATE + encode_parts("kv-expiry")

TOMBSTONE_DUE = b"t"
TREE_DUE = b"p"
DELAY_DUE = b"d"
DELAYED_DUE = b"k"


def _read_due(key: bytes, value: bytes) -> int:
    if key[8:9] not in (TOMBSTONE_DUE, TREE_DUE, DELAY_DUE, DELAYED_DUE):
        raise ValueError("neither a tombstone nor a lock delay")
    return 0


def next_purge_ms(reader: Reader) -> int | None:
    """When the next tombstone or lock delay expires, in ms since 1970, or None."""
    for row, _ in rows_under(reader, EXPIRY, limit=1):
        return decode_u64(row[:8])
    return None


def purge_later(tx: Transaction, due_ms: int, kind: bytes, key: bytes) -> None:
    tx.put(EXPIRY + encode_u64(due_ms) + kind + key, b"")


PLAIN_ROWS: Final = PlainRows({EXPIRY: _read_due})
