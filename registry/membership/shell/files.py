"""The files of a pool, read and written in a separate thread.

The keyring is a JSON list of base64 keys, primary first, and only its owner can read it (gossip.md,
section 10). `registry.membership.serf.snapshot` describes the snapshot.

The keyring file overrides the configured key, so that a rotated key does not return at a restart.
But an operator must be able to correct a mistyped key. So a file `*.untried` marks the keyring
until the agent has met another member. While the mark exists, a new configured key replaces the
keyring.
"""

import asyncio
import json
import logging
import os
from base64 import b64decode, b64encode
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

from registry.errors import ConfigError, Rejected
from registry.membership.serf.snapshot import SnapshotLog, SnapshotState, SnapshotWrite, replay
from registry.membership.serf.values import PersistKeyring
from registry.membership.settings import PoolSettings
from registry.membership.swim.crypto import KEY_SIZES, Keyring
from registry.runtime.checksummed_files import checksum, read_checksummed, write_checksummed
from registry.runtime.private_files import make_private_directory, replace_private_file

if TYPE_CHECKING:
    from registry.membership.shell.live_core import LiveCore

_UNTRIED = ".untried"

_REMEDY = "set `encrypt` to the gossip key that the cluster uses now, then start the agent"
_RESET = (
    "this agent uses the key in `encrypt`. If the cluster's key has changed, stop the agent, "
    f"delete the file again, {_REMEDY}"
)


class PoolFiles:
    """Reads and writes the keyring file and the snapshot file, in order, in one thread."""

    def __init__(self, live: LiveCore) -> None:
        self._live = live
        self._disk = ThreadPoolExecutor(1, thread_name_prefix="gossip-disk")
        self._has_met_member = False

    async def read(self) -> tuple[Keyring | None, SnapshotLog | None]:
        """Read the keyring and the snapshot. Raises `ConfigError` or `Corrupt` if unusable."""
        return await asyncio.wrap_future(self._disk.submit(self._read))

    def _read(self) -> tuple[Keyring | None, SnapshotLog | None]:
        settings = self._live.settings
        log = self._live.log
        ring = open_keyring(settings, log)
        path = settings.snapshot_file
        rejoins = settings.serf.rejoins_after_leave
        if path is None:
            return ring, None
        state, size_bytes, strange = load_snapshot(path, rejoin_after_leave=rejoins)
        for line in strange:
            log.warning("unknown line in the snapshot: file=%s line=%r", path, line)
        if strange:  # rewrite the file, or the next line could be appended to a torn line
            self._write_snapshot(state.as_file())
        return ring, SnapshotLog(state, size_bytes, rejoin_after_leave=rejoins)

    async def persist_keyring(self, output: PersistKeyring) -> None:
        path = self._live.settings.keyring_file
        assert path is not None, "without a file the core does not save the keyring"
        error = None
        try:
            await asyncio.wrap_future(self._disk.submit(write_keyring, path, output.keys))
        except OSError as cause:
            error = f"the keyring could not be written: {cause}"
            self._live.log.error("%s file=%s", error, path)
        self._live.now().serf.queries.keyring_persisted(output.token, error)

    def member_met(self) -> None:
        """Record that our gossip key works, as another member was reached with it.

        This deletes the `*.untried` files of the LAN and WAN keyrings.
        """
        if not self._has_met_member and (path := self._live.settings.keyring_file):
            self._has_met_member = True
            self._disk.submit(self._keep_keyrings, path.parent)

    def _keep_keyrings(self, directory: Path) -> None:
        try:
            for mark in directory.glob(f"*{_UNTRIED}"):
                mark.unlink(missing_ok=True)
        except OSError as error:
            self._live.log.error("could not record that the gossip key works: reason=%s", error)

    def save_snapshot(self, write: SnapshotWrite) -> None:
        """Queue a write to the snapshot file. It completes even after `close`."""
        self._disk.submit(self._write_snapshot, write)

    async def flush(self) -> None:
        await asyncio.wrap_future(self._disk.submit(lambda: None))

    def _write_snapshot(self, write: SnapshotWrite) -> None:
        path = self._live.settings.snapshot_file
        assert path is not None, "the core has no snapshot without a file"
        try:
            write_snapshot(path, write)
        except OSError as error:
            self._live.log.error("could not write the snapshot: file=%s reason=%s", path, error)

    def close(self) -> None:
        self._disk.shutdown(wait=False)


def open_keyring(settings: PoolSettings, log: logging.Logger) -> Keyring | None:
    """Return the keyring, or None if gossip is not encrypted. Raises `ConfigError`."""
    path = settings.keyring_file
    # Suggest deleting a damaged keyring only if a key is configured. Otherwise following that
    # advice would turn encryption off.
    stored = load_keyring(path, _RESET if settings.keys else "") if path else ()
    if path and stored and settings.keys not in ((), stored) and _is_untried(path, stored):
        log.warning("the configured key replaces one that never worked: file=%s", path)
        stored = ()
    keys = stored or settings.keys
    if not keys:
        return None
    if any(key not in keys for key in settings.keys):
        # Do not add the configured key: the pool may have removed it on purpose.
        log.warning("the keyring file overrides the configured key: file=%s", path)
    try:
        ring = Keyring(keys)
        if path:
            make_private_directory(path.parent)  # a copied keyring may be readable by all users
            if ring.keys != stored:
                write_keyring(path, ring.keys)
            if not stored:
                replace_private_file(path.with_suffix(_UNTRIED), checksum(b"".join(ring.keys)))
    except (Rejected, OSError) as error:
        where = str(path) if path else None
        raise ConfigError(f"the gossip keyring: {error}", file=where) from error
    return ring


def _is_untried(path: Path, keys: Sequence[bytes]) -> bool:
    try:
        return path.with_suffix(_UNTRIED).read_bytes() == checksum(b"".join(keys))
    except OSError:
        return False


def load_keyring(path: Path, reset: str = "") -> tuple[bytes, ...]:
    """Return the keys in the file, or () if it is missing. Raises `ConfigError`, `Corrupt`."""
    try:
        return read_checksummed(path, lambda raw: parse_keyring(raw, path), _REMEDY, reset) or ()
    except OSError as error:
        raise ConfigError(f"the keyring cannot be read: {error}", file=str(path)) from error


def parse_keyring(raw: bytes, path: Path) -> tuple[bytes, ...]:
    """Parse the content of a keyring file. `path` is for error texts. Raises `ConfigError`."""
    try:
        keys = json.loads(raw)
    except ValueError as error:
        raise ConfigError(f"the keyring is not valid JSON: {error}", file=str(path)) from error
    if not isinstance(keys, list) or not keys or not all(isinstance(key, str) for key in keys):
        raise ConfigError("the keyring must be a list of base64 keys", file=str(path))
    return tuple(_decode_key(key, file=str(path)) for key in keys)


def _decode_key(text: str, file: str) -> bytes:
    """Decode a key from base64, as operators write it. Raises `ConfigError`."""
    try:
        key = b64decode(text, validate=True)
    except ValueError as error:
        raise ConfigError(f"a gossip key must be base64: {error}", file=file) from error
    if len(key) not in KEY_SIZES:
        raise ConfigError("a gossip key must be 16, 24 or 32 bytes", file=file)
    return key


def write_keyring(path: Path, keys: Sequence[bytes]) -> None:
    """Replace the keys in the file. The file is never incomplete or readable by other users."""
    path.parent.mkdir(parents=True, exist_ok=True)
    text = json.dumps([b64encode(key).decode() for key in keys], indent=2)
    write_checksummed(path, f"{text}\n".encode())


def load_snapshot(path: Path, *, rejoin_after_leave: bool) -> tuple[SnapshotState, int, list[str]]:
    """Return the state in the file, its size, and its invalid lines.

    A last line without a line feed is invalid, because a crash may have cut it anywhere.
    Raises `ConfigError` if the file exists but cannot be read.
    """
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return SnapshotState(), 0, []
    except OSError as error:
        raise ConfigError(f"the snapshot cannot be read: {error}", file=str(path)) from error
    *lines, torn = raw.decode(errors="replace").split("\n")
    state, strange = replay(lines, rejoin_after_leave=rejoin_after_leave)
    return state, len(raw), [*strange, torn] if torn else strange


def write_snapshot(path: Path, write: SnapshotWrite) -> None:
    """Append to the file, or replace it atomically. Raises `OSError`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    target = path.with_name(path.name + ".compact") if write.replace else path
    with target.open("w" if write.replace else "a") as file:
        file.write(write.text)
        if write.sync:
            file.flush()
            os.fsync(file.fileno())
    if write.replace:
        target.replace(path)
