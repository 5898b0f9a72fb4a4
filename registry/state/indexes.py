"""The row that keeps indexes from falling at a restore (`registry.state.backup.restore`)."""

from __future__ import annotations

import msgspec

from registry.storage.keys import STATE, encode_parts
from registry.storage.store import Reader

INDEXES_KEY = STATE + encode_parts("restored-indexes")


class Indexes(msgspec.Struct, frozen=True, array_like=True):
    """The effect of the last restore on the indexes that clients see.

    `offset` is added to log indexes. `floor` is the index of the restore; no answer has a lower
    index. `RaiseIndexes` sets only the offset, and no answer has a lower index than that either.
    """

    offset: int = 0
    floor: int = 1

    @property
    def rebuilt_ms(self) -> int:
        """When blank servers replaced a former cluster; 0 if not, or after a restore."""
        return 0 if self.floor > 1 else self.offset


_decode_indexes = msgspec.msgpack.Decoder(Indexes).decode


def last_indexes(reader: Reader) -> Indexes:
    raw = reader.get(INDEXES_KEY)
    return Indexes() if raw is None else _decode_indexes(raw)
