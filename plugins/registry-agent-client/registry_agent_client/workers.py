"""Tells whether other processes of this host run the same service instance.

The workers of uvicorn or gunicorn share a port, so they are one instance. Each holds a shared lock
on a file. The system frees the lock of a process that is killed. The last worker to leave holds the
lock exclusively while it deregisters, so that a successor registers afterwards.
"""

import itertools
import os
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .last_good import cache_path
from .timing import now, pause

if sys.platform != "win32":
    import fcntl


class Worker:
    """This process as one worker of an instance. Without a lock file, it assumes it is alone."""

    def __init__(self, directory: Path | None, address: str, instance: str) -> None:
        self._name = directory, instance, address
        self._file: tuple[Path, int] | None = None
        #: Identifies the group of workers: processes with the same lock file have the same value.
        self.group = uuid.uuid4().hex

    async def join(self, limit_s: float) -> None:
        """Take the shared lock. Waits up to `limit_s` for a predecessor that is deregistering."""
        deadline = now() + limit_s
        failures = itertools.count(1)
        with suppress(OSError, RuntimeError):
            while not self._lock() and now() < deadline:
                await pause(next(failures), 0.2)

    def _lock(self) -> bool:
        if sys.platform == "win32":
            return True
        path = cache_path(*self._name, ".lock")
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            with suppress(BlockingIOError):
                fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
                # A link count of 0 means that the file was just deleted.
                if (found := os.fstat(descriptor)).st_nlink:
                    self._file = path, descriptor
                    self.group = f"{found.st_ino:x}-{found.st_mtime_ns:x}"
        finally:
            if not self._file:
                os.close(descriptor)
        return bool(self._file)

    @contextmanager
    def leaving(self) -> Iterator[bool]:
        """Release the shared lock, and yield whether this is the last worker. Call it only once."""
        if sys.platform == "win32" or self._file is None:
            yield True
            return
        (path, descriptor), is_last = self._file, True
        try:
            # Unlock first, so that one of two workers that leave together gets the exclusive lock.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            is_last = not isinstance(error, BlockingIOError)
        try:
            yield is_last
        finally:
            if is_last:
                with suppress(OSError):
                    path.unlink()
            os.close(descriptor)
