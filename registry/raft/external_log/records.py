"""The bytes of an entry in a log engine: `crc32 | index | term | kind | data`.

Each checksum continues the one before it. So a server notices damage, and also a log that was
restored from a backup and then continued with other entries.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable

from registry.raft.messages import Entry, EntryKind

_HEADER = struct.Struct(">QQB")
_CRC_BYTES = 4
_DATA_AT = _CRC_BYTES + _HEADER.size
_KINDS = {kind.value: kind for kind in EntryKind}


def first_record(name: str) -> bytes:
    """The record at position 1. It proves that a server has found the right database."""
    return zlib.crc32(name.encode()).to_bytes(_CRC_BYTES) + name.encode()


def checksum_of(record: bytes) -> int:
    return int.from_bytes(record[:_CRC_BYTES])


def encode_records(entries: Iterable[Entry], checksum: int) -> list[bytes]:
    """`checksum` is that of the record before the entries."""
    records = []
    for entry in entries:
        payload = _HEADER.pack(entry.index, entry.term, entry.kind) + entry.data
        checksum = zlib.crc32(payload, checksum)
        records.append(checksum.to_bytes(_CRC_BYTES) + payload)
    return records


def decode_record(record: bytes) -> Entry:
    """Does not check the checksum. Raises `ValueError` if the bytes cannot be an entry."""
    if len(record) < _DATA_AT or record[_DATA_AT - 1] not in _KINDS:
        raise ValueError("not an entry")
    index, term, kind = _HEADER.unpack_from(record, _CRC_BYTES)
    return Entry(index, term, _KINDS[kind], record[_DATA_AT:])


def decode_records(records: Iterable[bytes], checksum: int) -> list[Entry]:
    """Raises `ValueError` unless the records follow the one with this checksum."""
    entries = []
    for record in records:
        checksum = zlib.crc32(record[_CRC_BYTES:], checksum)
        if checksum != checksum_of(record):
            raise ValueError("wrong checksum")
        entries.append(decode_record(record))
    return entries
