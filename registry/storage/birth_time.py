"""The birth time of a store's directory, which distinguishes a copy from the original.

A file system records when each file was created, and no program can change that. So every copy (by
`cp -a`, `rsync`, `tar`, `docker cp`) is younger than its original. A restart, `chown -R`, and a
move within a file system keep the birth time. A copy of a whole device (the snapshot of a volume or
of a virtual machine) keeps it too, so such copies are not detected.

Inode numbers would not work: file systems reuse those of deleted files.
"""

import ctypes
import os
import struct
from pathlib import Path

#: `born_at` also checks this file, in case a copy is put into an existing directory. The default
#: engine never recreates the file. It changes at every sync, so even incremental copies replace it.
_LASTING_FILE = "SYNCED"

_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX_BYTES = 256
_MASK_AT = 0
_BTIME_AT = 0x50


def born_at(directory: Path) -> int:
    """When the directory or its `SYNCED` file was created, in ns since 1970; 0 if unknown.

    The later of the two times counts, because a copy may be placed in an existing directory.
    """
    return max(_birth(directory), _birth(directory / _LASTING_FILE))


def _birth(path: Path) -> int:
    """Returns 0 if the file does not exist, or if the system does not report birth times."""
    try:
        found = getattr(os.stat(path), "st_birthtime", None)  # not on Linux
    except OSError:
        return 0
    return int(found * 1_000_000_000) if found is not None else _birth_on_linux(path)


def _birth_on_linux(path: Path) -> int:
    statx = getattr(ctypes.CDLL(None), "statx", None)
    if statx is None:
        return 0
    result = ctypes.create_string_buffer(_STATX_BYTES)
    if statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result) != 0:
        return 0
    (mask,) = struct.unpack_from("I", result, _MASK_AT)
    seconds, nanoseconds = struct.unpack_from("qI", result, _BTIME_AT)
    return int(seconds) * 1_000_000_000 + int(nanoseconds) if mask & _STATX_BTIME else 0
