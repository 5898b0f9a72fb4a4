"""A file of JSON records in which one write and one sync store any number of changes.

Each line is one change: a list of `[kind, id, value]`. The last value of a record counts, and null
removes it. A crash can cut off the last line. That change was never acknowledged, and is ignored.

The file is rewritten with only the current records when it has doubled, so the cost of a change
does not depend on the number of records.

The file is padded with zeros, which reserve disk space. Only removals may use up this reserve, so
that they succeed on a full disk. At least one zero remains, so a file that does not end in a zero
was truncated.

The last record of a line has its checksum: `["crc", "CHECKSUM", null]`, or `"crc+"` if the line was
written together with the line before it. The empty file `NAME.crc` says that the file must exist
and be intact. Without it, damaged lines are skipped.
"""

import logging
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.runtime.checksummed_files import checksum, checksum_error, crc_path
from registry.runtime.private_files import (
    make_private_directory,
    replace_private_file,
    sync_directory,
)

logger = logging.getLogger("registry.agent")

#: Growth causes a rewrite only above this size. Below it, the space is not worth two more syncs.
REWRITE_BYTES_MIN = 256 * 1024

#: Disk space reserved so that removals work on a full disk: enough for several hundred services.
RESERVE_BYTES = 64 * 1024

_REMOVAL_END = b",null]"
_CHECKSUM = re.compile(rb',\["crc\+?","([^"]*)",null\]\]')
_STARTS_WRITE = b',["crc","'
#: `rewrite` keeps damaged lines with this prefix, which tells later reads to skip them.
_SKIPPED = b"damaged: "
_UNWRITTEN_SECTOR = bytes(512)

_REMEDY = "then start the agent and register its services and checks again"

#: Records by kind and id, each as `encode_record` returns it.
EncodedRecords = Mapping[tuple[str, str], bytes]

_encode = msgspec.json.Encoder().encode
_decode_line = msgspec.json.Decoder(list[tuple[str, str, msgspec.Raw]]).decode
_decode_record = msgspec.json.Decoder(tuple[str, str, msgspec.Raw]).decode


def encode_record(kind: str, name: str, value: object) -> bytes:
    """Encode a record as `[kind, name, value]`. The value None removes the record."""
    return _encode((kind, name, value))


class RecordFile:
    """A record file. Call `read` first. The methods block, raise `OSError`, and use one thread."""

    def __init__(self, path: Path) -> None:
        self.path = path
        #: Whether the file still has values that were replaced or removed. They may be secrets.
        self.has_old_values = False
        self._records: dict[tuple[str, str], bytes] = {}
        self._damaged: list[bytes] = []
        self._descriptor: int | None = None
        self._size_bytes = self._rewrite_at_bytes = 0  # the size counts only complete lines
        self._capacity_bytes = 0  # the file's size, including the reserve of zeros

    def read(self) -> None:
        """Read the file, if it was ever written. Raises `Corrupt` if it is damaged or lost."""
        is_strict = crc_path(self.path).exists()
        try:
            content = self.path.read_bytes()
        except FileNotFoundError:
            content = b""
        *lines, rest = content.split(b"\n")
        if is_strict and (not rest.endswith(b"\0") or _has_damaged_line_feed(rest)):
            raise checksum_error(self.path, _REMEDY)
        for number, line in enumerate(lines, 1):
            try:
                self.update(_read_line(line))
            except ValueError as error:
                if is_strict and not line.startswith(_SKIPPED):
                    if _is_torn(content[self._size_bytes :]):
                        break
                    raise checksum_error(self.path, _REMEDY) from error
                text = "cannot read a line, it is skipped and kept: file=%s line=%d error=%s"
                logger.error(text, self.path, number, error)
                self._damaged.append(_SKIPPED + line.removeprefix(_SKIPPED) + b"\n")
            self._size_bytes += len(line) + 1
        if content[self._size_bytes :].strip(b"\0"):
            logger.warning("discarding an incomplete last line: file=%s", self.path)
            self.has_old_values = True

    def values(self, kind: str) -> dict[str, msgspec.Raw]:
        """Return the values of the records of one kind, by id."""
        records = self._records.items()
        return {key[1]: _decode_record(raw)[2] for key, raw in records if key[0] == kind}

    def update(self, change: EncodedRecords) -> None:
        """Change records in memory. The next `rewrite` stores them."""
        for key, record in change.items():
            if self._records.get(key, record) != record:
                self.has_old_values = True
            if record.endswith(_REMOVAL_END):
                self._records.pop(key, None)
            else:
                self._records[key] = record

    def append(self, changes: Sequence[EncodedRecords]) -> None:
        """Store the changes. They are durable on return. After an error they have no effect."""
        if self._size_bytes >= self._rewrite_at_bytes:
            self.try_rewrite()
        lines = b"".join(
            _line(b",".join(change.values()), continues=number > 0)
            for number, change in enumerate(filter(None, changes))
        )
        end = self._size_bytes + len(lines)
        try:
            if self._descriptor is None:
                self._open()
            free_bytes = self._capacity_bytes - end
            if free_bytes < 1 or (free_bytes < RESERVE_BYTES and not _only_remove(changes)):
                missing = end + 2 * RESERVE_BYTES - self._capacity_bytes
                self._write(bytes(missing), self._capacity_bytes)
            self._write(lines, self._size_bytes)
        except OSError:
            with suppress(OSError):
                self._open()  # erases what the failed write has left
            self.close()
            raise
        self._size_bytes = end
        for change in changes:
            self.update(change)

    def _open(self) -> None:
        """Open the file, and erase all that a crash or a failed write left after the last line."""
        self.close()
        # O_DSYNC saves a separate `fsync`. That matters because this thread has to wait for the
        # interpreter lock after each system call.
        self._descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_DSYNC, 0o600)
        self._capacity_bytes = os.fstat(self._descriptor).st_size
        rest = os.pread(self._descriptor, self._capacity_bytes, self._size_bytes)
        self._write(bytes(len(rest.rstrip(b"\0"))), self._size_bytes)
        sync_directory(self.path.parent)

    def _write(self, data: bytes, offset: int) -> None:
        assert self._descriptor is not None, "the file is open"
        while data:
            written = os.pwrite(self._descriptor, data, offset)
            data = data[written:]
            offset = offset + written
        self._capacity_bytes = max(self._capacity_bytes, offset)

    def rewrite(self) -> None:
        """Replace the file atomically by one that has only the current records."""
        self.close()
        content = b"".join([*self._damaged, *map(_line, self._records.values())])
        make_private_directory(self.path.parent)
        replace_private_file(self.path, content + bytes(2 * RESERVE_BYTES))
        self._size_bytes = len(content)
        self._rewrite_at_bytes = max(2 * len(content), REWRITE_BYTES_MIN)
        sync_directory(self.path.parent)
        self.has_old_values = False
        if not crc_path(self.path).exists():
            replace_private_file(crc_path(self.path), b"")

    def try_rewrite(self) -> None:
        """Like `rewrite`, but an error is only logged: the old file can still take changes."""
        try:
            self.rewrite()
        except OSError as error:
            logger.warning("cannot rewrite a file: file=%s error=%s", self.path, error)
            self._rewrite_at_bytes = 2 * self._size_bytes

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)


def _line(records: bytes, *, continues: bool = False) -> bytes:
    return b'[%b,["crc%b","%b",null]]\n' % (records, b"+" * continues, checksum(records))


def _read_line(line: bytes) -> EncodedRecords:
    """Decode one line into its records. Raises `ValueError` if the line is damaged."""
    found = _CHECKSUM.fullmatch(line, line.rfind(b",["))
    if not found or found[1] != checksum(line[1 : found.start()]):
        raise ValueError("wrong checksum")
    return {each[:2]: encode_record(*each) for each in _decode_line(line)[:-1]}


def _has_damaged_line_feed(rest: bytes) -> bool:
    found = _CHECKSUM.search(rest)
    return found is not None and rest[found.end()] != 0


def _is_torn(tail: bytes) -> bool:
    """Whether `tail`, which starts at a damaged line, is just a last write torn by a power loss."""
    line, _, later = tail.partition(b"\n")
    return (line.startswith(b"\0") or _UNWRITTEN_SECTOR in line) and _STARTS_WRITE not in later


def _only_remove(changes: Sequence[EncodedRecords]) -> bool:
    return all(record.endswith(_REMOVAL_END) for change in changes for record in change.values())
