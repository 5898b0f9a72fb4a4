"""Makes a prepared release fit into the log, or refuses it.

Besides its files, a release stores their parsed form and a revision for each application. That can
take several times the size of the upload. If it does not fit into one entry, its large fields are
compressed together, and precede the release in the log as chunks (`store/chunks.py`).
"""

import asyncio
import zlib
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.appconfig.files.profile_selection import digest_of
from registry.appconfig.uploads import PACKED_LIMIT, too_large
from registry.errors import Rejected
from registry.features.appconfig.store.apply_release import BULK_FIELDS, Prepared
from registry.features.appconfig.store.chunks import CHUNKS_MAX, StoreChunk, has_chunks
from registry.state.base import Refused, WriteCommand
from registry.state.limits import USUAL_ENTRY_BYTES
from registry.storage.store import Reader
from registry.values.fields.levels import need_of

#: The room in the entry for what is added later, such as the message and the author.
_PREPARED_BYTES_MAX: Final = USUAL_ENTRY_BYTES - (8 << 10)
_CHUNK_BYTES: Final = 1 << 20


class Packed(NamedTuple):
    prepared: Prepared
    chunks: Sequence[bytes] = ()


def packed(prepared: Prepared, level: int, file_sizes: Mapping[str, int]) -> Packed:
    """Return a form of the release that fits. Raises `InvalidInput` if there is none.

    `level` is the cluster's feature level, and `file_sizes` has the new files' bytes by path.
    """
    if _fits(prepared):
        return Packed(prepared)
    # The check of an entry's level cannot look into the chunks.
    if level < max(StoreChunk.level, need_of(prepared).level):
        raise too_large(PACKED_LIMIT, file_sizes)
    bulk = Prepared(**{name: getattr(prepared, name) for name in BULK_FIELDS})
    data = zlib.compress(msgspec.msgpack.encode(bulk), level=1)
    emptied = {name: getattr(Prepared(), name) for name in BULK_FIELDS}
    rest = replace(prepared, **emptied, chunks=digest_of(data))
    if len(data) > (limit := CHUNKS_MAX * _CHUNK_BYTES) or not _fits(rest):
        raise too_large(f"{limit >> 20} MiB when it is parsed and stored", file_sizes)
    return Packed(rest, [data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES)])


def _fits(prepared: Prepared) -> bool:
    return len(msgspec.msgpack.encode(prepared)) <= _PREPARED_BYTES_MAX


class ChunkSender:
    """Proposes the chunks of one release at a time. A release without chunks never waits."""

    def __init__(self, propose: WriteCommand) -> None:
        self._propose = propose
        self._turn = asyncio.Lock()
        self._may_have_leftovers = asyncio.Event()

    @asynccontextmanager
    async def sent(self, chunks: Sequence[bytes]) -> AsyncIterator[None]:
        """Store the chunks. The block proposes their release, before others may replace them.

        Raises `Rejected` if a chunk is refused.
        """
        if not chunks:
            yield
            return
        async with self._turn:
            try:
                for number, data in enumerate(chunks):
                    await self._store(number, data)
                yield
            finally:
                self._may_have_leftovers.set()

    async def delete_leftovers(self, reader: Reader) -> None:
        """Delete the chunks of failed releases, also those of a former leader, until cancelled."""
        if has_chunks(reader):
            self._may_have_leftovers.set()
        while await self._may_have_leftovers.wait():
            async with self._turn:
                self._may_have_leftovers.clear()
                # Do not look first: the chunk of a cancelled release may still be on its way.
                await self._store(0, b"")

    async def _store(self, number: int, data: bytes) -> None:
        if isinstance(result := await self._propose(StoreChunk(number=number, data=data)), Refused):
            raise Rejected(result.reason)
