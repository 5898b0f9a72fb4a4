"""Holds the parts of a release that is too large for one entry of the log (`plan/log_entry.py`).

    config-pieces  number -> Piece

The table has the pieces of at most one release. Nothing reads them but the release's own command,
which names them by their digest and deletes them. So an election leaves no half of a release. The
leader deletes the pieces that no release has taken, because they may hold passwords.
"""

from typing import Annotated, Final, override

import msgspec

from registry.appconfig.files.profile_selection import digest_of
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Transaction
from registry.state.tables import Table, UnfinishedRows, rows_under
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound

#: The most pieces of a release. All servers decompress them while other writes wait.
PIECES_MAX: Final = 16


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    data: bytes


PIECES: Final = Table("config-pieces", Piece)
UNFINISHED: Final = UnfinishedRows(PIECES.prefix)


class StorePiece(Command[None], tag="config-release-piece", frozen=True, kw_only=True):
    """Store a piece of the next large release. The first piece replaces all earlier ones.

    An empty first piece only deletes them.
    """

    number: Annotated[int, Bound(ge=0, le=PIECES_MAX - 1)]
    data: bytes

    level = 7
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if self.number == 0:
            _delete_all(tx)
        if self.data:
            PIECES.put(tx, Piece(self.data), _part_of(self.number))


def take_pieces(tx: Transaction, digest: str) -> bytes | None:
    """Delete the pieces and return them joined, or return None if they have another digest."""
    data = b"".join(each.data for each in PIECES.scan(tx))
    if digest_of(data) != digest:
        return None
    _delete_all(tx)
    return data


def has_pieces(reader: Reader) -> bool:
    return any(rows_under(reader, PIECES.prefix, limit=1))


def _delete_all(tx: Transaction) -> None:
    for part in map(_part_of, range(PIECES_MAX)):
        if tx.get(PIECES.key(part)) is not None:
            PIECES.delete(tx, part)


def _part_of(number: int) -> str:
    return f"{number:02}"
