"""The snapshot file: a gzip'ed tar with `meta.json`, `state.bin` and `SHA256SUMS`.

`meta.json` has index and time, `SHA256SUMS` covers the other two. Common tools can read this
format. The file is written and read in parts, in the background. Large files are kept on disk
meanwhile.
"""

import asyncio
import hashlib
import io
import json
import tarfile
import tempfile
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import zip_longest
from pathlib import Path
from typing import IO, Any, override

import msgspec

from registry.agent.caller import Caller
from registry.calls.cluster import FactsCall
from registry.calls.dumps import DumpCall, StaleDumpCall
from registry.errors import Corrupt, NoLeader, ServerTooOld
from registry.plugin_api import SnapshotInfo
from registry.runtime.background import Throttle, close_in_thread, file_in_background
from registry.runtime.compression import LEVEL, GzipFile
from registry.runtime.tar_files import TAR_ERRORS, open_tar, tar_reason
from registry.runtime.wall_clock import now_ms
from registry.server.secrets.calls import KeyReportCall, NeededKey
from registry.server.secrets.census import KeyCensus
from registry.state.backup.dump import STATE_STOP, StateDump, read_dump
from registry.state.backup.rows import RowReader
from registry.state.base import ReadResult
from registry.state.cluster import IDENTITY_KEY, ClusterIdentity
from registry.state.machine import SCHEMA
from registry.storage.keys import STATE
from registry.storage.reserve import validate_room
from registry.storage.store import Batch, Store
from registry.values.text.quote import quote

#: Largest uncompressed `state.bin`, as a protection from zip bombs.
STATE_BYTES_MAX = 8 << 30

#: Size limit of `meta.json` and `SHA256SUMS`, which normally have a few hundred bytes.
_TEXT_BYTES_MAX = 1 << 20

#: Temporary files up to this size are kept in memory.
_SPOOL_BYTES_MAX = 8 << 20

_CHUNK_BYTES = 256 << 10

#: How much of a finished file is read from disk at a time.
_PART_BYTES = 1 << 20

_STATE = "state.bin"
_META = "meta.json"
_SUMS = "SHA256SUMS"

#: Converts Consul's `state.bin` and `meta.json` to our dump. The returned file is at offset 0.
ConvertState = Callable[[IO[bytes], dict[str, Any], Throttle], IO[bytes]]
#: Like `write_archive`, for another format.
WriteArchive = Callable[[StateDump, list[dict[str, Any]], Throttle], IO[bytes]]


class Content(msgspec.Struct):
    """What validating a snapshot has found: the encryption keys that it needs, and its cluster."""

    keys: KeyCensus = msgspec.field(default_factory=KeyCensus)
    identity: ClusterIdentity = msgspec.field(default_factory=ClusterIdentity)


async def keys_error(caller: Caller, needed: list[NeededKey]) -> str:
    """Return why a voting server could not decrypt a snapshot's secrets, or "" if all can."""
    if not needed:
        return ""
    report = await caller.ask(KeyReportCall(of_snapshot=needed))
    return "; ".join(report.gaps())


class _Spool(tempfile.SpooledTemporaryFile[bytes]):
    def __init__(self, data_dir: Path | None) -> None:
        super().__init__(_SPOOL_BYTES_MAX)
        self._data_dir = data_dir

    @override
    def write(self, data: Any) -> int:
        if self._data_dir and self.tell() + len(data) > _SPOOL_BYTES_MAX:
            validate_room(Path(tempfile.gettempdir()), len(data), self._data_dir)
        return super().write(data)


def spool(data_dir: Path | None = None) -> IO[bytes]:
    """Return a temporary file. It is kept in memory while it is small, and deleted when closed.

    With `data_dir`, a write raises `DiskFull` rather than take that directory's reserve.
    """
    return _Spool(data_dir)


async def save_archive(
    caller: Caller,
    writer: WriteArchive | None = None,
    *,
    is_urgent: bool = False,
    stale: bool = False,
) -> ReadResult[AsyncGenerator[bytes]]:
    """Return the parts of a snapshot file of the leader's state.

    With `stale`, a server's own state is used if no leader answers within the hold time.
    The parts can be read on any event loop, or be dropped unread.
    """
    servers: list[dict[str, Any]] = []
    try:
        servers = (await caller.ask(FactsCall())).configuration
        dump = await caller.ask(DumpCall())
    except NoLeader as error:
        if not stale:
            raise
        try:
            dump = await caller.ask(StaleDumpCall())
        except ServerTooOld as too_old:
            raise error from too_old
    # Either the thread or the caller pops the dump from this list, and must then close it.
    unclaimed = [dump]

    def write(throttle: Throttle) -> IO[bytes]:
        return (writer or write_archive)(unclaimed.pop(), servers, throttle)

    try:
        return ReadResult(
            value=_parts_of(await file_in_background(write, is_urgent=is_urgent)),
            index=dump.index,
            known_leader=dump.stale is None,
            last_contact_ms=dump.stale.last_contact_ms if dump.stale else 0,
        )
    finally:
        with suppress(IndexError):  # the thread never starts if the caller is cancelled first
            unclaimed.pop().close()


def _parts_of(file: IO[bytes]) -> AsyncGenerator[bytes]:
    async def read() -> AsyncGenerator[bytes]:
        if_unread.detach()
        try:
            while part := await asyncio.to_thread(file.read, _PART_BYTES):
                yield part
        finally:
            await close_in_thread(file)

    # Close the file even if the generator is never started, in which case its `finally` never runs.
    if_unread = weakref.finalize(parts := read(), file.close)
    return parts


def write_archive(
    dump: StateDump,
    servers: list[dict[str, Any]],
    throttle: Throttle,
    *,
    data_dir: Path | None = None,
    **more: Any,
) -> IO[bytes]:
    """Write `dump` to a temporary snapshot file, and return that file at offset 0.

    `more` are extra fields for `meta.json`. `data_dir` is as in `spool`. The dump is closed.
    """
    archive = spool(data_dir)
    try:
        with dump, spool(data_dir) as state:
            size, state_sum = _copy(dump.chunks, state, throttle)
            meta = msgspec.json.encode(_meta(dump, servers, size) | more)
            sums = f"{hashlib.sha256(meta).hexdigest()}  {_META}\n{state_sum}  {_STATE}\n"
            state.seek(0)
            with GzipFile(fileobj=archive, mode="wb", compresslevel=LEVEL) as packed:
                tar = tarfile.TarFile(fileobj=packed, mode="w")
                _add(tar, _META, io.BytesIO(meta), len(meta))
                _add(tar, _STATE, state, size)
                _add(tar, _SUMS, io.BytesIO(sums.encode()), len(sums))
                # End the archive by hand with two zero blocks. `tar.close()` would add padding
                # after them, which some command-line tools reject.
                packed.write(bytes(2 * tarfile.BLOCKSIZE))
    except BaseException:
        archive.close()
        raise
    archive.seek(0)
    return archive


def _copy(chunks: Iterable[bytes], file: IO[bytes], throttle: Throttle) -> tuple[int, str]:
    """Write the chunks to the file. Return their total size and SHA-256."""
    size = 0
    whole = hashlib.sha256()
    for chunk in throttle.through(chunks, items_per_look=1):
        size += file.write(chunk)
        whole.update(chunk)
    return size, whole.hexdigest()


def _meta(dump: StateDump, servers: list[dict[str, Any]], size: int) -> dict[str, Any]:
    return {
        "Version": 1,
        "ID": f"{dump.term}-{dump.index}-{now_ms()}",
        "Index": dump.index,
        "Term": dump.term,
        "Configuration": {
            "Servers": [
                {
                    "Suffrage": 0 if server["Voter"] else 1,
                    "ID": server["ID"],
                    "Address": server["Address"],
                }
                for server in servers
            ]
        },
        "Size": size,
        **({"StaleServer": dump.stale.node} if dump.stale else {}),
    }


def _add(tar: tarfile.TarFile, name: str, content: IO[bytes], size: int) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode, entry.mtime = size, 0o600, int(time.time())
    tar.addfile(entry, content)


def read_archive(
    archive: IO[bytes],
    throttle: Throttle,
    convert: ConvertState | None = None,
    *,
    content: Content | None = None,
) -> IO[bytes]:
    """Return the verified and rewound `state.bin` of a snapshot file.

    Raises `Corrupt` if the file is damaged or not a snapshot, and `BadRow` if this version could
    not restore one of its rows. A snapshot of Consul is passed through `convert`. For our own
    snapshots, `content` is filled in.
    """
    state = spool()
    try:
        meta = unpack_archive(archive, state, throttle)
        if convert is not None and is_consul_state(state):
            with state:
                return convert(state, meta, throttle)
        _validate_state(state, throttle, content or Content())
    except BaseException:
        state.close()
        raise
    state.seek(0)
    return state


def is_consul_state(state: IO[bytes]) -> bool:
    """Whether Consul wrote this `state.bin`. The file is at offset 0 before and after the call."""
    head = state.read(64)
    state.seek(0)
    return b"\x81" <= head[:1] <= b"\x8f" and b"\xa9LastIndex" in head


def inspect_archive(
    path: Path, throttle: Throttle, *, restore: bool, data_dir: Path | None
) -> SnapshotInfo:
    """Verify a snapshot file like `read_archive`, and return what it says about itself."""
    with path.open("rb") as archive, spool(data_dir) as state:
        meta = unpack_archive(archive, state, throttle)
        _validate_state(state, throttle, content := Content())
        size = state.seek(0, io.SEEK_END)
        if restore:
            validate_room(Path(tempfile.gettempdir()), size, data_dir)
            _dry_run_restore(state, throttle)
    index = meta.get("Index")
    term = meta.get("Term")
    if not (isinstance(index, int) and isinstance(term, int)):
        raise Corrupt("meta.json has no index or no term")
    return SnapshotInfo(
        index=index,
        term=term,
        state_bytes=size,
        cluster_id=content.identity.id,
        origin=content.identity.origin,
        needed_keys=msgspec.msgpack.encode(content.keys.needed),
    )


def _dry_run_restore(state: IO[bytes], throttle: Throttle) -> None:
    """Test a restore: write the dump to a temporary store, reopen the store, and compare."""

    def pairs() -> Iterator[tuple[bytes, bytes]]:
        state.seek(0)
        return throttle.through(read_dump(chunks(state)))

    with _temporary_store(pairs()) as store:
        if any(a != b for a, b in zip_longest(pairs(), store.scan(STATE, STATE_STOP))):
            raise Corrupt("the restored state differs from the snapshot")


@contextmanager
def _temporary_store(pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[Store]:
    from registry.storage.rocks import RocksStore  # client agents do not load RocksDB

    with tempfile.TemporaryDirectory(prefix="registry-restore-") as scratch:
        with closing(RocksStore.open(Path(scratch))) as store:
            store.replace(Batch(), store.stage(pairs))
            store.sync()
        with closing(RocksStore.open(Path(scratch))) as store:
            yield store


def unpack_archive(archive: IO[bytes], state: IO[bytes], throttle: Throttle) -> dict[str, Any]:
    """Write `state.bin` to `state` and rewind it. Return the content of `meta.json`.

    Raises `Corrupt` unless the hashes of both are right.
    """
    meta = _verified_meta(*_members(archive, state, throttle))
    state.seek(0)
    return meta


def _validate_state(state: IO[bytes], throttle: Throttle, content: Content) -> None:
    rows = RowReader(SCHEMA.modules)
    for key, value in rows.validate_rows(throttle.through(read_dump(chunks(state)))):
        content.keys.add(key, value)
        if key == IDENTITY_KEY:
            content.identity = msgspec.msgpack.decode(value, type=ClusterIdentity)


def chunks(file: IO[bytes]) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK_BYTES):
        yield chunk


def _members(
    archive: IO[bytes], state: IO[bytes], throttle: Throttle
) -> tuple[dict[str, bytes], dict[str, str]]:
    """Read the tar archive, writing `state.bin` to `state`.

    Returns the content of the other files and the SHA-256 of every file, both by file name.
    """
    texts: dict[str, bytes] = {}
    sums: dict[str, str] = {}
    try:
        with open_tar(archive) as tar:
            for entry in tar:
                if entry.name not in (_META, _STATE, _SUMS) or not entry.isreg():
                    raise Corrupt(f"unexpected file {quote(entry.name[:200])} in snapshot")
                is_state = entry.name == _STATE
                if entry.size > (STATE_BYTES_MAX if is_state else _TEXT_BYTES_MAX):
                    raise Corrupt(f"{entry.name} is too large")
                if entry.name in sums:
                    raise Corrupt(f"the snapshot has two {entry.name}")
                content = tar.extractfile(entry)
                assert content is not None, "a regular file has content"
                target = state if is_state else io.BytesIO()
                _, sums[entry.name] = _copy(chunks(content), target, throttle)
                if isinstance(target, io.BytesIO):
                    texts[entry.name] = target.getvalue()
    except TAR_ERRORS as error:
        raise Corrupt(f"failed to decompress snapshot: {tar_reason(error)}") from error
    return texts, sums


def _verified_meta(texts: dict[str, bytes], sums: dict[str, str]) -> dict[str, Any]:
    for name in (_META, _STATE, _SUMS):
        if name not in sums:
            raise Corrupt(f"the snapshot has no {name}")
    listed = {}
    for line in texts[_SUMS].decode("utf-8", "replace").splitlines():
        expected, _, name = line.partition("  ")
        listed[name] = expected
    for name in (_META, _STATE):
        if listed.get(name) != sums[name]:
            raise Corrupt(f'hash check failed for "{name}"')
    try:
        meta = json.loads(texts[_META])
    except (ValueError, RecursionError) as error:
        raise Corrupt(f"failed to decode meta.json: {error}") from error
    if not isinstance(meta, dict) or meta.get("Version") != 1:
        raise Corrupt("unsupported snapshot version")
    return meta
