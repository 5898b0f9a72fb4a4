"""The restore commands of versions up to 0.2, for logs that still contain them.

The last command rewrites the whole state at once, which blocks a server for seconds.
`registry.state.backup.restore` replaced them, and servers no longer propose them.
"""

from __future__ import annotations

import hashlib

import msgspec

from registry.state.access import (
    needs,
)
from registry.state.backup.restore import APPLIED, CONFLICT, OLD_PIECES
from registry.state.base import Command, Refused, Transaction
from registry.state.tables import rows_under
from registry.state.topics import ALL
from registry.storage.keys import STATE, encode_u64
from registry.storage.store import prefix_stop
from registry.values.bounds import Unsigned

_pairs_decoder = msgspec.msgpack.Decoder(list[bytes])


class StageRestore(Command, frozen=True, kw_only=True, tag="restore-stage"):
    """Store one piece: a MessagePack list in which keys and values alternate.

    Piece 0 starts a restore and deletes the pieces of an earlier one.
    """

    number: Unsigned
    pairs: bytes

    authorize = needs("acl", "write")

    def apply(self, tx: Transaction) -> None:
        if self.number == 0:
            _drop(tx, OLD_PIECES)
        tx.put(OLD_PIECES + encode_u64(self.number), self.pairs)


class FinishRestore(Command, frozen=True, kw_only=True, tag="restore-finish"):
    """Replace the state with the staged pieces, if there are `count` pieces with this SHA-256."""

    count: Unsigned
    sha256: str

    authorize = needs("acl", "write")

    def apply(self, tx: Transaction) -> Refused | None:
        pieces = [value for _, value in rows_under(tx, OLD_PIECES)]
        if len(pieces) != self.count or hashlib.sha256(b"".join(pieces)).hexdigest() != self.sha256:
            return CONFLICT
        _drop(tx, STATE)
        for piece in pieces:
            pairs = _pairs_decoder.decode(piece)
            for key, value in zip(pairs[::2], pairs[1::2], strict=True):
                if key != APPLIED and not key.startswith(OLD_PIECES):
                    tx.put(key, value)
        tx.touch(ALL)
        return None


def _drop(tx: Transaction, prefix: bytes) -> None:
    for key in [key for key, _ in tx.scan(prefix, prefix_stop(prefix))]:
        if key != APPLIED:
            tx.delete(key)
