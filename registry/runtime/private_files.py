"""Directories and files that only the agent's user can read: they contain tokens and values."""

import contextlib
import os
import shutil
import stat
import sys
from pathlib import Path

_OTHERS = 0o077


def make_private_directory(path: Path) -> None:
    """Create a directory and its parents, and deny other users access to the directory.

    This protects its files, whatever their own permissions are. An existing directory is left alone
    if another user owns it, as on some volumes, or if it is shared like /tmp. Raises `OSError`.
    """
    path.mkdir(parents=True, exist_ok=True, mode=0o700)
    permissions = path.stat().st_mode
    if permissions & _OTHERS and not permissions & stat.S_ISVTX:
        with contextlib.suppress(PermissionError):
            path.chmod(permissions & ~_OTHERS & 0o7777)


def open_private(path: str, flags: int) -> int:
    """An `opener` for `open`: only the owner can read the file, even if it existed before."""
    descriptor = os.open(path, flags, 0o600)
    if sys.platform != "win32" and stat.S_ISREG(os.fstat(descriptor).st_mode):  # not /dev/null
        with contextlib.suppress(PermissionError):
            os.fchmod(descriptor, 0o600)
    return descriptor


def replace_private_file(path: Path, content: bytes) -> None:
    """Replace the file atomically: after a crash it has the old or the new content."""
    beside = path.with_suffix(".tmp")
    try:
        with open(beside, "wb", opener=open_private) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        beside.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            beside.unlink()  # the partial file may hold secrets, and may be filling the disk
        raise


def sync_directory(directory: Path) -> None:
    """Sync the directory, which makes renames and removals in it durable."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def remove_tree(directory: Path, *, ignore_errors: bool = True) -> None:
    """Remove a directory with its content, if it exists."""
    try:
        if directory.exists():
            shutil.rmtree(directory, ignore_errors=ignore_errors)
    except OSError:
        if not ignore_errors:
            raise
