"""Stores registrations in the data directory, so that they survive a restart.

The file `registrations` has the services and checks that do not come from files (`record_file`).

Only the agent's user can read the files, because definitions contain tokens and passwords.

One thread does all disk work, in the order of the calls.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import msgspec

from registry.agent.clock import Clock, pause
from registry.agent.local.record_file import EncodedRecords, RecordFile, encode_record
from registry.agent.records import Listing
from registry.config.data_dir import own_directory
from registry.errors import DiskFull, StorageError
from registry.runtime.tasks import wait_despite_cancellation
from registry.values.definitions import CheckDefinition, ServiceDefinition

logger = logging.getLogger("registry.agent")


_DISK_FULL = 28, 122  # ENOSPC, EDQUOT

#: Replaced and removed definitions may contain secrets. They are erased from disk after this time.
ERASE_AFTER_S = 60.0

REGISTRATIONS_FILE = "registrations"
#: The kinds of records.
_SERVICES, _CHECKS = "services", "checks"


class StoredService(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    service: ServiceDefinition
    listing: Listing | None = None


class StoredCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check on disk.

    `type` is "" for a normal check. It is "maintenance" or "unusable" for a check that never runs
    and is always critical.
    """

    check: CheckDefinition
    type: str = ""


#: Records to change, by id: the new content, or None to remove the record.
FileChanges = Mapping[str, msgspec.Struct | msgspec.Raw | None]


def encode_change(services: FileChanges, checks: FileChanges) -> EncodedRecords:
    """Encode changed services and checks as one atomic change for `Persistence.save`."""
    return {
        (kind, name): encode_record(kind, name, value)
        for kind, changes in ((_SERVICES, services), (_CHECKS, checks))
        for name, value in changes.items()
    }


def stored_services(data_dir: str) -> Callable[[str], bool]:
    """Return a function that tells whether a service id is stored. It reads the disk on demand."""

    @cache
    def ids() -> set[str]:
        file = RecordFile(own_directory(data_dir) / REGISTRATIONS_FILE)
        with _storage_errors("read", file.path):
            file.read()
        return set(file.values(_SERVICES))

    return lambda service_id: bool(data_dir) and service_id in ids()


def stored_checks(data_dir: str) -> list[StoredCheck]:
    """Return the stored checks, also while the agent runs. Blocks. Raises `StorageError`."""
    with _storage_errors("read", Path(data_dir)):
        file = RecordFile(own_directory(data_dir) / REGISTRATIONS_FILE)
        file.read()
    return list(_decoded(file, _CHECKS, StoredCheck))


def store_change(data_dir: Path, change: EncodedRecords, *, replaces: bool) -> None:
    """Store a change before the agent runs. With `replaces`, all other records are removed.

    Blocks. Raises `OSError` and `Corrupt`.
    """
    file = RecordFile(data_dir / REGISTRATIONS_FILE)
    if not replaces:
        file.read()
    file.update(change)
    file.rewrite()


class Persistence:
    """The stored files below one data directory. Call `load` first.

    Without a data directory nothing is stored; callers need not distinguish.
    """

    def __init__(self, data_dir: Path | None) -> None:
        self._is_stored = data_dir is not None
        self._file = RecordFile((data_dir or Path()) / REGISTRATIONS_FILE)
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="agent-files")
        self._saved = asyncio.Event()

    async def load(self) -> tuple[list[StoredService], list[StoredCheck]]:
        """Return the stored services and checks. Undecodable records are logged, and left on disk.

        Raises `StorageError` if the file of registrations is damaged, lost or unreadable.
        """
        return await self._in_thread(self._load) if self._is_stored else ([], [])

    def _load(self) -> tuple[list[StoredService], list[StoredCheck]]:
        with _storage_errors("read", self._file.path):
            self._file.read()
        return (
            list(_decoded(self._file, _SERVICES, StoredService)),
            list(_decoded(self._file, _CHECKS, StoredCheck)),
        )

    async def save(self, *changes: EncodedRecords) -> None:
        """Store changes with one sync. They are durable on return. Raises `StorageError`."""
        if self._is_stored and changes:
            await self._in_thread(lambda: self._append(changes))
            self._saved.set()

    def _append(self, changes: Sequence[EncodedRecords]) -> None:
        with _storage_errors("write", self._file.path):
            self._file.append(changes)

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

    async def _in_thread[R](self, work: Callable[[], R]) -> R:
        # If the client disconnects, the write must still finish, or disk and memory would differ.
        return await wait_despite_cancellation(
            asyncio.get_running_loop().run_in_executor(self._thread, work)
        )


def _decoded[T: msgspec.Struct](file: RecordFile, kind: str, record: type[T]) -> Iterator[T]:
    for name, raw in file.values(kind).items():
        try:
            yield msgspec.json.decode(raw, type=record)
        except ValueError as error:
            text = "cannot read a registration, it is skipped and kept: file=%s id=%s error=%s"
            logger.error(text, file.path, name, error)


@contextmanager
def _storage_errors(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = f"cannot {action} {error.filename or path}: {error.strerror or error}"
        raise (DiskFull if error.errno in _DISK_FULL else StorageError)(text) from error
