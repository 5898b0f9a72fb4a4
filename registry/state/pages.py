"""Splits a long answer into pages: encoded pieces of a list.

A list of 600,000 keys takes 300 MB as Python objects, and encoding or freeing it in one step blocks
the whole process. Pages take only the memory of their bytes, and are created, sent and read one by
one.

Each page is a complete encoded list of rows with about `PAGE_BYTES`. A single row may be larger.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from typing import Any, Final, Self

import msgspec

from registry.runtime.background import Throttle
from registry.state.base import Query
from registry.state.results import value_decoder

#: Decoding and formatting a page of this size takes about a millisecond.
PAGE_BYTES: Final = 64 * 1024

#: MessagePack's "array 32" marker. It is followed by the number of items, in four bytes.
_HEADER = b"\xdd"
_HEADER_BYTES = 5

_encoder = msgspec.msgpack.Encoder()

#: Splits a page into its rows, which stay encoded.
split_page = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class Pages[T = object]:
    """A long result of a query of type `kind`, held as encoded pages. Reading consumes them."""

    __slots__ = ("_decode", "pieces")

    def __init__(self, kind: type[Query], pieces: Iterable[bytes]) -> None:
        self._decode = value_decoder(kind)
        self.pieces = deque(pieces)

    def __bool__(self) -> bool:
        """Whether unread rows are left."""
        return bool(self.pieces)

    def copy(self) -> Self:
        """Return a copy that can be read independently. The bytes of the pages are shared."""
        other = copy(self)
        other.pieces = self.pieces.copy()
        return other

    def rows(self) -> Iterator[T]:
        """Yield the rows. Each page is freed after it was read."""
        while self.pieces:
            yield from self.decode(self.pieces.popleft())

    def decode(self, piece: bytes) -> Sequence[T]:
        """The rows of one page."""
        rows: list[T] = self._decode(msgspec.Raw(piece))
        return rows

    def read_all(self, throttle: Throttle) -> list[T]:
        """All rows as one list."""
        return list(throttle.through(self.rows()))


def encode_pages(rows: Iterable[Any]) -> Iterator[bytes]:
    """Encode the rows as the pieces of a `Pages`."""
    page = bytearray(_HEADER_BYTES)
    count = 0
    for row in rows:
        _encoder.encode_into(row, page, -1)
        count += 1
        if len(page) >= PAGE_BYTES:
            yield _finished(page, count)
            page = bytearray(_HEADER_BYTES)
            count = 0
    if count:
        yield _finished(page, count)


def page_of(rows: Sequence[bytes | msgspec.Raw]) -> bytes:
    """One page with these encoded rows."""
    return b"".join([_HEADER, len(rows).to_bytes(4, "big"), *rows])


def _finished(page: bytearray, count: int) -> bytes:
    page[:_HEADER_BYTES] = _HEADER + count.to_bytes(4, "big")
    return bytes(page)


def joined(pieces: Iterable[bytes]) -> bytes:
    """All pages as one encoded list, for clients that do not support pages."""
    pieces = list(pieces)
    count = sum(int.from_bytes(piece[1:_HEADER_BYTES], "big") for piece in pieces)
    bodies = [memoryview(piece)[_HEADER_BYTES:] for piece in pieces]
    return b"".join([_HEADER, count.to_bytes(4, "big"), *bodies])
