"""A list as encoded pages, which is how it travels from the store to the front ends.

A list of 600,000 keys takes 300 MB as Python objects, and encoding or freeing it in one step blocks
the whole process. Pages take only the memory of their bytes, and are handled one by one.

Each page is a MessagePack list with at least one row.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import cache
from itertools import batched, chain
from types import GenericAlias
from typing import Any, Final

import msgspec
from msgspec import Raw

from registry.runtime.background import collected
from registry.state.lists.memory import OBJECTS_FACTOR, PAGE_MEMORY, Decode

#: Decoding and formatting a page of this size takes about a millisecond. Only a page with a single
#: large row is much larger.
PAGE_BYTES: Final = 64 * 1024

#: A page above this size is not decoded on the event loop.
LARGE_PAGE_BYTES: Final = 4 * PAGE_BYTES

#: `by_page` divides a plain list into parts of this many rows.
_PLAIN_ROWS: Final = 64

encode: Final = msgspec.msgpack.Encoder().encode

#: Splits a page into its rows, which stay encoded.
split_page: Final[Decode[Raw]] = msgspec.msgpack.Decoder(list[Raw]).decode


@cache
def page_decoder(row: Any) -> Decode[Any]:
    """Return the decoder of pages with such rows. It is the same object for the same type."""
    return msgspec.msgpack.Decoder(GenericAlias(list, row)).decode


class Pages[Row = object]:
    """A list of encoded pages. Reading consumes them, so that each is freed after its use."""

    __slots__ = ("decode", "is_shared", "pieces")

    def __init__(
        self, decode: Decode[Row], pieces: Iterable[bytes], *, is_shared: bool = False
    ) -> None:
        self.decode = decode
        self.pieces = deque(pieces)
        #: Whether later reads will have most of these pages too, and this agent may cache them.
        self.is_shared = is_shared

    def __bool__(self) -> bool:
        """Whether unread rows are left."""
        return bool(self.pieces)

    @property
    def size(self) -> int:
        return sum(map(len, self.pieces))

    @property
    def has_large_page(self) -> bool:
        return max(map(len, self.pieces), default=0) > LARGE_PAGE_BYTES

    def copy(self) -> Pages[Row]:
        """Return a copy that can be read independently. The bytes of the pages are shared."""
        return Pages(self.decode, self.pieces, is_shared=self.is_shared)

    def with_pieces(self, pieces: Iterable[bytes]) -> Pages[Row]:
        return Pages(self.decode, pieces, is_shared=self.is_shared)

    def drain(self) -> Iterator[bytes]:
        while self.pieces:
            yield self.pieces.popleft()

    def rows(self) -> Iterator[Row]:
        """Yield the rows as new objects."""
        return chain.from_iterable(map(self.decode, self.drain()))

    def shared_rows(self, piece: bytes) -> list[Row]:
        """Return the rows of one page. Other reads may share them, so do not change them."""
        if not self.is_shared:
            return self.decode(piece)
        return PAGE_MEMORY.rows(piece, self.decode, keep=True)

    def result[T](
        self,
        piece: bytes,
        how: Hashable,
        make: Callable[[list[Row]], T],
        size_of: Callable[[T], int],
    ) -> T:
        """Return `make` of the rows of one page, which must not change them.

        Other reads may share the result. `how` must be everything else that it depends on, or None
        if it must not be cached. `size_of` estimates its memory.
        """
        decode = self.decode
        if not self.is_shared:
            return make(decode(piece))
        if how is None:
            return make(PAGE_MEMORY.rows(piece, decode))
        return PAGE_MEMORY.result(
            piece, (decode, how), lambda page: make(PAGE_MEMORY.rows(page, decode)), size_of
        )

    async def read_all(self) -> list[Row]:
        """Return all rows as new objects, without blocking the event loop."""
        is_costly = self.has_large_page
        parts = await collected(map(self.decode, self.drain()), is_costly=is_costly)
        return list(chain.from_iterable(parts))

    async def read_shared(self) -> PagedRows[Row]:
        """Like `read_all`, but unchanged pages are not decoded again. Do not change the rows."""
        pages = self.copy()
        decoded = map(self.shared_rows, self.drain())
        return PagedRows(pages, await collected(decoded, is_costly=pages.has_large_page))


class PagedRows[Row](list[Row]):
    """Decoded rows that know their pages, so that `by_page` need not look at all. Immutable."""

    __slots__ = ("pages", "parts")

    def __init__(self, pages: Pages[Row], parts: list[list[Row]]) -> None:
        """`parts` has the rows of each page."""
        super().__init__(chain.from_iterable(parts))
        self.pages = pages
        self.parts = parts


def by_page[Row, T](
    rows: Sequence[Row] | Pages[Row],
    how: Hashable,
    make: Callable[[Sequence[Row]], T],
    size_of: Callable[[T], int],
) -> Iterator[T]:
    """Yield `make` of each page's rows, like `Pages.result`. Consumes `Pages`.

    A plain list is divided into parts, and nothing is cached for it.
    """
    if isinstance(rows, Pages):
        return (rows.result(piece, how, make, size_of) for piece in rows.drain())
    if not (isinstance(rows, PagedRows) and rows.pages.is_shared and how is not None):
        return map(make, batched(rows, _PLAIN_ROWS, strict=False))
    key = rows.pages.decode, how

    def result(piece: bytes, part: list[Row]) -> T:
        return PAGE_MEMORY.result(piece, key, lambda _: make(part), size_of)

    return map(result, rows.pages.pieces, rows.parts, strict=True)


def pages_in(rows: object) -> Pages[Any] | None:
    """Return the pages of a result, or None if it has none. Reading them leaves a list intact."""
    if isinstance(rows, Pages):
        return rows
    return rows.pages.copy() if isinstance(rows, PagedRows) else None


def size_of_objects(value: object) -> int:
    """Estimate the memory of a result that msgspec can encode."""
    return OBJECTS_FACTOR * len(encode(value))


def encode_pages(rows: Iterable[Any]) -> Iterator[bytes]:
    """Encode the rows as pages of about `PAGE_BYTES`."""
    page: list[Raw] = []
    size = 0
    for row in rows:
        page.append(raw := Raw(encode(row)))
        size += len(raw)
        if size >= PAGE_BYTES:
            yield encode(page)
            page = []
            size = 0
    if page:
        yield encode(page)


def pages_by_content(rows: Iterable[bytes]) -> Iterator[bytes]:
    """Join encoded rows to pages that end at the same rows in each list of this process.

    So a list that was put into nearly the same order as before has mostly the same pages.
    """
    page: list[bytes] = []
    size = 0
    for row in rows:
        page.append(row)
        size += len(row)
        if hash(row) % (PAGE_BYTES // 4) < len(row) or size >= PAGE_BYTES:
            yield encode(list(map(Raw, page)))
            page = []
            size = 0
    if page:
        yield encode(list(map(Raw, page)))


def encoded_rows(piece: bytes) -> list[bytes]:
    return list(map(bytes, split_page(piece)))


def joined(pieces: Iterable[bytes]) -> bytes:
    """Return all pages as one encoded list."""
    return encode(list(chain.from_iterable(map(split_page, pieces))))
