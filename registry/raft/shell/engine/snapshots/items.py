"""The snapshot in an engine: its items, and how a server writes and loads them.

    snapshot                  the manifest: names the one snapshot that counts
    pieces/<epoch>/<id>/<n>   the bytes of `Machine.dump`, cut up and compressed

The pieces are written first and the manifest last, so the engine has a complete snapshot at every
moment. `compaction` decides when. All calls raise `EngineUnavailable`.
"""

import asyncio
import hashlib
import zlib
from collections.abc import Callable, Iterable, Iterator

import msgspec

from registry.errors import Corrupt
from registry.hooks import LogTrimmed
from registry.raft.messages import SnapshotMeta
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.leader_snapshots import applied_meta, throttled
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.snapshots import IncomingSnapshot
from registry.runtime.compression import LEVEL, fast_zlib

MANIFEST_KEY = "snapshot"
PIECES = "pieces/"

#: A snapshot is stored in pieces of this size, before compression. They are small because appends
#: wait while the engine syncs a piece.
_PIECE_BYTES = 512 << 10


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the snapshot in an engine. It is stored as JSON."""

    cluster_id: str
    meta: SnapshotMeta
    epoch: int  # the lease epoch of the leader that wrote the snapshot
    pieces: int

    @property
    def position(self) -> int:
        """The position of the snapshot's last entry in the engine's log."""
        return self.meta.configuration.log_generation.position_of(self.meta.index)

    @property
    def keys(self) -> list[str]:
        return [_piece_key(self.epoch, self.meta, number) for number in range(self.pieces)]


def _piece_key(epoch: int, meta: SnapshotMeta, number: int) -> str:
    return f"{PIECES}{epoch}/{meta.id}/{number}"


def epoch_of(piece_key: str) -> int:
    return int(piece_key.split("/")[1])


async def read_manifest(engine: LogConnection) -> Manifest | None:
    """Return the manifest, or None if it is missing or unreadable."""
    item = await engine.get(MANIFEST_KEY)
    try:
        return msgspec.json.decode(item.value, type=Manifest) if item else None
    except msgspec.DecodeError:
        return None


async def is_usable(engine: LogConnection, manifest: Manifest) -> bool:
    """Whether the engine has the whole snapshot, and the log from the snapshot's last entry on.

    A failover may lose pieces, or bring back an old manifest whose later entries are trimmed.
    """
    try:
        found = await engine.read(manifest.position)
    except LogTrimmed:
        return False
    keys = await engine.versions(PIECES)
    return bool(found) and all(key in keys for key in manifest.keys)


async def is_intact(engine: LogConnection, parts: ShellParts, manifest: Manifest) -> bool:
    """Read all pieces of the snapshot, and return whether they match its checksum."""
    digest = hashlib.sha256()

    def add(piece: bytes) -> None:
        digest.update(_decompressed(piece))

    for key in manifest.keys:
        if (item := await engine.get(key)) is None:
            return False
        try:
            await _in_thread(parts, add, item.value)
        except zlib.error:
            return False
    return digest.hexdigest() == manifest.meta.checksum


def _decompressed(piece: bytes) -> bytes:
    return zlib.decompressobj().decompress(piece, _PIECE_BYTES)


async def write_pieces(
    engine: LogConnection, parts: ShellParts, cluster_id: str, epoch: int
) -> Manifest | None:
    """Write the applied state in pieces, and return its manifest; None if we lost the lease."""
    meta = applied_meta(parts)
    view = parts.store.snapshot()
    digest = hashlib.sha256()
    size = 0
    count = 0

    def compressed() -> Iterator[bytes]:
        nonlocal size
        for piece in _cut(parts.machine.dump(view)):
            digest.update(piece)
            size += len(piece)
            yield fast_zlib.compress(piece, LEVEL)

    pieces = throttled(compressed(), lambda: False)
    try:
        while piece := await _in_thread(parts, next, pieces, b""):
            if not await engine.put(_piece_key(epoch, meta, count), piece, epoch=epoch):
                return None
            count += 1
    finally:
        parts.executor.submit(view.close)  # close in the thread that may still be reading it
    meta = msgspec.structs.replace(meta, size=size, checksum=digest.hexdigest())
    return Manifest(cluster_id=cluster_id, meta=meta, epoch=epoch, pieces=count)


def _cut(chunks: Iterable[bytes]) -> Iterator[bytes]:
    rest = bytearray()
    for chunk in chunks:
        rest += chunk
        while len(rest) > _PIECE_BYTES:
            yield bytes(rest[:_PIECE_BYTES])
            del rest[:_PIECE_BYTES]
    yield bytes(rest)


async def download(engine: LogConnection, parts: ShellParts, manifest: Manifest) -> None:
    """Copy the snapshot into `parts.snapshots`.

    Also raises `Corrupt` if it is damaged, and `StorageError` if the local disk fails.
    """

    async def get(key: str) -> bytes:
        if (item := await engine.get(key)) is None:
            raise engine.error(f"its snapshot {manifest.meta.id} was replaced, or lacks a piece")
        return item.value

    incoming = await _in_thread(parts, parts.snapshots.receive, manifest.meta)
    try:
        for key in manifest.keys:
            await _in_thread(parts, _write_piece, incoming, await get(key))
    except BaseException:
        parts.executor.submit(incoming.abort)
        raise
    await _in_thread(parts, incoming.finish)


def _write_piece(incoming: IncomingSnapshot, piece: bytes) -> None:
    try:
        incoming.write(_decompressed(piece))
    except zlib.error as error:
        raise Corrupt(f"snapshot {incoming.meta.id} is damaged: {error}") from error


async def _in_thread[T](parts: ShellParts, job: Callable[..., T], *arguments: object) -> T:
    return await asyncio.get_running_loop().run_in_executor(parts.executor, job, *arguments)
