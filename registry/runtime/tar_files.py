"""Safely reads gzipped tar files from untrusted sources."""

from __future__ import annotations

import gzip
import tarfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Final

#: The most that a caller may read from a member at once.
READ_BYTES_MAX: Final = 1 << 20

#: What a damaged file can raise while it is read.
TAR_ERRORS: Final = (tarfile.TarError, OSError, EOFError, zlib.error, ValueError, RecursionError)


class _InPieces(gzip.GzipFile):
    """Refuses large reads. `tarfile` reads an extended header at once, whatever size it claims."""

    def read(self, size: int | None = -1) -> bytes:
        if size is None or not 0 <= size <= READ_BYTES_MAX:
            raise ValueError("a header is too large")
        return super().read(size)


@contextmanager
def open_tar(file: IO[bytes]) -> Iterator[tarfile.TarFile]:
    """Open the archive in a file. The block must read all members, and may raise `TAR_ERRORS`."""
    with _InPieces(fileobj=file, mode="rb") as plain, tarfile.open(fileobj=plain, mode="r:") as tar:
        yield tar
        # `gzip` verifies its checksum and length only at the end of the file.
        if len(plain.read(READ_BYTES_MAX)) == READ_BYTES_MAX:
            raise ValueError("data follows the end of the archive")
