"""Safely reads gzipped tar files from untrusted sources."""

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

NO_ARCHIVE: Final = "the file is corrupt or incomplete, or `snapshot save` did not write it"

_GZIP_MAGIC: Final = b"\x1f\x8b"

#: The members that describe the next member. `tarfile` reads them into memory, whatever their size.
_EXTENDED_HEADERS: Final = (
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
)


class _BoundedHeader(tarfile.TarInfo):
    """Refuses a large extended header. `tarfile` offers `_proc_member` to subclasses for this."""

    def _proc_member(self, archive: tarfile.TarFile) -> object:
        if self.type in _EXTENDED_HEADERS and not 0 <= self.size <= READ_BYTES_MAX:
            raise ValueError("a header is too large")
        return super()._proc_member(archive)  # type: ignore[misc]


@contextmanager
def open_tar(file: IO[bytes]) -> Iterator[tarfile.TarFile]:
    """Open the archive in a file. The block must read all members, and may raise `TAR_ERRORS`."""
    with gzip.GzipFile(fileobj=file, mode="rb") as plain:
        if plain.peek(len(_GZIP_MAGIC)).startswith(_GZIP_MAGIC):  # as by `snapshot save - | gzip`
            raise ValueError("the file was compressed twice: unpack it once with gunzip")
        with tarfile.open(fileobj=plain, mode="r:", tarinfo=_BoundedHeader) as tar:
            yield tar
        # `gzip` verifies its checksum and length only at the end of the file.
        if len(plain.read(READ_BYTES_MAX)) == READ_BYTES_MAX:
            raise ValueError("data follows the end of the archive")


def tar_reason(error: Exception) -> str:
    """Explain one of `TAR_ERRORS`. An error of the disk or of a limit keeps its own text."""
    is_of_format = isinstance(error, gzip.BadGzipFile | tarfile.ReadError | EOFError | zlib.error)
    return NO_ARCHIVE if is_of_format else str(error)
