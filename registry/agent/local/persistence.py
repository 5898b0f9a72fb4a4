"""Stores registrations and TTL states in the data directory, so that they survive a restart.

    services/HASH       a service registered over HTTP
    checks/HASH         a check registered over HTTP
    checks/state/HASH   the last state of a TTL check

Only the agent's user can read the files, because definitions contain tokens and passwords.

HASH is the SHA-256 of the id, because an id may contain any character. A file is written under a
temporary name, synced and renamed, so that it is always complete. One thread does all disk work, in
the order of the calls. Callers wait only if they need the file to be durable.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

import msgspec

from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.errors import DiskFull, StorageError
from registry.private_files import make_private_directory, replace_private_file, sync_directory
from registry.tasks import wait_despite_cancellation

logger = logging.getLogger("registry.agent")

T = TypeVar("T", bound=msgspec.Struct)
R = TypeVar("R")

_DISK_FULL = 28, 122  # ENOSPC, EDQUOT


class StoredService(msgspec.Struct, frozen=True, kw_only=True):
    service: ServiceDefinition
    client: str = ""


class StoredCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`type` is "maintenance" for maintenance mode, else "" (it follows from the definition)."""

    check: CheckDefinition
    type: str = ""


class TtlState(msgspec.Struct, frozen=True, kw_only=True):
    """The last report of a TTL check; invalid after `expires` (seconds since 1970)."""

    check_id: str
    status: str
    output: str
    expires: float


#: Files to change, by id: the new content, or None to remove the file.
FileChanges = Mapping[str, msgspec.Struct | None]
_NONE: FileChanges = {}


def file_name(name: str) -> str:
    return hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()


def has_stored_service(data_dir: str, service_id: str) -> bool:
    """Return whether a service with this id was registered over HTTP and is stored."""
    return bool(data_dir) and (Path(data_dir) / "services" / file_name(service_id)).exists()


class Persistence:
    """The stored files below one data directory. `aclose` writes pending states.

    Without a data directory nothing is stored; callers need not distinguish.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self._is_stored = data_dir is not None
        directory = data_dir or Path()
        self._services = directory / "services"
        self._checks = directory / "checks"
        self._states = self._checks / "state"
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="agent-files")
        # The latest unwritten state of each check; None: remove the file. However often a check
        # reports, at most one write runs and one entry waits.
        self._pending_states: dict[str, TtlState | None] = {}
        self._pending = asyncio.Event()

    async def load(self) -> tuple[list[StoredService], list[StoredCheck], list[TtlState]]:
        """Return everything that can be read. Unreadable files are logged and kept."""
        if not self._is_stored:
            return [], [], []
        return await self._in_thread(
            lambda: (
                _read_files(self._services, StoredService),
                _read_files(self._checks, StoredCheck),
                _read_files(self._states, TtlState),
            )
        )

    async def save(self, *, services: FileChanges = _NONE, checks: FileChanges = _NONE) -> None:
        """Write and remove these files. They are durable on return. Raises `StorageError`."""

        def write() -> None:
            _write_files(self._services, services)
            _write_files(self._checks, checks)

        if self._is_stored:
            await self._in_thread(write)

    def note_state(self, check_id: str, state: TtlState | None) -> None:
        """Write the state soon, or remove it if it is None, without waiting.

        A crash may lose the latest reports. The check is then critical until the application
        reports again, which is safe.
        """
        if self._is_stored:
            self._pending_states[check_id] = state
            self._pending.set()

    async def run(self) -> None:
        """Write pending states until cancelled."""
        while True:
            await self._pending.wait()
            await self._flush()

    async def aclose(self) -> None:
        await self._flush()
        self._thread.shutdown(wait=False)

    async def _flush(self) -> None:
        self._pending.clear()
        states, self._pending_states = self._pending_states, {}
        if not states:
            return
        try:
            await self._in_thread(lambda: _write_files(self._states, states))
        except StorageError as problem:
            logger.error("could not keep the state of TTL checks: error=%s", problem)

    async def _in_thread(self, work: Callable[[], R]) -> R:
        # If the client disconnects, the write must still finish, or disk and memory would differ.
        return await wait_despite_cancellation(
            asyncio.get_running_loop().run_in_executor(self._thread, work)
        )


def _write_files(directory: Path, changes: FileChanges) -> None:
    if not changes:
        return
    try:
        make_private_directory(directory)
        for name, value in changes.items():
            if value is None:
                (directory / file_name(name)).unlink(missing_ok=True)
            else:
                replace_private_file(directory / file_name(name), msgspec.json.encode(value))
        sync_directory(directory)
    except OSError as problem:
        text = f"cannot write {problem.filename or directory}: {problem.strerror or problem}"
        raise (DiskFull if problem.errno in _DISK_FULL else StorageError)(text) from problem


def _read_files(directory: Path, kind: type[T]) -> list[T]:
    found: list[T] = []
    if directory.is_dir():
        make_private_directory(directory)  # earlier versions made it readable for all users
    decoder = msgspec.json.Decoder(kind)
    for path in sorted(directory.glob("*")):
        if path.suffix == ".tmp":
            path.unlink(missing_ok=True)  # an interrupted write, which was never acknowledged
        elif path.is_file() and (value := _read_file(path, decoder)) is not None:
            found.append(value)
    return found


def _read_file(path: Path, decoder: msgspec.json.Decoder[T]) -> T | None:
    try:
        return decoder.decode(path.read_bytes())
    except (OSError, ValueError) as problem:
        logger.error(
            "cannot read a registration, it is skipped and the file left in place: "
            "file=%s error=%s", path, problem
        )  # fmt: skip
        return None
