"""The file of an audit sink, and its rotation. Every method may wait for the disk."""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress
from io import FileIO
from pathlib import Path

from registry.agent.process.logs import rotate
from registry.config.values import AuditSink


class AuditFile:
    """Appends whole lines. A device or a pipe, such as /dev/stdout, is never rotated.

    The constructor and `append` raise `OSError`. The next `append` then tries again.
    """

    def __init__(self, sink: AuditSink) -> None:
        self._sink, self._path = sink, Path(sink.path)
        self._is_durable = sink.delivery_guarantee == "enforced"
        self._opened_ns = time.monotonic_ns()
        self._open()

    def _open(self) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        # Without O_NONBLOCK, a pipe without a reader would block the start of the agent.
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
        file = FileIO(os.open(self._path, flags, 0o600), "w")
        try:
            os.set_blocking(file.fileno(), True)
            # /dev/stdout may lead to a regular file that belongs to a supervisor.
            is_device = self._path.parent in (Path("/dev"), Path("/dev/fd"))
            self._is_regular = stat.S_ISREG(os.fstat(file.fileno()).st_mode) and not is_device
            if self._is_regular:
                os.fchmod(file.fileno(), int(self._sink.mode, 8))
                if self._ends_within_a_line():  # after a crash
                    file.write(b"\n")
        except OSError:
            file.close()
            raise
        self._file = file

    def _ends_within_a_line(self) -> bool:
        with self._path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            return size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"

    def append(self, lines: bytes) -> None:
        """Write all of these lines or none. An enforced sink also waits for the disk."""
        size = self._make_room(len(lines)) if self._is_regular else 0
        try:
            rest = memoryview(lines)
            while rest:
                rest = rest[self._file.write(rest) :]
            if self._is_durable and self._is_regular:
                os.fsync(self._file.fileno())
        except OSError:
            if self._is_regular:
                with suppress(OSError):
                    self._file.truncate(size)
            raise

    def _make_room(self, more_bytes: int) -> int:
        """Rotate the file if that is due. Returns the size of the file that gets the lines."""
        if not self._is_at_path():
            self.close()
            self._open()
        sink, size = self._sink, os.fstat(self._file.fileno()).st_size
        is_old = 0 < sink.rotate_duration_ns <= time.monotonic_ns() - self._opened_ns
        if not size or not (is_old or 0 < sink.rotate_bytes < size + more_bytes):
            return size
        self.close()
        rotate(self._path, sink.rotate_max_files)
        self._opened_ns = time.monotonic_ns()
        self._open()
        return 0

    def _is_at_path(self) -> bool:
        """Return False if the file is closed, or another program has moved or deleted it."""
        try:
            there = self._path.stat()
        except FileNotFoundError:
            return False
        return not self._file.closed and os.path.samestat(there, os.fstat(self._file.fileno()))

    def close(self) -> None:
        self._file.close()
