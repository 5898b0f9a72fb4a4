"""`PagedList`: a query whose result is a token's selection from the pages of a source."""

from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any, ClassVar, NamedTuple, override

from registry.acl.filtered_results import FilteringPermissions
from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.base import Listing, Query
from registry.state.lists.kept import ListReader, pieces_of
from registry.state.lists.memory import PAGE_MEMORY, Decode
from registry.state.lists.pages import Pages, encode, page_decoder
from registry.state.lists.sources import Source
from registry.storage.store import Reader
from registry.storage.throttled import step


class PagedList[Row](Listing[Row], frozen=True, kw_only=True):
    """A list that is made from ranges of keys, and costs as much as its change.

    Most subclasses only declare `source`, `index`, `visible` and perhaps `fits`. The others
    override `pages_as`. `visible` may depend on nothing but the query and the token's rules,
    unless the class declares `shows_authors`.
    """

    is_base = True

    #: Whether other agents may cache what they make from the pages. Only for rows without secrets.
    agents_keep_pages: ClassVar[bool] = False

    #: Whether the rows have authors. `visible` then also depends on the token's accessor.
    shows_authors: ClassVar[bool] = False

    def source(self) -> Source[Row]:
        raise NotImplementedError

    def index(self, reader: Reader) -> int:
        raise NotImplementedError

    def fits(self) -> Callable[[Row], bool] | None:
        """Return the test for the rows that the query's options select, or None for all rows."""
        return None

    def has_secrets(self, rows: list[Row]) -> bool:
        """Whether these rows are an exception to `agents_keep_pages`."""
        return False

    def reads_all(self, permissions: Permissions) -> bool:
        """Whether `visible` returns all rows unchanged, so that no page has to be decoded."""
        resources = () if self.shows_authors else self.filtered_by
        return bool(resources) and all(permissions.allows_all(it, "read") for it in resources)

    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[Row] | list[Row]]:
        """Like `run_as`, but the rows may stay encoded."""
        return self.index(reader), self.select(permissions, reader, self.source())

    def select(
        self, permissions: Permissions, reader: Reader, pieces: Source[Row] | Iterable[bytes]
    ) -> Pages[Row]:
        """Return the rows of a source, or of these pages, that the token may read and that fit.

        The permissions are checked first, so the header for filtered results does not reveal
        whether a hidden row fits.
        """
        decode: Decode[Row] = page_decoder(self.row_type())
        if isinstance(pieces, Source):
            pieces = pieces_of(reader, pieces)
        fits = self.fits()
        if self.reads_all(permissions):
            if fits is None:
                return shared_pages(reader, decode, pieces)
            permissions = ALL_PERMISSIONS

        def choose(own: Permissions, rows: list[Row]) -> list[Row]:
            readable: list[Row] = self.visible(own, rows)
            return readable if fits is None else list(filter(fits, readable))

        return selection(self, permissions, reader, pieces, (decode, decode), choose)

    @override
    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Row, None, int]:
        index, rows = self.run_as(permissions, reader)
        yield from rows
        return index

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Row]]:
        index, found = self.pages_as(permissions, reader)
        if not isinstance(found, Pages):
            return index, found
        rows: list[Row] = []
        for piece in paced(reader, found.drain()):
            rows += found.decode(piece)
        return index, rows

    @override
    def run(self, reader: Reader) -> tuple[int, list[Row]]:
        return self.run_as(ALL_PERMISSIONS, reader)


class _Selected(NamedTuple):
    piece: bytes | None  # None if it is the whole page, and b"" if no row is left
    has_hidden: bool


def shared_pages[Row](reader: Reader, decode: Decode[Row], pieces: Iterable[bytes]) -> Pages[Row]:
    """Return pieces from this reader as `Pages`, which are shared if the reader keeps pages."""
    return Pages(decode, pieces, is_shared=isinstance(reader, ListReader))


def selection[Item, Row](
    query: Query,
    permissions: Permissions,
    reader: Reader,
    pieces: Iterable[bytes],
    decoders: tuple[Decode[Item], Decode[Row]],
    choose: Callable[[Permissions, list[Item]], list[Row]],
) -> Pages[Row]:
    """Return the rows that `choose` makes from each page of items.

    Its result is cached under the whole query and the token's rules, so it must depend on nothing
    else. `decoders` are those of the items and of the rows.
    """
    items = shared_pages(reader, decoders[0], ())
    rows = shared_pages(reader, decoders[1], ())
    name = encode(query)
    rules = permissions.identity
    accessor = permissions.accessor if isinstance(query, PagedList) and query.shows_authors else ""
    how = None if rules is None else (name, rules, accessor)

    def select(found: list[Item]) -> _Selected:
        own = permissions if permissions is ALL_PERMISSIONS else FilteringPermissions(permissions)
        chosen: list[Any] = choose(own, found)
        is_whole = chosen == found
        piece = current if is_whole else encode(chosen) if chosen else b""
        if piece and rows.is_shared:
            PAGE_MEMORY.keep_rows(piece, rows.decode, chosen)  # a front end needs them next
        has_hidden = isinstance(own, FilteringPermissions) and own.has_hidden
        return _Selected(None if is_whole else piece, has_hidden)

    def size_of(selected: _Selected) -> int:
        return len(name) + len(selected.piece or b"")

    for current in pieces:
        piece, has_hidden = items.result(current, how, select, size_of)
        if piece != b"":
            rows.pieces.append(piece or current)
        if has_hidden and isinstance(permissions, FilteringPermissions):
            permissions.has_hidden = True
    return rows


def paced[T](reader: Reader, results: Iterable[T]) -> Iterator[T]:
    """Yield one result for each page, and look at the clock of the reader between them."""
    for result in results:
        yield result
        step(reader)
