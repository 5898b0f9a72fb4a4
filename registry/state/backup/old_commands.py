"""The restore commands of versions up to 0.2, for logs that still contain them.

The last command rewrites the whole state at once, which blocks a server for seconds.
`registry.state.backup.restore` replaced them, and servers no longer propose them.
"""

from __future__ import annotations

import hashlib

import msgspec

from registry.state.base import Command, Refused, Transaction
from registry.state.topics import ALL
from registry.storage.keys import STATE, encode_parts, encode_u64
from registry.storage.store import prefix_stop
from registry.values.bounds import Unsigned

_STAGED = STATE + encode_parts("restore")
_STOP = prefix_stop(STATE) or b""

_APPLIED = STATE + encode_parts("applied")

_pairs_decoder = msgspec.msgpack.Decoder(list[bytes])


class StageRestore(Command, frozen=True, kw_only=True, tag="restore-stage"):
    """Store one piece: a MessagePack list in which keys and values alternate.

    Piece 0 starts a restore and deletes the pieces of an earlier one.
    """

    number: Unsigned
    pairs: bytes

    def apply(self, tx: Transaction) -> None:
        if self.number == 0:
            _drop(tx, _STAGED, prefix_stop(_STAGED) or b"")
        tx.put(_STAGED + encode_u64(self.number), self.pairs)


class FinishRestore(Command, frozen=True, kw_only=True, tag="restore-finish"):
    """Replace the state with the staged pieces, if there are `count` pieces with this SHA-256."""

    count: Unsigned
    sha256: str

    def apply(self, tx: Transaction) -> Refused | None:
        pieces = [value for _, value in tx.scan(_STAGED, prefix_stop(_STAGED) or b"")]
        if len(pieces) != self.count or digest(pieces) != self.sha256:
            return Refused("another restore came in between; nothing was restored", "conflict")
        _drop(tx, STATE, _STOP)
        for piece in pieces:
            pairs = _pairs_decoder.decode(piece)
            for key, value in zip(pairs[::2], pairs[1::2], strict=True):
                if key != _APPLIED and not key.startswith(_STAGED):
                    tx.put(key, value)
        tx.touch(ALL)
        return None


def digest(pieces: list[bytes]) -> str:
    whole = hashlib.sha256()
    for piece in pieces:
        whole.update(piece)
    return whole.hexdigest()


def _drop(tx: Transaction, start: bytes, stop: bytes) -> None:
    for key in [key for key, _ in tx.scan(start, stop)]:
        if key != _APPLIED:
            tx.delete(key)
