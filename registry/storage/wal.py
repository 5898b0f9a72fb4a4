"""Checks the structure of RocksDB's write-ahead logs, and records how far they were synced.

RocksDB verifies the checksum of every record, but misses two kinds of damage. A damaged type byte
can turn a record into a *recyclable* one. RocksDB takes that for an old leftover before it verifies
the checksum, and then silently ends the log, or never stops reading it. It also does not notice a
log that ends early, exactly after a record, if another log follows. Both are visible in the
structure, so this module reads the logs before RocksDB opens the directory. That takes half a
microsecond per batch, and `registry.storage.rocks` keeps the logs small.

    file     blocks of 32 KiB, less than 7 bytes at the end of a block are left empty
    record   checksum (4)  length (2)  type (1)  payload (length)
    type     0 nothing written here    1 a complete batch    2 first, 3 middle, 4 last part of one
             5-8 the same, recyclable  9… facts about the log itself (11 and 131: recyclable)
    batch    sequence number of its first operation (8)  number of operations (4)  operations

All numbers are little-endian. Sequence numbers have no gaps, within a log and from log to log; a
batch without operations uses none.
"""

import fcntl
import os
import re
import struct
import zlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from registry.errors import DamagedStore
from registry.storage.keys import decode_u64, encode_u64

BLOCK_BYTES = 32 * 1024
HEADER_BYTES = 7
BATCH_HEADER_BYTES = 12
NOTHING, FULL, FIRST, MIDDLE, LAST = range(5)
RECYCLABLE = (5, 6, 7, 8, 11, 131)

SYNCED_FILE = "SYNCED"

_length_and_type = struct.Struct("<HB").unpack_from
_sequence_and_count = struct.Struct("<QI").unpack


class LogContent(msgspec.Struct, frozen=True):
    """The complete batches of one log file.

    `end` is the file offset after the last batch. `first` is the sequence number of the file's
    first operation, and `next` the number after its last; both are None without a batch. `whole` is
    True if only zeros follow `end`.
    """

    end: int
    first: int | None
    next: int | None
    whole: bool


class Tear(msgspec.Struct, frozen=True):
    """The place where the logs stop being valid: offset `end` of the file `path`.

    `reached` is the last sequence number before that place. `later` are the log files after `path`.
    """

    path: Path
    end: int
    reached: int
    later: tuple[Path, ...]


class SyncedFile:
    """The file `SYNCED`: the sequence number up to which the log is known to be durable.

    The file holds an 8-byte number and a 4-byte CRC-32, within one disk sector. The process that
    has the store open for writing locks the file. It is empty until the store first opens, and is
    then synced once. So only damage can make it unreadable later.
    """

    def __init__(self, directory: Path) -> None:
        """Open and lock the file. Raises `BlockingIOError` if another process holds the lock."""
        path = directory / SYNCED_FILE
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(self._file)
            raise
        #: The last number written; None if the file is new or damaged.
        self.number = self.parse(os.pread(self._file, 13, 0))

    def note(self, sequence: int) -> None:
        self.number = sequence
        raw = encode_u64(sequence)
        os.pwrite(self._file, raw + zlib.crc32(raw).to_bytes(4, "big"), 0)

    def begin(self, directory: Path) -> None:
        """Initialize the file with 0 if it has no valid number. Call it once the store is open."""
        if self.number is None:
            self.note(0)
            os.fsync(self._file)
            sync_directory(directory)

    def close(self) -> None:
        os.close(self._file)

    @staticmethod
    def parse(raw: bytes) -> int | None:
        number = raw[:8]
        check = raw[8:]
        return decode_u64(number) if check == zlib.crc32(number).to_bytes(4, "big") else None

    @classmethod
    def read(cls, directory: Path) -> int | None:
        """Read the synced sequence number without locking.

        None if the file is missing or damaged.
        """
        try:
            return cls.parse((directory / SYNCED_FILE).read_bytes())
        except FileNotFoundError:
            return None


def log_files(directory: Path) -> list[Path]:
    """The directory's log files, oldest first."""
    return sorted(directory.glob("*.log"), key=log_number)


def log_number(path: Path) -> int:
    return int(path.stem)


def follow_logs(logs: Sequence[Path], in_tables: int) -> Tear | int:
    """Return the last sequence number if the logs are intact, else the `Tear` where they break.

    `logs` are those that are still needed. They must continue from `in_tables`, the last sequence
    number in the tables.
    """
    reached = in_tables
    previous: Tear | None = None  # where the previous log ended
    for position, path in enumerate(logs):
        content = read_log(path.read_bytes())
        later = tuple(logs[position + 1 :])
        if content.first is not None and content.first > reached + 1:
            return previous or Tear(path, 0, reached, later)
        if content.next is not None:
            reached = max(reached, content.next - 1)
        previous = Tear(path, content.end, reached, later)
        if not content.whole:
            return previous
    return reached


def has_recyclable_record(path: Path) -> bool:
    """Whether a log or manifest has a record type that could make RocksDB loop forever."""
    raw = path.read_bytes()
    for block in range(0, len(raw), BLOCK_BYTES):
        offset = block
        end = min(block + BLOCK_BYTES, len(raw))
        while offset + HEADER_BYTES <= end:
            length, kind = _length_and_type(raw, offset + 4)
            if kind in RECYCLABLE:
                return True
            offset += HEADER_BYTES + length
    return False


def current_manifest(directory: Path) -> Path:
    """The file that lists the tables. Raises `Corrupt` if RocksDB must not open the directory."""
    current = directory / "CURRENT"
    # Without this file, RocksDB starts a new store and deletes all tables.
    raw = current.read_bytes() if current.exists() else b""
    if not re.fullmatch(rb"MANIFEST-[0-9]+\n", raw):
        raise DamagedStore(current, "it names no manifest", directory)
    manifest = directory / raw.decode().strip()
    if not manifest.exists():
        raise DamagedStore(f"{manifest} or {current}", "no such manifest", directory)
    if has_recyclable_record(manifest):
        raise DamagedStore(manifest, "a record has a wrong type", directory)
    return manifest


def read_log(raw: bytes) -> LogContent:
    """Read the records of one log, up to the first invalid one."""
    size = len(raw)
    offset = end = 0
    first: int | None = None
    following: int | None = None
    parts: bytes | None = None  # the start of an incomplete batch
    while True:
        left = BLOCK_BYTES - offset % BLOCK_BYTES
        if left < HEADER_BYTES:
            offset += left
            continue
        if offset + HEADER_BYTES > size:
            break
        length, kind = _length_and_type(raw, offset + 4)
        begin = offset + HEADER_BYTES
        offset = offset + HEADER_BYTES + length
        if length > left - HEADER_BYTES or offset > size:
            break
        if kind == NOTHING or kind in RECYCLABLE:
            break
        if kind > LAST:
            end = offset if parts is None else end
            continue
        if (kind in (FULL, FIRST)) != (parts is None):
            break
        # Only the batch's header is needed, but it may be split between two parts.
        head = (parts or b"") + raw[begin : min(offset, begin + BATCH_HEADER_BYTES)]
        if kind in (FIRST, MIDDLE):
            parts = head[:BATCH_HEADER_BYTES]
            continue
        if len(head) < BATCH_HEADER_BYTES:
            break
        parts = None
        sequence, count = _sequence_and_count(head[:BATCH_HEADER_BYTES])
        if count:
            if following is not None and sequence != following:
                break
            first = sequence if first is None else first
            following = sequence + count
        end = offset
    return LogContent(end, first, following, whole=not raw[end:].strip(b"\x00"))


def cut(tear: Tear) -> None:
    """Cut the log file at the tear, and rename later ones to `*.log.cut`.

    Use this only for data that was never synced. The change is durable when this returns.
    """
    with tear.path.open("r+b") as file:
        file.truncate(tear.end)
        os.fsync(file.fileno())
    for path in tear.later:
        path.rename(path.with_name(path.name + ".cut"))
    sync_directory(tear.path.parent)


def sync_directory(directory: Path) -> None:
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
