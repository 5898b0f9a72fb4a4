"""What the agent's process was started with: its directory, mask, environment and output.

A plugin's library may change each of these for the whole process. So the agent calls `remember`
before it loads plugins, and then asks this module instead of `os` and `sys`. In commands, and in an
agent that is a part of another program, the functions return the current values.
"""

import os
import re
import sys
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager, suppress
from typing import TextIO

#: The longest path of a Unix socket on every system.
_SOCKET_BYTES_MAX = 103


class _State:
    directory: str = ""
    mask: int = -1
    environment: dict[str, str] | None = None
    import_path: list[str] | None = None
    stdout: TextIO | None = None
    stderr: TextIO | None = None


_start = _State()


def remember() -> None:
    """Keep the current values. Call it once, before any other thread runs."""
    _start.directory = _current_directory()
    _start.mask = os.umask(0o077)
    os.umask(_start.mask)
    _start.environment = dict(os.environ)
    _start.import_path = list(sys.path)
    _start.stdout = _duplicate(sys.stdout)
    _start.stderr = _duplicate(sys.stderr)


def absolute(path: str) -> str:
    """Return `path` as seen from the start directory. Resolves no links, and "" stays empty."""
    if not path or not _start.directory:
        return path
    return os.path.join(_start.directory, re.sub(r"^\./+", "", path))


def socket_path(path: str) -> str:
    """Like `absolute`, unless the result is too long for a Unix socket."""
    whole = absolute(path)
    return whole if len(os.fsencode(whole)) <= _SOCKET_BYTES_MAX else path


def directory() -> str | None:
    """Return the `cwd` for a child process; None if the start directory is unknown or gone."""
    return _start.directory if os.access(_start.directory, os.X_OK) else None


def mask() -> int:
    """Return the `umask` for a child process; -1 leaves it unchanged."""
    return _start.mask


def set_default_mode(descriptor: int) -> None:
    """Give a new file that other users may read the permissions that the start mask allows."""
    if _start.mask >= 0:
        with suppress(OSError):  # the file system has no permissions
            os.fchmod(descriptor, 0o666 & ~_start.mask)


def environment() -> MutableMapping[str, str]:
    return os.environ if _start.environment is None else _start.environment


def import_path() -> list[str]:
    return _start.import_path or sys.path


def stdout() -> TextIO:
    return _start.stdout or sys.stdout


def stderr() -> TextIO:
    return _start.stderr or sys.stderr


@contextmanager
def keeping_relative_paths() -> Iterator[None]:
    """Undo the block's change of directory, unless `absolute` makes the change harmless."""
    before = "" if _start.directory else _current_directory()
    try:
        yield
    finally:
        if before and before != _current_directory():
            with suppress(OSError):
                os.chdir(before)


def _current_directory() -> str:
    """Return "" if the directory was deleted, or if this user may not reach it by its path."""
    with suppress(OSError):
        if os.access(current := os.getcwd(), os.X_OK):
            return current
    return ""


def _duplicate(stream: TextIO | None) -> TextIO | None:
    import fcntl  # Windows lacks it, and runs only commands

    if stream is None:
        return None
    # From 3 on: a closed standard stream must not lend its number.
    descriptor = fcntl.fcntl(stream.fileno(), fcntl.F_DUPFD_CLOEXEC, 3)
    return open(descriptor, "w", buffering=1, encoding="utf-8", errors="surrogateescape")
