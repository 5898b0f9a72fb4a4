"""Keeps the pages of lists between reads, and reads a page again only if its keys were written.

A write only notes its keys. The next read of a list compares them with what each page has read.

A read may stop at any page, and the list keeps the pages made so far. So a read that moves from the
event loop to the background simply starts again there.
"""

import threading
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from registry.state.kv import ENTRIES
from registry.state.lists.memory import PAGE_MEMORY, kept_bytes_max
from registry.state.lists.pages import LARGE_PAGE_BYTES
from registry.state.lists.sources import KeyRange, Page, Pair, Source, read_pages, whole_range
from registry.state.lists.written import WrittenKeys
from registry.storage.keys import table_of
from registry.storage.store import Reader
from registry.storage.throttled import TakesLong, is_on_event_loop, step, through
from registry.values.sizes.bounded_dict import BoundedDict

#: The most lists that are kept. The least recently read list is dropped first.
LISTS_MAX = 2048

#: A list is read from scratch if more keys were written than this, plus a number for each page.
#: Comparing more keys would cost more than it saves, or block the event loop.
_CHANGES_MIN, _CHANGES_PER_PAGE, _CHANGES_MAX = 64, 32, 2048

#: Useless lists are looked for when the kept lists have doubled, and grown by this much.
_SWEEP_BYTES: Final = 1 << 20


@dataclass(slots=True)
class _List:
    """A list as of one index. Only the read that has made this object changes it."""

    source: Source[Any]
    index: int
    #: They cover the keys of the source, in order.
    parts: list[Page | KeyRange]
    tables: frozenset[bytes]
    size: int
    #: The bytes of the pages' items, without the memory for keeping track of them.
    item_bytes: int = 0


class KeptLists:
    """The lists of one state. A restore replaces this object. Any thread may read pages."""

    def __init__(self, index: int) -> None:
        self.written = WrittenKeys(index)
        self.written.follow([table_of(ENTRIES)])  # for the index of a first listing of keys
        self._lock = threading.Lock()
        self._bytes_max = kept_bytes_max()
        self._lists = BoundedDict[Hashable, _List](self._bytes_max)
        self._sweep_bytes = _SWEEP_BYTES
        self._noted_bytes = 0  # the size when `PAGE_MEMORY` was last told

    @property
    def size(self) -> int:
        return self._lists.size

    def at_present(self) -> Callable[[Reader], ListReader]:
        """Return a function that adds these lists to a reader of the state as it is now."""
        return partial(ListReader, self, self.written.index)

    def pages(self, source: Source[Any], reader: Reader, index: int) -> Iterator[Page]:
        """Yield the pages of a source. `reader` must show the state at `index`."""
        kept = self._updated(source, reader, index)
        at = 0
        for part in kept.parts.copy():
            if isinstance(part, Page):
                step(reader)
                at += 1
                yield part
                continue
            fits = True
            for page in read_pages(source, reader, part):
                # Of a very long list, only the beginning is kept.
                if fits := fits and kept.size + page.size <= self._bytes_max // 2:
                    self._add(kept, at, page, part.stop)
                    at += 1
                yield page
            at += not fits

    def _updated(self, source: Source[Any], reader: Reader, index: int) -> _List:
        """Return the list with ranges in place of its outdated pages."""
        with self._lock:
            known = self._lists.use(source.name)
        if known is None or source.replaces(known.source):
            return _List(source, index, [whole_range(source)], frozenset(), source.size)
        parts = known.parts.copy()  # before `tables`: another thread may be adding a page
        tables = known.tables
        count_max = min(_CHANGES_MIN + _CHANGES_PER_PAGE * len(parts), _CHANGES_MAX)
        # A read in the background may be older than the list.
        written = self.written.after(min(index, known.index), tables, count_max)
        if written is None or written:
            parts = list(_without_outdated(parts, written, reader))
        pages = [part for part in parts if isinstance(part, Page)]
        size = source.size + sum([page.size for page in pages])
        item_bytes = sum([page.item_bytes for page in pages])
        self._store(kept := _List(source, index, parts, tables, size, item_bytes))
        return kept

    def _add(self, kept: _List, at: int, page: Page, stop: bytes) -> None:
        """Put a new page before what is left of the range at this position."""
        if not (tables := page.tables()) <= kept.tables:
            self.written.follow(tables)
            kept.tables |= tables
        rest = [KeyRange(page.stop, stop, page.usual_rows)] if page.stop < stop else []
        kept.parts[at : at + 1] = [page, *rest]
        kept.size += page.size
        kept.item_bytes += page.item_bytes
        if page.rows:  # any client can ask for endless lists that do not exist
            self._store(kept)

    def _store(self, kept: _List) -> None:
        lists = self._lists
        name = kept.source.name
        with self._lock:
            if (other := lists.get(name)) is not None and other.index > kept.index:
                return
            lists.put(name, kept, kept.size)
            if len(lists) > LISTS_MAX:
                del lists[next(iter(lists))]
            if lists.size > self._sweep_bytes:
                self._sweep()
            if abs(lists.size - self._noted_bytes) > self._noted_bytes // 16:
                self._noted_bytes = lists.size
                # Most of the size of an empty or tiny list is no data, and needs no cache.
                data_bytes = sum([min(it.size, 2 * it.item_bytes) for it in lists.values()])
                PAGE_MEMORY.note_list(id(self), data_bytes)

    def _sweep(self) -> None:
        """Drop the lists that have missed too many writes, such as the lists of deleted data."""
        for name, kept in list(self._lists.items()):
            if not self.written.knows(kept.index, kept.tables):
                del self._lists[name]
        self._sweep_bytes = 2 * self._lists.size + _SWEEP_BYTES


def _without_outdated(
    parts: list[Page | KeyRange], written: set[bytes] | None, reader: Reader
) -> Iterator[Page | KeyRange]:
    """Replace each page that has read a written key by its range; all pages if `written` is None.

    A small page joins a range or a small page next to it, so deletions leave no runs of small
    pages. Other pages keep their bounds, and get the same bytes again if their items are the same.
    """
    ordered = sorted(written or ())
    last: Page | KeyRange | None = None
    for part in through(reader, parts):
        new = part
        if isinstance(part, Page) and (written is None or part.has_read(written, ordered)):
            new = KeyRange(part.start, part.stop, part.usual_rows)
        if last is None:
            pass
        elif _is_small(part) and (isinstance(last, KeyRange) or _is_small(last)):
            new = KeyRange(last.start, part.stop, last.usual_rows)
        elif _is_small(last) and isinstance(new, KeyRange):
            new = KeyRange(last.start, new.stop, new.usual_rows)
        else:
            yield last
        last = new
    if last is not None:
        yield last


def _is_small(part: Page | KeyRange) -> bool:
    return isinstance(part, Page) and 4 * part.rows < part.usual_rows


class ListReader:
    """A reader of the state at one index, which also finds kept pages."""

    __slots__ = ("_index", "_reader", "get", "lists")

    def __init__(self, lists: KeptLists, index: int, reader: Reader) -> None:
        self.lists = lists
        self._index = index
        self._reader = reader
        self.get = reader.get

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        return self._reader.scan(start, stop, reverse=reverse, limit=limit)

    def through[T](self, rows: Iterable[T]) -> Iterable[T]:
        return through(self._reader, rows)

    def step(self) -> None:
        step(self._reader)

    @property
    def is_on_event_loop(self) -> bool:
        return is_on_event_loop(self._reader)

    def pages(self, source: Source[Any]) -> Iterator[Page]:
        return self.lists.pages(source, self._reader, self._index)


def pages_of(reader: Reader, source: Source[Any]) -> Iterator[Page]:
    """Yield the pages of a source. With a `ListReader`, unchanged pages are not read again."""
    if isinstance(reader, ListReader):
        pages = reader.pages(source)
    else:
        pages = read_pages(source, reader, whole_range(source))
    for page in pages:
        if page.size > LARGE_PAGE_BYTES and is_on_event_loop(reader):
            raise TakesLong
        yield page


def pieces_of(reader: Reader, source: Source[Any]) -> Iterator[bytes]:
    """Yield the encoded items of a source, page by page."""
    for page in pages_of(reader, source):
        yield from page.pieces
