"""Stores the chunks into which `plan/release_splitter.py` has split a large release.

    config-pieces  number -> Chunk

The table has the chunks of at most one release. Nothing reads them but the release's own command,
which names them by their digest and deletes them. So an election leaves no half of a release. The
leader deletes the chunks that no release has taken, because they may hold passwords.
"""

from typing import Annotated, Final, override

import msgspec

from registry.appconfig.files.profile_selection import digest_of
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Transaction
from registry.state.tables import Table, UnfinishedRows, rows_under
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound

#: The most chunks of a release. All servers decompress them while other writes wait.
CHUNKS_MAX: Final = 16


class Chunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    data: bytes


CHUNKS: Final = Table("config-pieces", Chunk)
UNFINISHED: Final = UnfinishedRows(CHUNKS.prefix)


class StoreChunk(Command[None], tag="config-release-piece", frozen=True, kw_only=True):
    """Store a chunk of the next large release. The first chunk replaces all earlier ones.

    An empty first chunk only deletes them.
    """

    number: Annotated[int, Bound(ge=0, le=CHUNKS_MAX - 1)]
    data: bytes

    level = 7
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if self.number == 0:
            _delete_all(tx)
        if self.data:
            CHUNKS.put(tx, Chunk(self.data), _part_of(self.number))


def take_chunks(tx: Transaction, digest: str) -> bytes | None:
    """Delete the chunks and return them joined, or return None if they have another digest."""
    data = b"".join(each.data for each in CHUNKS.scan(tx))
    if digest_of(data) != digest:
        return None
    _delete_all(tx)
    return data


def has_chunks(reader: Reader) -> bool:
    return any(rows_under(reader, CHUNKS.prefix, limit=1))


def _delete_all(tx: Transaction) -> None:
    for part in map(_part_of, range(CHUNKS_MAX)):
        if tx.get(CHUNKS.key(part)) is not None:
            CHUNKS.delete(tx, part)


def _part_of(number: int) -> str:
    return f"{number:02}"
