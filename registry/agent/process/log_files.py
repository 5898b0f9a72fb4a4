"""A file of log lines with rotation, for the agent's log and the audit log.

The file itself is the only state: its size and age are read from it, and its path is checked before
each write. So restarts change nothing, and other programs may move, truncate or delete it.
"""

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from io import FileIO
from pathlib import Path

from registry.runtime import start_state

#: Pause after a rotation has failed. The file grows meanwhile.
ROTATE_AGAIN_S = 60.0

#: Matches the timestamp of a log line, in text or JSON format.
_TIME = re.compile(
    rb'(?:^ *|"(?:@timestamp|created_at)": ?")(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-][\d:]+))'
)


def is_device(path: Path) -> bool:
    """Whether the path is a pipe or a device. /dev/stdout counts even if it is redirected."""
    if path.parent in (Path("/dev"), Path("/dev/fd")) or path.match("/proc/*/fd/*"):
        return True
    return os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path)


@dataclass(eq=False)
class LogFile:
    """Appends whole lines. The constructor and `append` raise `OSError`, and may wait for the disk.

    A file that is too large or too old is renamed to `NAME-<unix nanoseconds>.EXT`; 0 means no
    limit. `max_files` of these archives are kept; 0 keeps all, a negative number none. A device or
    a pipe is never rotated. `warn` is called like a logger if a rotation fails.
    """

    path: Path
    max_bytes: int
    max_age_s: float
    max_files: int
    warn: Callable[..., object]
    #: The permissions of a private file; None leaves them to the umask.
    mode: int | None = None
    is_durable: bool = False
    #: Receives the descriptor of each file that is opened.
    on_open: Callable[[int], object] | None = None

    def __post_init__(self) -> None:
        self._is_regular = not is_device(self.path)
        self._rotate_from = 0.0
        self._open()
        if self._is_regular:
            with suppress(OSError):  # ignore errors here: the next rotation reports them
                self._prune()

    def _open(self) -> None:
        is_private = self.mode is not None
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700 if is_private else 0o777)
        # Without O_NONBLOCK, a pipe without a reader would block the start of the agent.
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK
        is_new = not os.path.exists(self.path)
        file = FileIO(os.open(self.path, flags, 0o600 if is_private else 0o666), "w")
        try:
            os.set_blocking(file.fileno(), True)
            if self._is_regular and self.mode is not None:
                os.fchmod(file.fileno(), self.mode)
            elif is_new:
                start_state.set_default_mode(file.fileno())
        except OSError:
            file.close()
            raise
        self._file = file
        if self.on_open:
            self.on_open(file.fileno())
        self._started_at = time.time()
        self._is_torn = False
        if self._is_regular:
            with suppress(OSError):  # the file may be writable but not readable
                self._read_old_lines()

    def _read_old_lines(self) -> None:
        """Find the time of the first line, and whether a crash has cut off the last one."""
        with self.path.open("rb") as file:
            status = os.fstat(file.fileno())
            if not status.st_size:
                return
            self._is_torn = os.pread(file.fileno(), 1, status.st_size - 1) != b"\n"
            self._started_at = min(self._started_at, status.st_mtime)
            if found := _TIME.search(file.read(4096)):
                with suppress(ValueError):
                    first = datetime.fromisoformat(found[1].decode()).timestamp()
                    self._started_at = min(self._started_at, first)

    def append(self, lines: bytes) -> None:
        """Write all of these lines or none. After a failure, the next call tries again."""
        if not self._is_regular:
            self._write(lines)
            return
        if not self._is_at_path():
            self.close()
            self._open()
        if self._is_torn:
            self._write(b"\n")
            self._is_torn = False
        size = self._make_room(len(lines))
        try:
            self._write(lines)
            if self.is_durable:
                os.fsync(self._file.fileno())
        except OSError:
            with suppress(OSError):
                if self._size() > size:
                    self._file.truncate(size)
            raise

    def _write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[self._file.write(rest) :]

    def _size(self) -> int:
        return os.fstat(self._file.fileno()).st_size

    def _is_at_path(self) -> bool:
        """Return False if the file is closed, or another program has moved or deleted it."""
        if self._file.closed:
            return False
        try:
            return os.path.samestat(self.path.stat(), os.fstat(self._file.fileno()))
        except OSError as error:
            return not isinstance(error, FileNotFoundError | NotADirectoryError)

    def _make_room(self, more_bytes: int) -> int:
        """Rotate the file if that is due. Returns the size of the file to write to."""
        if not (size := self._size()):
            self._started_at = time.time()
            return 0
        is_old = 0 < self.max_age_s <= time.time() - self._started_at
        is_due = is_old or 0 < self.max_bytes < size + more_bytes
        if not is_due or time.monotonic() < self._rotate_from:
            return size
        try:
            self._archive()
            self._prune()
        except OSError as error:
            self._rotate_from = time.monotonic() + ROTATE_AGAIN_S
            self.warn('cannot rotate a log file: path=%s error="%s"', self.path, error.strerror)
        self.close()
        self._open()
        return self._size()

    def _archive(self) -> None:
        # Number the new archive after all others, even if the clock went back.
        number = max([time.time_ns(), *(each + 1 for each in self._archives())])
        self.path.rename(self._archive_path(number))

    def _prune(self) -> None:
        """Delete the archives beyond `max_files`."""
        numbers = sorted(self._archives(), reverse=True) if self.max_files else []
        for number in numbers[max(0, self.max_files) :]:
            self._archive_path(number).unlink(missing_ok=True)

    def _archive_path(self, number: int) -> Path:
        return self.path.with_name(f"{self.path.stem}-{number}{self.path.suffix}")

    def _archives(self) -> list[int]:
        """Return the timestamps in our archives' names, ignoring files like `NAME-20260102.EXT`."""
        pattern = re.escape(self.path.stem) + r"-([1-9]\d{17,})" + re.escape(self.path.suffix)
        found = (re.fullmatch(pattern, name) for name in os.listdir(self.path.parent))
        return [int(each[1]) for each in found if each]

    def close(self) -> None:
        self._file.close()
