"""The snapshot in an engine: its items, and how a server writes and loads them.

    snapshot                  the manifest: names the one snapshot that counts
    pieces/<epoch>/<id>/<n>   the bytes of `Machine.dump`, cut up and compressed

The chunks are written first and the manifest last, so the engine has a complete snapshot at every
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
CHUNKS = "pieces/"

#: A snapshot is stored in chunks of this size, before compression. They are small because appends
#: wait while the engine syncs a chunk.
_CHUNK_BYTES = 512 << 10


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the snapshot in an engine. It is stored as JSON."""

    cluster_id: str
    meta: SnapshotMeta
    epoch: int  # the lease epoch of the leader that wrote the snapshot
    chunks: int = msgspec.field(name="pieces")

    @property
    def position(self) -> int:
        """The position of the snapshot's last entry in the engine's log."""
        return self.meta.configuration.log_generation.position_of(self.meta.index)

    @property
    def keys(self) -> list[str]:
        return [_chunk_key(self.epoch, self.meta, number) for number in range(self.chunks)]


def _chunk_key(epoch: int, meta: SnapshotMeta, number: int) -> str:
    return f"{CHUNKS}{epoch}/{meta.id}/{number}"


def epoch_of(chunk_key: str) -> int:
    return int(chunk_key.split("/")[1])


async def read_manifest(engine: LogConnection) -> Manifest | None:
    """Return the manifest, or None if it is missing or unreadable."""
    item = await engine.get(MANIFEST_KEY)
    try:
        return msgspec.json.decode(item.value, type=Manifest) if item else None
    except msgspec.DecodeError:
        return None


async def is_usable(engine: LogConnection, manifest: Manifest) -> bool:
    """Whether the engine has the whole snapshot, and the log from the snapshot's last entry on.

    A failover may lose chunks, or bring back an old manifest whose later entries are trimmed.
    """
    try:
        found = await engine.read(manifest.position)
    except LogTrimmed:
        return False
    keys = await engine.versions(CHUNKS)
    return bool(found) and all(key in keys for key in manifest.keys)


async def is_intact(engine: LogConnection, parts: ShellParts, manifest: Manifest) -> bool:
    """Read all chunks of the snapshot, and return whether they match its checksum."""
    digest = hashlib.sha256()

    def add(chunk: bytes) -> None:
        digest.update(_decompressed(chunk))

    for key in manifest.keys:
        if (item := await engine.get(key)) is None:
            return False
        try:
            await _in_thread(parts, add, item.value)
        except zlib.error:
            return False
    return digest.hexdigest() == manifest.meta.checksum


def _decompressed(chunk: bytes) -> bytes:
    return zlib.decompressobj().decompress(chunk, _CHUNK_BYTES)


async def write_chunks(
    engine: LogConnection, parts: ShellParts, cluster_id: str, epoch: int
) -> Manifest | None:
    """Write the applied state in chunks, and return its manifest; None if we lost the lease."""
    meta = applied_meta(parts)
    view = parts.store.snapshot()
    digest = hashlib.sha256()
    size = 0
    count = 0

    def compressed() -> Iterator[bytes]:
        nonlocal size
        for chunk in _cut(parts.machine.dump(view)):
            digest.update(chunk)
            size += len(chunk)
            yield fast_zlib.compress(chunk, LEVEL)

    chunks = throttled(compressed(), lambda: False)
    try:
        while chunk := await _in_thread(parts, next, chunks, b""):
            if not await engine.put(_chunk_key(epoch, meta, count), chunk, epoch=epoch):
                return None
            count += 1
    finally:
        parts.executor.submit(view.close)  # close in the thread that may still be reading it
    meta = msgspec.structs.replace(meta, size=size, checksum=digest.hexdigest())
    return Manifest(cluster_id=cluster_id, meta=meta, epoch=epoch, chunks=count)


def _cut(chunks: Iterable[bytes]) -> Iterator[bytes]:
    rest = bytearray()
    for chunk in chunks:
        rest += chunk
        while len(rest) > _CHUNK_BYTES:
            yield bytes(rest[:_CHUNK_BYTES])
            del rest[:_CHUNK_BYTES]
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
            await _in_thread(parts, _write_chunk, incoming, await get(key))
    except BaseException:
        parts.executor.submit(incoming.abort)
        raise
    await _in_thread(parts, incoming.finish)


def _write_chunk(incoming: IncomingSnapshot, chunk: bytes) -> None:
    try:
        incoming.write(_decompressed(chunk))
    except zlib.error as error:
        raise Corrupt(f"snapshot {incoming.meta.id} is corrupt: {error}") from error


async def _in_thread[T](parts: ShellParts, job: Callable[..., T], *arguments: object) -> T:
    return await asyncio.get_running_loop().run_in_executor(parts.executor, job, *arguments)
