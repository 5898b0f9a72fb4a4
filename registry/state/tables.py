"""Typed tables in the byte store. Each has a key prefix and one type of records."""

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from os.path import commonprefix
from typing import NamedTuple

import msgspec

from registry.state.overlay import Overlay
from registry.storage.keys import (
    SEPARATOR,
    STATE,
    decode_part,
    decode_u64,
    encode_part,
    encode_parts,
)
from registry.storage.store import Reader, prefix_stop


class Table[T: msgspec.Struct]:
    """Records of one type under `s<name>00 00<key>`, in key order.

    The key consists of parts, encoded by `registry.storage.keys`. If the parts are in the order of
    the most common listing, that listing is one range.

    `snapshot_type` is Consul's name for the records, under which `registry snapshot inspect` and
    `decode` show them. Without it they count as bookkeeping, and their content is not shown.
    """

    def __init__(self, name: str, record: type[T], snapshot_type: str = "") -> None:
        self.snapshot_type = snapshot_type
        self.prefix = STATE + encode_parts(name)
        self.encode: Callable[[T], bytes] = msgspec.msgpack.Encoder().encode
        self.record = record

    @cached_property
    def decode(self) -> Callable[[bytes], T]:
        """The decoder of rows. It is built lazily, because client agents never need it."""
        return msgspec.msgpack.Decoder(self.record).decode

    def key(self, *parts: str) -> bytes:
        if not parts or "\0" in "".join(parts):
            return self.prefix + encode_parts(*parts)
        return self.prefix + "\0\0".join(parts).encode() + SEPARATOR  # fast path: nothing to escape

    def get(self, reader: Reader, *parts: str) -> T | None:
        raw = reader.get(self.key(*parts))
        return None if raw is None else self.decode(raw)

    def put(self, writer: Overlay, record: T, *parts: str) -> None:
        writer.put(self.key(*parts), self.encode(record))

    def delete(self, writer: Overlay, *parts: str) -> None:
        writer.delete(self.key(*parts))

    def longest_prefix_of(self, reader: Reader, text: str) -> T | None:
        """The record whose key, a single part, is the longest prefix of `text`, or None."""
        plain = text.encode("utf-8", "surrogateescape")
        rows = prefixes_of(reader, self.prefix, plain, encode=encode_part, decode=decode_part)
        return next((self.decode(raw) for raw in rows), None)

    def scan(self, reader: Reader, *parts: str, reverse: bool = False) -> Iterator[T]:
        """The records whose key starts with these complete parts."""
        start = self.key(*parts)
        for _, raw in reader.scan(start, prefix_stop(start), reverse=reverse):
            yield self.decode(raw)


def rows_under(
    reader: Reader, table: bytes, prefix: bytes = b"", limit: int | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """The rows of `table` whose keys start with `prefix`. The keys do not include `table`."""
    start = table + prefix
    cut = len(table)
    for key, raw in reader.scan(start, prefix_stop(start), limit=limit):
        yield key[cut:], raw


def prefixes_of(
    reader: Reader,
    table: bytes,
    text: bytes,
    *,
    encode: Callable[[bytes], bytes] = bytes,
    decode: Callable[[bytes], bytes] = bytes,
) -> Iterator[bytes]:
    """The values under `table` whose keys are prefixes of `text`, the longest first.

    It does not look up every prefix, because a client may send a text of a megabyte. The number of
    reads depends only on the stored keys near `text`. It scans forwards from ever longer prefixes,
    so it never passes a deleted key that has no prefix in common with `text`.
    """
    root = reader.get(table + encode(b""))
    found = [] if root is None else [root]
    stop = table + encode(text) + b"\x00"
    length = 1
    while length <= len(text):
        row = next(reader.scan(table + encode(text[:length]), stop, limit=1), None)
        if row is None:
            break
        key = decode(row[0][len(table) :])
        if text.startswith(key):
            found.append(row[1])
        # Any further prefix sorts after `key`, so it is longer than what `key` and `text` share.
        length = len(commonprefix([text, key])) + 1  # noqa: RUF071 - keys, not paths
    return reversed(found)


# Rows without a `Table`

#: Validates a row, given its key (without the table's prefix) and its value. Returns the highest
#: index in the row, or raises `ValueError`.
ReadRow = Callable[[bytes, bytes], int]


class PlainRows(NamedTuple):
    """Declares rows that are stored without a `Table`, so that a restore can validate them.

    A restore refuses undeclared rows.
    """

    readers: Mapping[bytes, ReadRow]  # key prefix -> the function that validates its rows


class UnfinishedRows(NamedTuple):
    """Declares the rows of a write that takes several log entries, until its last entry.

    Operators' snapshots leave them out, because no entry follows after a restore, and they may hold
    passwords. Raft's snapshots keep them: their receiver applies the remaining entries.
    """

    prefix: bytes


#: The highest valid index. JavaScript clients cannot represent higher numbers exactly.
INDEX_MAX = 1 << 53


def validate_index(index: int) -> None:
    if not 0 <= index <= INDEX_MAX:
        raise ValueError(f"{index} is not a valid index")


def u64_row(key: bytes, value: bytes) -> int:
    """Validate a row whose value is a number other than an index."""
    index_row(key, value)
    return 0


def index_row(key: bytes, value: bytes) -> int:
    if len(value) != 8:
        raise ValueError(f"a number has 8 bytes, not {len(value)}")
    return decode_u64(value)


def text_key(key: bytes, value: bytes) -> int:
    """Validate that a row's key is UTF-8. The value is not checked."""
    key.decode()
    return 0


def any_row(key: bytes, value: bytes) -> int:
    """Accept any row."""
    return 0
