"""Stores registrations in the data directory, so that they survive a restart.

The file `registrations` has the services and checks that were registered over HTTP (`record_file`).

Only the agent's user can read the files, because definitions contain tokens and passwords.

One thread does all disk work, in the order of the calls.

Earlier versions stored each registration as `services/HASH` or `checks/HASH`, with the SHA-256 of
its id. These files are read too. The first change moves their content into `registrations`. With
`feature_level_max` below 4, the agent keeps writing the old files instead, and moves
`registrations` back into them.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TypeVar

import msgspec

from registry.agent.clock import Clock, pause
from registry.agent.local.record_file import EncodedRecords, RecordFile, encode_record
from registry.config.definitions import CheckDefinition, ServiceDefinition
from registry.errors import DiskFull, StorageError
from registry.private_files import make_private_directory, replace_private_file, sync_directory
from registry.tasks import wait_despite_cancellation

logger = logging.getLogger("registry.agent")

T = TypeVar("T", bound=msgspec.Struct)
R = TypeVar("R")

_DISK_FULL = 28, 122  # ENOSPC, EDQUOT

#: Replaced and removed definitions, with their secrets, leave the disk after this time.
ERASE_AFTER_S = 60.0

_REGISTRATIONS = "registrations"
#: The kinds of records, and the directories in which earlier versions stored them.
_SERVICES, _CHECKS = "services", "checks"
#: An empty file among the old ones. Earlier versions cannot read it, and log its name as an error.
_MOVED_NOTICE = "moved-to-the-file-registrations-by-a-newer-version"


class StoredService(msgspec.Struct, frozen=True, kw_only=True):
    service: ServiceDefinition
    client: str = ""


class StoredCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`type` is "maintenance" for maintenance mode, else "" (it follows from the definition)."""

    check: CheckDefinition
    type: str = ""


#: Records to change, by id: the new content, or None to remove the record.
FileChanges = Mapping[str, msgspec.Struct | msgspec.Raw | None]


def encode_change(services: FileChanges, checks: FileChanges) -> EncodedRecords:
    """Return one change for `Persistence.save`. A crash keeps all of it or nothing."""
    return {
        (kind, name): encode_record(kind, name, value)
        for kind, changes in ((_SERVICES, services), (_CHECKS, checks))
        for name, value in changes.items()
    }


def file_name(name: str) -> str:
    return hashlib.sha256(name.encode("utf-8", "surrogatepass")).hexdigest()


def stored_services(data_dir: str) -> Callable[[str], bool]:
    """Return a function that tells whether a service id is stored. It reads the disk on demand."""

    @cache
    def ids() -> set[str]:
        file = RecordFile(Path(data_dir, _REGISTRATIONS))
        with _storage_errors("read", file.path):
            file.read()
        return set(file.values(_SERVICES))

    def is_stored(service_id: str) -> bool:
        old_file = Path(data_dir, _SERVICES, file_name(service_id))
        return bool(data_dir) and (service_id in ids() or old_file.exists())

    return is_stored


class Persistence:
    """The stored files below one data directory. Call `load` first.

    Without a data directory nothing is stored; callers need not distinguish.
    """

    def __init__(self, data_dir: Path | None, *, keeps_old_files: bool = False) -> None:
        self._keeps_old_files = keeps_old_files
        self._is_stored = data_dir is not None
        self._directory = data_dir or Path()
        self._file = RecordFile(self._directory / _REGISTRATIONS)
        self._old_files: list[Path] = []
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="agent-files")
        self._saved = asyncio.Event()

    async def load(self) -> tuple[list[StoredService], list[StoredCheck]]:
        """Return everything that can be decoded; the rest is logged and kept.

        Raises `StorageError` if the file of registrations is damaged, lost or unreadable.
        """
        return await self._in_thread(self._load) if self._is_stored else ([], [])

    def _load(self) -> tuple[list[StoredService], list[StoredCheck]]:
        with _storage_errors("read", self._file.path):
            self._file.read()
        old_services = _read_files(self._directory / _SERVICES, StoredService)
        old_checks = _read_files(self._directory / _CHECKS, StoredCheck)
        self._old_files = [*old_services, *old_checks]
        services = {each.service.id: each for each in old_services.values()}
        checks = {each.check.id: each for each in old_checks.values()}
        self._file.update(encode_change(services, checks))
        found = (
            list(self._decoded(_SERVICES, StoredService)),
            list(self._decoded(_CHECKS, StoredCheck)),
        )
        if self._keeps_old_files and self._file.path.exists():
            self._move_back()
        return found

    def _move_back(self) -> None:
        services, checks = self._file.values(_SERVICES), self._file.values(_CHECKS)
        _write_files(self._directory / _SERVICES, services)
        _write_files(self._directory / _CHECKS, checks)
        self._file.update(encode_change(dict.fromkeys(services), dict.fromkeys(checks)))
        with _storage_errors("write", self._file.path):
            self._file.rewrite()  # not deleted: it may have damaged lines
            (self._directory / _SERVICES / _MOVED_NOTICE).unlink(missing_ok=True)

    def _decoded(self, kind: str, record: type[T]) -> Iterator[T]:
        for name, raw in self._file.values(kind).items():
            try:
                yield msgspec.json.decode(raw, type=record)
            except ValueError as problem:
                text = "cannot read a registration, it is skipped and kept: file=%s id=%s error=%s"
                logger.error(text, self._file.path, name, problem)

    async def save(self, *changes: EncodedRecords) -> None:
        """Store changes with one sync. They are durable on return. Raises `StorageError`."""
        if self._is_stored and changes:
            write = self._write_old_files if self._keeps_old_files else self._append
            await self._in_thread(lambda: write(changes))
            self._saved.set()

    def _write_old_files(self, changes: Sequence[EncodedRecords]) -> None:
        """As in earlier versions, a crash can keep a part of a change."""
        for change in changes:
            for kind, name, value in map(msgspec.json.decode, change.values()):
                _write_files(self._directory / kind, {name: value})

    def _append(self, changes: Sequence[EncodedRecords]) -> None:
        with _storage_errors("write", self._file.path):
            if self._old_files:  # first, because they win at the next start
                self._move_old_files()
            self._file.append(changes)

    def _move_old_files(self) -> None:
        self._file.rewrite()
        make_private_directory(self._directory / _SERVICES)
        replace_private_file(self._directory / _SERVICES / _MOVED_NOTICE, b"")
        for path in self._old_files:
            path.unlink(missing_ok=True)
        for directory in {path.parent for path in self._old_files}:
            sync_directory(directory)
        self._old_files = []

    async def erase_old_values(self, clock: Clock) -> None:
        """Rewrite the file some time after a definition is replaced or removed, until cancelled."""
        while True:
            self._saved.clear()
            if self._file.has_old_values:
                await pause(clock, ERASE_AFTER_S)
                await self._in_thread(self._file.try_rewrite)
            else:
                await self._saved.wait()

    async def aclose(self) -> None:
        if self._file.has_old_values:
            await self._in_thread(self._file.try_rewrite)
        if self._is_stored:
            self._thread.submit(self._file.close)
        self._thread.shutdown(wait=False)

    async def _in_thread(self, work: Callable[[], R]) -> R:
        # If the client disconnects, the write must still finish, or disk and memory would differ.
        return await wait_despite_cancellation(
            asyncio.get_running_loop().run_in_executor(self._thread, work)
        )


def _write_files(directory: Path, changes: FileChanges) -> None:
    with _storage_errors("write", directory):
        make_private_directory(directory)
        for name, value in changes.items():
            if value is None:
                (directory / file_name(name)).unlink(missing_ok=True)
            else:
                replace_private_file(directory / file_name(name), msgspec.json.encode(value))
        sync_directory(directory)


@contextmanager
def _storage_errors(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as problem:
        text = f"cannot {action} {problem.filename or path}: {problem.strerror or problem}"
        raise (DiskFull if problem.errno in _DISK_FULL else StorageError)(text) from problem


def _read_files(directory: Path, kind: type[T]) -> dict[Path, T]:
    found: dict[Path, T] = {}
    if directory.is_dir():
        make_private_directory(directory)  # earlier versions made it readable for all users
    decoder = msgspec.json.Decoder(kind)
    for path in sorted(directory.glob("*")):
        if path.name == _MOVED_NOTICE:
            continue
        if path.suffix == ".tmp":
            path.unlink(missing_ok=True)  # an interrupted write, which was never acknowledged
        elif path.is_file() and (value := _read_file(path, decoder)) is not None:
            found[path] = value
    return found


def _read_file(path: Path, decoder: msgspec.json.Decoder[T]) -> T | None:
    try:
        return decoder.decode(path.read_bytes())
    except (OSError, ValueError) as problem:
        logger.error(
            "cannot read a file, it is skipped and left in place: "
            "file=%s error=%s", path, problem
        )  # fmt: skip
        return None
