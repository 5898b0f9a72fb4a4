"""Snapshots as files: written for a peer that is far behind, or received from a leader (R-51).

Each snapshot is a directory `<id>/` with `meta.json` and `state.bin`. It is written under a
temporary name, synced and then renamed, so a directory with its final name is always complete:

    <data-dir>/raft/snapshots/2-8191-5f2c01/meta.json   position, configuration, size, checksum
                                           /state.bin   the state, from `Machine.dump`
                              incoming-…                being received from a leader
                              building-…                being written by this server

A server never sends the snapshots of an earlier run: they may be damaged, and `meta.json` has no
checksum. It reads one only to complete an installation, whose meta is in the store.

A server with an in-memory store keeps its snapshots in memory too, because its state would not
survive a restart either. All methods block and belong in a thread, unless their docstring says
otherwise.
"""

import contextlib
import errno
import hashlib
import io
import os
import re
import secrets
import shutil
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, override

import msgspec

from registry.errors import Corrupt, DamagedStore, DiskFull, RemoteProtocolError, StorageError
from registry.raft.messages import SnapshotMeta
from registry.runtime.private_files import make_private_directory, remove_tree
from registry.storage.reserve import RESERVE_BYTES
from registry.storage.wal import sync_directory

#: How many finished snapshots are kept (section 17).
RETAINED = 2

_ID = re.compile(r"[0-9]+-[0-9]+-[0-9a-f]+")
_READ_BYTES = 1 << 20
_BUILDING = "building-"
_INCOMING = "incoming-"
_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class SnapshotStore(ABC):
    """The complete snapshots of one server."""

    def __init__(self) -> None:
        self.metas: dict[str, SnapshotMeta] = {}  # by id
        #: The snapshot that is being received, from a leader or from a log engine.
        self.incoming: IncomingSnapshot | None = None

    def latest(self) -> SnapshotMeta | None:
        """The newest snapshot, None without one. Does not block."""
        metas = list(self.metas.values())  # a copy: a thread may change the dict
        return max(metas, key=lambda meta: (meta.index, meta.term), default=None)

    def find(self, snapshot_id: str) -> SnapshotMeta | None:
        """The meta of this snapshot, None if it does not exist. Does not block."""
        return self.metas.get(snapshot_id)

    def read(self, snapshot_id: str, offset: int, size: int) -> bytes:
        """Read `size` bytes of a snapshot at `offset`. Raises `StorageError` if it was deleted."""
        with _translated("read", snapshot_id), self._open(snapshot_id) as file:
            file.seek(offset)
            return file.read(size)

    def chunks(self, snapshot_id: str) -> Iterator[bytes]:
        with _translated("read", snapshot_id), self._open(snapshot_id) as file:
            while chunk := file.read(_READ_BYTES):
                yield chunk

    def _is_intact(self, meta: SnapshotMeta) -> bool:
        digest = hashlib.sha256()
        for chunk in self.chunks(meta.id):
            digest.update(chunk)
        return digest.hexdigest() == meta.checksum

    def validate(self, meta: SnapshotMeta) -> None:
        """Raise `StorageError` if the snapshot's stored bytes are damaged."""
        if not self._is_intact(meta):
            raise StorageError(f"snapshot {meta.id} was corrupt on this server: check its disk")

    def verified_chunks(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Like `chunks`, but raises `Corrupt` if a file left by an earlier run is damaged."""
        return self.chunks(meta.id)

    def receive(self, meta: SnapshotMeta) -> IncomingSnapshot:
        """Start to receive the snapshot `meta`."""
        self.incoming = incoming = self.build(meta)
        return incoming

    def prune(self, keep: frozenset[str]) -> None:
        """Delete all but the newest `RETAINED` snapshots and those in `keep`."""
        newest = sorted(self.metas.values(), key=lambda meta: meta.index, reverse=True)
        for meta in newest[RETAINED:]:
            if meta.id not in keep:
                self.drop(meta.id)

    @abstractmethod
    def has_room(self, size_bytes: int) -> bool:
        """Whether this much space is free."""

    @abstractmethod
    def build(self, meta: SnapshotMeta) -> IncomingSnapshot:
        """Start to write a new snapshot; `finish` adds its size and checksum."""

    @abstractmethod
    def drop(self, snapshot_id: str) -> None:
        """Delete this snapshot if it exists."""

    @abstractmethod
    def keep(self, meta: SnapshotMeta, file: BinaryIO) -> None:
        """Make the complete `file` of an `IncomingSnapshot` durable."""

    def discard(self, file: BinaryIO) -> None:
        """Delete the incomplete `file` of an `IncomingSnapshot`."""
        with contextlib.suppress(OSError):  # buffered data is not needed any more
            file.close()

    @abstractmethod
    def _open(self, snapshot_id: str) -> BinaryIO: ...


class IncomingSnapshot:
    """A snapshot that is being received or written; `write` takes the bytes in order."""

    def __init__(self, owner: SnapshotStore, meta: SnapshotMeta, file: BinaryIO) -> None:
        self._owner = owner
        self.meta = meta
        self._file = file
        self._digest = hashlib.sha256()
        self.offset = 0

    def write(self, data: bytes) -> None:
        with _translated("write", self.meta.id):
            self._file.write(data)
        self._digest.update(data)
        self.offset += len(data)

    def finish(self) -> SnapshotMeta:
        """Make the snapshot durable and available. Raises `Corrupt` if its checksum is wrong."""
        checksum = self._digest.hexdigest()
        meta = msgspec.structs.replace(self.meta, size=self.offset, checksum=checksum)
        if self.meta.checksum and meta != self.meta:
            self.abort()
            raise Corrupt(f"snapshot {meta.id} is corrupt: size or checksum differ")
        try:
            with _translated("finish", meta.id):
                self._owner.keep(meta, self._file)
        except StorageError:
            self.abort()  # delete the file, which may have filled the disk
            raise
        self._owner.metas[meta.id] = meta
        self._end()
        return meta

    def abort(self) -> None:
        self._end()
        self._owner.discard(self._file)

    def _end(self) -> None:
        if self._owner.incoming is self:
            self._owner.incoming = None


def new_snapshot_id(term: int, index: int) -> str:
    return f"{term}-{index}-{secrets.token_hex(4)}"


def write_snapshot(
    snapshots: SnapshotStore, meta: SnapshotMeta, chunks: Iterable[bytes]
) -> SnapshotMeta:
    """Write `chunks` as a new snapshot. Returns its meta with size and checksum.

    Raises `DiskFull` before the disk is full, because the log needs room meanwhile.
    """
    building = snapshots.build(meta)
    try:
        for chunk in chunks:
            building.write(chunk)
            # A small snapshot needs a small reserve, so that a server whose disk is nearly full can
            # still send its data to a replacement.
            if not snapshots.has_room(min(building.offset, RESERVE_BYTES)):
                raise DiskFull(
                    f"no room on this server for a snapshot of at least {building.offset} bytes: "
                    "free some space on its disk"
                )
        return building.finish()
    except BaseException:
        building.abort()
        raise


class FileSnapshots(SnapshotStore):
    """Snapshots as directories under `root`."""

    def __init__(self, root: Path) -> None:
        super().__init__()
        self._root = root
        self._of_earlier_runs: list[Path] = []
        try:
            make_private_directory(root)
            for entry in sorted(root.iterdir()):
                if entry.name.startswith((_BUILDING, _INCOMING)):
                    # An incomplete snapshot: its transfer or its writing will start again.
                    remove_tree(entry, ignore_errors=False)
                elif _ID.fullmatch(entry.name):
                    self._of_earlier_runs.append(entry)
        except OSError as error:
            raise StorageError(f"cannot use the snapshot directory {root}: {error}") from error

    @override
    def verified_chunks(self, meta: SnapshotMeta) -> Iterator[bytes]:
        path = self._root / meta.id / "state.bin"
        if not (path.exists() and self._is_intact(meta)):
            raise DamagedStore(path, "the server stopped while it installed this snapshot")
        return self.chunks(meta.id)

    @override
    def prune(self, keep: frozenset[str]) -> None:
        """Delete old snapshots, including all that earlier runs have left."""
        while self._of_earlier_runs:
            if (path := self._of_earlier_runs.pop()).name not in self.metas:
                remove_tree(path)
        super().prune(keep)

    @override
    def receive(self, meta: SnapshotMeta) -> IncomingSnapshot:
        """Start to receive a snapshot.

        Raises `DiskFull` if it would not fit, and `RemoteProtocolError` if its id is not safe as a
        directory name.
        """
        if not _ID.fullmatch(meta.id):
            raise RemoteProtocolError(f"{meta.id!r} cannot be the id of a snapshot")
        with _translated("receive", meta.id):
            free = shutil.disk_usage(self._root).free
        # Require twice the snapshot's size: it is also copied into the store, beside the old state.
        if free < 2 * meta.size + RESERVE_BYTES:
            raise DiskFull(
                f"no room to install a snapshot of {meta.size} bytes: {free} bytes are free"
            )
        self.incoming = incoming = self.build(meta, _INCOMING)
        return incoming

    @override
    def has_room(self, size_bytes: int) -> bool:
        try:
            return shutil.disk_usage(self._root).free >= size_bytes
        except OSError as error:
            raise StorageError(f"cannot find the free space in {self._root}: {error}") from error

    @override
    def build(self, meta: SnapshotMeta, prefix: str = _BUILDING) -> IncomingSnapshot:
        path = self._root / (prefix + meta.id)
        with _translated("write", meta.id):
            path.mkdir(exist_ok=True)
            return IncomingSnapshot(self, meta, (path / "state.bin").open("wb"))

    @override
    def drop(self, snapshot_id: str) -> None:
        if self.metas.pop(snapshot_id, None) is not None:
            remove_tree(self._root / snapshot_id)

    @override
    def keep(self, meta: SnapshotMeta, file: BinaryIO) -> None:
        path = Path(file.name).parent
        target = self._root / meta.id
        file.flush()
        os.fsync(file.fileno())
        file.close()
        with (path / "meta.json").open("wb") as meta_file:
            meta_file.write(msgspec.json.encode(meta))
            meta_file.flush()
            os.fsync(meta_file.fileno())
        sync_directory(path)
        remove_tree(target)  # an older copy of the same snapshot may exist
        path.rename(target)
        try:
            sync_directory(self._root)
        except OSError:
            remove_tree(target)
            raise

    @override
    def discard(self, file: BinaryIO) -> None:
        super().discard(file)
        remove_tree(Path(file.name).parent)

    @override
    def _open(self, snapshot_id: str) -> BinaryIO:
        return (self._root / snapshot_id / "state.bin").open("rb")


class MemorySnapshots(SnapshotStore):
    """Snapshots in memory, for a store in memory. Not durable."""

    def __init__(self) -> None:
        super().__init__()
        self._states: dict[str, bytes] = {}

    @override
    def has_room(self, size_bytes: int) -> bool:
        return True

    @override
    def build(self, meta: SnapshotMeta) -> IncomingSnapshot:
        return IncomingSnapshot(self, meta, io.BytesIO())

    @override
    def drop(self, snapshot_id: str) -> None:
        if self.metas.pop(snapshot_id, None) is not None:
            del self._states[snapshot_id]

    @override
    def keep(self, meta: SnapshotMeta, file: BinaryIO) -> None:
        file.seek(0)
        self._states[meta.id] = file.read()

    @override
    def _open(self, snapshot_id: str) -> BinaryIO:
        if snapshot_id not in self._states:
            raise StorageError(f"snapshot {snapshot_id} is gone")
        return io.BytesIO(self._states[snapshot_id])


@contextlib.contextmanager
def _translated(verb: str, snapshot_id: str) -> Iterator[None]:
    """Raise operating system errors as `DiskFull` or `StorageError`."""
    try:
        yield
    except OSError as error:
        kind = DiskFull if error.errno in _FULL else StorageError
        raise kind(f"cannot {verb} snapshot {snapshot_id}: {error}") from error
