"""Typed tables in the byte store. Each has a key prefix and one type of records."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Generic, Protocol, TypeVar

import msgspec

from registry.storage.keys import STATE, decode_part, decode_u64, encode_part, encode_parts
from registry.storage.store import Reader, prefix_stop

T = TypeVar("T", bound=msgspec.Struct)


class Writer(Reader, Protocol):
    """Read and write access to the state, including the command's own changes."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...


class Table(Generic[T]):
    """Records of one type under `s<name>00 00<key>`, in key order.

    The key consists of parts, encoded by `registry.storage.keys`. If the parts are in the order of
    the most common listing, that listing is one range. With `raw_tail` the last part is stored
    unencoded, so that a prefix of it is also a prefix of the stored key (KV needs that).
    """

    __slots__ = ("_decode", "_encode", "name", "prefix", "raw_tail")

    def __init__(self, name: str, record: type[T], *, raw_tail: bool = False) -> None:
        self.name = name
        self.prefix = STATE + encode_parts(name)
        self.raw_tail = raw_tail
        self._encode = msgspec.msgpack.Encoder().encode
        self._decode = msgspec.msgpack.Decoder(record).decode

    def key(self, *parts: str) -> bytes:
        if self.raw_tail:
            return (
                self.prefix
                + encode_parts(*parts[:-1])
                + parts[-1].encode("utf-8", "surrogateescape")
            )
        return self.prefix + encode_parts(*parts)

    def get(self, reader: Reader, *parts: str) -> T | None:
        raw = reader.get(self.key(*parts))
        return None if raw is None else self._decode(raw)

    def decode(self, raw: bytes) -> T:
        return self._decode(raw)

    def put(self, writer: Writer, record: T, *parts: str) -> None:
        writer.put(self.key(*parts), self._encode(record))

    def delete(self, writer: Writer, *parts: str) -> None:
        writer.delete(self.key(*parts))

    def longest_prefix_of(self, reader: Reader, text: str) -> T | None:
        """The record whose key, a single part, is the longest prefix of `text`, or None."""
        plain = text.encode("utf-8", "surrogateescape")
        rows = prefixes_of(reader, self.prefix, plain, encode=encode_part, decode=decode_part)
        return next((self._decode(raw) for raw in rows), None)

    def scan(
        self, reader: Reader, *parts: str, reverse: bool = False, limit: int | None = None
    ) -> Iterator[T]:
        """The records whose key starts with these parts.

        Parts must be complete, except a raw tail.
        """
        for _, raw in self.scan_raw(reader, *parts, reverse=reverse, limit=limit):
            yield self._decode(raw)

    def scan_raw(
        self, reader: Reader, *parts: str, reverse: bool = False, limit: int | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """The encoded records with their keys. The keys do not include the table's prefix."""
        start = self.key(*parts) if parts else self.prefix
        cut = len(self.prefix)
        for key, raw in reader.scan(start, prefix_stop(start), reverse=reverse, limit=limit):
            yield key[cut:], raw


def rows_under(
    reader: Reader, table: bytes, prefix: bytes = b"", limit: int | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """The rows of `table` whose keys start with `prefix`. The keys do not include `table`."""
    start, cut = table + prefix, len(table)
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

    The number of reads depends on where stored keys differ from `text`, not on its length: a client
    may send a text of a megabyte.
    """
    rest: bytes | None = text
    while rest is not None:
        row = next(reader.scan(table, table + encode(rest) + b"\x00", reverse=True, limit=1), None)
        if row is None:
            return
        key = decode(row[0][len(table) :])
        if rest.startswith(key):
            yield row[1]
            rest = key[:-1] if key else None
        else:
            # If a longer prefix of `rest` existed, the scan would have returned it instead of this
            # key.
            rest = _common_prefix(rest, key)


def _common_prefix(one: bytes, other: bytes) -> bytes:
    pairs = enumerate(zip(one, other, strict=False))
    end = next((at for at, (a, b) in pairs if a != b), min(len(one), len(other)))
    return one[:end]


# Readers of rows without a `Table`, for `PLAIN_ROWS` (`registry.state.backup.rows`).


def u64_row(key: bytes, value: bytes) -> int:
    """A row whose value is a number but not an index."""
    index_row(key, value)
    return 0


def index_row(key: bytes, value: bytes) -> int:
    if len(value) != 8:
        raise ValueError(f"a number has 8 bytes, not {len(value)}")
    return decode_u64(value)


def text_key(key: bytes, value: bytes) -> int:
    """A row whose key is text. The value is not checked."""
    key.decode()
    return 0


def any_row(key: bytes, value: bytes) -> int:
    """A row that is not checked."""
    return 0
