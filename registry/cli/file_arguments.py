"""Binary files that the user names on the command line. `-` is standard input or output."""

import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from registry.errors import CommandError


def is_stdout(name: str) -> bool:
    """Whether the name is `-`, or a link to standard output such as /dev/stdout."""
    try:
        return name == "-" or (
            os.path.islink(name) and os.path.samestat(os.stat(name), os.fstat(1))
        )
    except OSError:
        return False


def is_stream(name: str) -> bool:
    """Whether the name is not that of a regular or a missing file. Raises `OSError`."""
    try:
        if is_stdout(name) or not stat.S_ISREG(os.stat(name).st_mode):
            return True
    except FileNotFoundError:
        return False
    return not os.path.exists(os.path.realpath(name))  # /dev/fd/N of a file without a name


@contextmanager
def reading(name: str) -> Iterator[BinaryIO]:
    """Open a file or a pipe. Raises `OSError`, and `CommandError` for a terminal."""
    with nullcontext(sys.stdin.buffer) if name == "-" else open(name, "rb") as file:
        if file.isatty():
            raise CommandError(f"Error! {name} is a terminal. Name a file, or use a pipe.")
        yield file


def writing(name: str) -> AbstractContextManager[BinaryIO]:
    """Yield a private temporary file, whose content reaches `name` only if the block succeeds.

    A regular file is replaced atomically, also behind a link. A pipe or a character device is
    written to. Raises `OSError`, and `CommandError` for a terminal or a disk.
    """
    return _copying(name) if is_stream(name) else _replacing(Path(os.path.realpath(name)))


@contextmanager
def _replacing(path: Path) -> Iterator[BinaryIO]:
    descriptor, partial = tempfile.mkstemp(".unverified", f"{path.name}.", path.parent)
    try:
        with open(descriptor, "w+b") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        os.replace(partial, path)
    finally:
        Path(partial).unlink(missing_ok=True)


@contextmanager
def _copying(name: str) -> Iterator[BinaryIO]:
    if name != "-" and Path(name).is_block_device():
        raise CommandError(f"Error! {name} is a disk. Name a file, or use a pipe.")
    # Opening /dev/stdout by name would fail for a socket, and would truncate a file after `>>`.
    target = os.dup(sys.stdout.fileno()) if is_stdout(name) else name
    with open(target, "wb") as stream, tempfile.TemporaryFile() as file:
        if stream.isatty():
            raise CommandError(f"Error! {name} is a terminal. Name a file, or use a pipe.")
        yield file
        file.seek(0)
        shutil.copyfileobj(file, stream)
