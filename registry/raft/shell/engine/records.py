"""The bytes of an entry in a log engine: `crc32 | index | term | kind | data`.

Each checksum is seeded with the previous record's checksum. So a server notices damage, and also a
log that was restored from a backup and then continued with other entries.

A *gap* record holds the place of an entry that the engine lost and no server could append again.
Its term is 0 if unknown. A server that needs that entry loads a snapshot.
"""

import struct
import zlib
from collections.abc import Iterable

from registry.hooks import LogTrimmed
from registry.raft.messages import Entry, EntryKind

_HEADER = struct.Struct(">QQB")
_CRC_BYTES = 4
_DATA_AT = _CRC_BYTES + _HEADER.size
_GAP = 255
_KINDS = {kind.value: kind for kind in EntryKind}


def first_record(name: str) -> bytes:
    """Return the first record of the log `name`. Reading it back proves that a server has found the
    right database."""
    return zlib.crc32(name.encode()).to_bytes(_CRC_BYTES) + name.encode()


def checksum_of(record: bytes) -> int:
    return int.from_bytes(record[:_CRC_BYTES])


def is_gap(record: bytes) -> bool:
    return len(record) == _DATA_AT and record[-1] == _GAP


def term_of(record: bytes) -> int:
    """Return the term in a record's header."""
    return int(_HEADER.unpack_from(record, _CRC_BYTES)[1])


def encode_gap(places: Iterable[tuple[int, int]], checksum: int) -> list[bytes]:
    """Encode a placeholder (gap record) for each lost entry, given as (index, term)."""
    records = []
    for index, term in places:
        payload = _HEADER.pack(index, term, _GAP)
        checksum = zlib.crc32(payload, checksum)
        records.append(checksum.to_bytes(_CRC_BYTES) + payload)
    return records


def encode_records(entries: Iterable[Entry], checksum: int) -> list[bytes]:
    """Encode entries as records, continuing from the `checksum` of the previous record."""
    records = []
    for entry in entries:
        payload = _HEADER.pack(entry.index, entry.term, entry.kind) + entry.data
        checksum = zlib.crc32(payload, checksum)
        records.append(checksum.to_bytes(_CRC_BYTES) + payload)
    return records


def decode_record(record: bytes) -> Entry:
    """Decode a record, ignoring its checksum. Raises `LogTrimmed` for a gap, or `ValueError`."""
    if len(record) < _DATA_AT or record[_DATA_AT - 1] not in _KINDS:
        raise LogTrimmed if is_gap(record) else ValueError("not an entry")
    index, term, kind = _HEADER.unpack_from(record, _CRC_BYTES)
    return Entry(index, term, _KINDS[kind], record[_DATA_AT:])


def decode_records(records: Iterable[bytes], checksum: int) -> list[Entry]:
    """Decode records. Raises `ValueError` unless their checksums continue from `checksum`."""
    entries = []
    for record in records:
        checksum = zlib.crc32(record[_CRC_BYTES:], checksum)
        if checksum != checksum_of(record):
            raise ValueError("wrong checksum")
        entries.append(decode_record(record))
    return entries
