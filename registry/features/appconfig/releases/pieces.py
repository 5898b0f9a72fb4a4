"""Holds the parts of a release that is too large for one entry of the log (`packing.py`).

    config-pieces  number -> Piece

The table has the pieces of at most one release. Nothing reads them but the release's own command,
which names them by their digest and deletes them. So an election leaves no half of a release.
"""

from typing import Annotated, Final, override

import msgspec

from registry.features.appconfig.files.content import digest_of
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Transaction
from registry.state.tables import Table
from registry.values.fields.bounds import Bound

#: The most pieces of a release. All servers decompress them while other writes wait.
PIECES_MAX: Final = 16
#: A release whose first piece is this old has failed, so any other release deletes its pieces.
_ABANDONED_MS: Final = 600_000


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    time_ms: int
    data: bytes


PIECES: Final = Table("config-pieces", Piece)


class StorePiece(Command[None], tag="config-release-piece", frozen=True, kw_only=True):
    """Store a piece of the next large release. The first piece replaces all earlier ones."""

    number: Annotated[int, Bound(ge=0, le=PIECES_MAX - 1)]
    data: bytes

    level = 7
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if self.number == 0:
            _delete_all(tx)
        PIECES.put(tx, Piece(tx.now_ms, self.data), _part_of(self.number))


def take_pieces(tx: Transaction, digest: str) -> bytes | None:
    """Delete the pieces and return them joined, or return None if they have another digest."""
    data = b"".join(each.data for each in PIECES.scan(tx))
    if digest_of(data) != digest:
        return None
    _delete_all(tx)
    return data


def delete_abandoned_pieces(tx: Transaction) -> None:
    if (first := PIECES.get(tx, _part_of(0))) and tx.now_ms - first.time_ms > _ABANDONED_MS:
        _delete_all(tx)


def _delete_all(tx: Transaction) -> None:
    for part in map(_part_of, range(PIECES_MAX)):
        if tx.get(PIECES.key(part)) is not None:
            PIECES.delete(tx, part)


def _part_of(number: int) -> str:
    return f"{number:02}"
