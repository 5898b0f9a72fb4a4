"""Tells whether other processes of this host run the same service instance.

The workers of uvicorn or gunicorn share a port, so they are one instance. Each holds a shared lock
on a file. The system frees the lock of a process that is killed.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from .last_good import cache_path

if sys.platform != "win32":
    import fcntl


class Worker:
    """This process as one of those of an instance. Without the file, it counts as the only one."""

    def __init__(self, directory: Path | None, address: str, instance: str) -> None:
        self._file: tuple[Path, int] | None = None
        self._pid = os.getpid()
        if sys.platform != "win32":
            with suppress(OSError, RuntimeError):
                path = cache_path(directory, instance, address, ".lock")
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._file = path, os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
                fcntl.flock(self._file[1], fcntl.LOCK_SH | fcntl.LOCK_NB)

    def leave(self) -> bool:
        """Return whether this process was the last one. Call it once."""
        if os.getpid() != self._pid:  # the lock is the parent's
            return False
        if sys.platform == "win32" or self._file is None:
            return True
        path, descriptor = self._file
        try:
            # Unlock first: of two that leave together, one then gets the exclusive lock.
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            path.unlink()
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        finally:
            os.close(descriptor)
        return True
