"""Detects damage to small, vital files, such as the node id, keyrings and tokens.

Other programs read these files, so their formats have no room for a checksum. It goes into a second
file, `NAME.crc`, which lists the CRC-32 of each acceptable content and ends with its own CRC. If
the checksum file is missing or invalid, the file is accepted and gets a new checksum. If only the
checksum file exists, the file was deleted.
"""

import logging
import zlib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from registry.errors import Corrupt
from registry.runtime.private_files import replace_private_file, sync_directory

logger = logging.getLogger("registry.agent")


def crc_path(path: Path) -> Path:
    return path.with_name(path.name + ".crc")


def checksum(content: bytes) -> bytes:
    return b"%08x" % zlib.crc32(content)


def checksum_error(path: Path, remedy: str) -> Corrupt:
    """Build the error for a damaged or missing file. `remedy` says how to replace its content."""
    crc = crc_path(path)
    if not path.exists():
        return Corrupt(f"{path} is missing. Put it back, or delete {crc}, {remedy}")
    return Corrupt(
        f"{path} is corrupt. Put an intact copy back, or delete {path} and {crc}, {remedy}. "
        f"If you changed the file, delete only {crc.name}"
    )


def read_checksummed[T](
    path: Path, parse: Callable[[bytes], T], remedy: str, reset: str = ""
) -> T | None:
    """Return the parsed content, or None if the file does not exist.

    A file that has a checksum but was deleted is an error, unless `reset` is given. Pass `reset`
    for files that Consul's operators delete on purpose. It completes the warning "PATH was deleted,
    so …".

    Raises `Corrupt`, `OSError`, and the errors of `parse`.
    """
    content = _content(path)
    accepted = _accepted(path)
    if content is None:
        if accepted and not reset:
            raise checksum_error(path, remedy)
        if accepted:
            logger.warning("%s was deleted, so %s", path, reset)
        return None
    if accepted and checksum(content) not in accepted:
        raise checksum_error(path, remedy)
    parsed = parse(content)
    if not accepted:
        with suppress(OSError):  # a full disk must not stop the start
            _accept(path, content)
    return parsed


def write_checksummed(path: Path, content: bytes) -> None:
    """Replace the file durably. After a crash, its checksum still matches. Raises `OSError`."""
    before = _content(path)
    if before is not None:
        _accept(path, before, content)
    elif crc_path(path).exists():
        _accept(path, content)
    replace_private_file(path, content)
    sync_directory(path.parent)
    if before is None:
        _accept(path, content)


def _accept(path: Path, *contents: bytes) -> None:
    sums = b" ".join(map(checksum, contents))
    replace_private_file(crc_path(path), b"%b %b\n" % (sums, checksum(sums)))
    sync_directory(path.parent)


def _accepted(path: Path) -> list[bytes]:
    sums, _, own = (_content(crc_path(path)) or b"").strip().rpartition(b" ")
    return sums.split() if own == checksum(sums) else []


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
