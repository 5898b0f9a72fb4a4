"""Builds the next result of a view from the pieces that a server sends. It has no network."""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate, batched, chain
from typing import Any, Final, NamedTuple

import msgspec

from registry.errors import RemoteProtocolError
from registry.server.views.messages import Piece
from registry.server.views.rows import Run, row_decoder, rows_of, value_of
from registry.state.base import Query
from registry.state.lists.memory import PAGE_MEMORY
from registry.state.lists.pages import PagedRows, Pages, encode
from registry.state.lists.query import PagedList
from registry.state.lists.sources import USUAL_BYTES
from registry.state.results import pages_decoder

#: New rows form a page when they have at least this size and an unchanged page follows.
_PAGE_BYTES_MIN: Final = USUAL_BYTES // 4
#: Unchanged rows of a changed page are added to a new page in groups of this many.
_ROWS_AT_ONCE: Final = 16


class _Page(NamedTuple):
    piece: bytes
    rows: list[Any]


class Draft:
    """The next result of a view while it is being received.

    Unchanged rows are reused. So are unchanged pages, for which the front ends have cached results.
    """

    def __init__(self, query: Query, value: Any) -> None:
        """`value` is the view's current value, which the draft never modifies."""
        self._kind = type(query)
        #: The query, if its result has pages.
        self._paged = query if isinstance(query, PagedList) and query.agents_keep_pages else None
        self._name = encode(query)
        pages = [_Page(b"", list(rows_of(value)))]
        if isinstance(value, PagedRows):
            pages = list(map(_Page, value.pages.pieces, value.parts, strict=True))
        self._begin(pages)

    def _begin(self, pages: list[_Page]) -> None:
        self._pages = pages
        self._starts = [0, *accumulate(len(page.rows) for page in pages)]
        self._next_pages: list[_Page] = []
        #: The rows after `_next_pages`, and their encoded size if the result has pages.
        self._next_rows: list[Any] = []
        self._next_bytes = 0

    def add(self, piece: Piece) -> None:
        """Apply a piece of an update. Raises `RemoteProtocolError` if a row cannot be decoded."""
        decode = row_decoder(self._kind)
        try:
            for edit in piece.edits:
                if isinstance(edit, Run):
                    self._keep(edit.start, edit.start + edit.count)
                else:
                    self._append([decode(edit)], len(edit))
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise RemoteProtocolError(f"not a row of {self._kind.__name__}: {error}") from error
        if piece.is_last:
            self._end_page()
            self._begin(self._next_pages)

    def _keep(self, start: int, stop: int) -> None:
        starts = self._starts
        for at in range(max(0, bisect_right(starts, start) - 1), len(self._pages)):
            if starts[at] >= stop:
                return
            page = self._pages[at]
            is_whole = start <= starts[at] and starts[at + 1] <= stop
            if is_whole and page.piece and not 0 < self._next_bytes < _PAGE_BYTES_MIN:
                self._end_page()
                self._next_pages.append(page)
                continue
            if is_whole and 0 < len(page.piece) < 2 * USUAL_BYTES:
                # Dividing this page would leave a few rows again, and so change all later pages.
                self._append(page.rows, len(page.piece))
                continue
            rows = page.rows[max(0, start - starts[at]) : stop - starts[at]]
            if not self._paged:
                self._next_rows += rows
                continue
            for some in batched(rows, _ROWS_AT_ONCE, strict=False):
                self._append(some, len(encode(some)))

    def _append(self, rows: Iterable[Any], size: int) -> None:
        self._next_rows += rows
        self._next_bytes += size
        if self._paged and self._next_bytes >= USUAL_BYTES:
            self._end_page()

    def _end_page(self) -> None:
        if rows := self._next_rows:
            is_kept = self._paged and not self._paged.has_secrets(rows)
            self._next_pages.append(_Page(encode(rows) if is_kept else b"", rows))
        self._next_rows = []
        self._next_bytes = 0

    @property
    def value(self) -> Any:
        """The view's value after the last update that has arrived in full."""
        parts = [page.rows for page in self._pages]
        if not (self._paged and all(page.piece for page in self._pages)):
            return value_of(self._kind, list(chain.from_iterable(parts)))
        pieces = (page.piece for page in self._pages)
        pages = Pages(pages_decoder(self._kind), pieces, is_shared=True)
        PAGE_MEMORY.note_list(self._name, pages.size)
        return PagedRows(pages, parts)
