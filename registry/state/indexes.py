"""Keeps the indexes that clients see from falling after a restore or a loss of all data.

Clients remember indexes, but a new Raft log starts at 1 and cannot jump. So the state adds an
offset to log indexes. A timestamp would not do, because many clients read indexes into 32 bits.
"""

from typing import Final

import msgspec
from msgspec.structs import replace

from registry.storage.keys import STATE, decode_u64, encode_parts
from registry.storage.store import Reader

#: The row with the log index of the last applied entry.
APPLIED: Final = STATE + encode_parts("applied")
INDEXES_KEY: Final = STATE + encode_parts("restored-indexes")


class Indexes(msgspec.Struct, frozen=True, array_like=True):
    """How the indexes that clients see relate to those of the log."""

    #: Added to each log index.
    offset: int = 0
    #: The lowest index that any answer may have.
    floor: int = 1
    #: The index of the last restore, or 1.
    restore_index: int = 1
    #: The index at which servers without data replaced a cluster, or 0. A restore resets it.
    rebuilt_index: int = 0

    def raised(self, index: int, above: int) -> Indexes:
        """Return a copy whose offset makes the current `index` appear higher than `above`.

        The resulting index also becomes the new `floor`.
        """
        floor = max(index, above + 1)
        return replace(self, offset=self.offset + floor - index, floor=floor)


decode_indexes = msgspec.msgpack.Decoder(Indexes).decode


def last_indexes(reader: Reader) -> Indexes:
    raw = reader.get(INDEXES_KEY)
    return Indexes() if raw is None else decode_indexes(raw)


def state_index(reader: Reader) -> int:
    """The index of the last applied entry, as clients see it."""
    return decode_u64(reader.get(APPLIED) or b"") + last_indexes(reader).offset
