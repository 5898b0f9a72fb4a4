"""Keeps a list over the whole catalog as encoded pages, and reads only the changed rows again.

Such a list may have 100,000 rows, too many for the objects of `list_cache`. Its rows are ordered by
a *name* that topics report: their node, or their service. A write does nothing here. The next read
asks `registry.state.recent_changes` for the changed names, and replaces their rows in the pages
that have them. All other pages stay the same objects, and so keep their JSON.

A version of a list never changes. Each read makes the version of its own moment from the latest
one. It starts on the event loop, and continues in the background if needed (`long_reads`).
"""

from abc import abstractmethod
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, ClassVar, Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.runtime.background import Throttle
from registry.server.long_reads import (
    LongReader,
    ResumableRead,
    TakesLong,
    read_on_snapshot,
)
from registry.server.reads.query_cache import QueryCache
from registry.state.base import Query
from registry.state.machine import StateMachine
from registry.state.pages import Pages, page_of, split_page
from registry.state.topics import Topic
from registry.values.sizes.bounded_dict import BoundedDict

#: The size limit for all lists of one cache together. Their JSON needs about as much again,
#: and so can the result of the last filter.
BYTES_MAX: Final = 32 * 1024 * 1024

#: The size of a new page. After a change, the page is encoded and compressed again, which takes
#: about a millisecond. A page is split when it has grown by half.
PAGE_BYTES: Final = 24 * 1024

#: The estimated memory overhead of each row and of each list.
_ROW_BYTES, _LIST_BYTES = 64, 512

#: A list is read again from scratch if more than about half of its rows have changed. These are the
#: bounds for that number of changes.
_CHANGES_MIN, _CHANGES_MAX = 8, 4096

#: The lower-case name of a row's node or service, and the row in MessagePack.
NamedRow = tuple[str, bytes | msgspec.Raw]

_name_of = itemgetter(0)


class CachedPage(msgspec.Struct, gc=False):
    """One version of a page. A change creates a new `CachedPage`, so `json` is never stale."""

    piece: bytes
    #: The node or service name of each row. Empty if the page is not cached, but built for one
    #: answer.
    names: tuple[str, ...] = ()
    #: The page's cached JSON, with the function that rendered its rows.
    #: `registry.http.responses.long_responses` sets it.
    json: tuple[Callable[[Any], object], bytes] | None = None
    #: What the last filter made of the page's rows, with what identifies that filter.
    filtered: tuple[object, Any] | None = None


class SharedPages(Pages):
    """The pages of an answer, which other reads share."""

    __slots__ = ("cached",)

    def __init__(self, kind: type[Query], cached: list[CachedPage]) -> None:
        super().__init__(kind, (page.piece for page in cached))
        self.cached = cached


def summaries_of[Row, T](
    throttle: Throttle, pages: Pages[Row], key: object, sum_up: Callable[[Iterable[Row]], T]
) -> Iterator[T]:
    """Yield `sum_up` of each page's rows. Consumes the pages.

    A shared page remembers its last result by `key`, so a repeated filter reads only new pages.
    """
    shared = iter(pages.cached if isinstance(pages, SharedPages) else ())
    while pages:
        piece = pages.pieces.popleft()
        page = next(shared, None) or CachedPage(piece)
        known = page.filtered  # read once: another thread may replace it
        if known is None or known[0] != key:
            known = page.filtered = key, sum_up(throttle.through(pages.decode(piece)))
        yield known[1]
        throttle.step()


class _Version(msgspec.Struct):
    """A list as it was at one index of the state."""

    as_of: int
    pages: list[CachedPage]
    rows: int
    size: int

    def add(self, page: CachedPage) -> CachedPage:
        """Append the page and return it, while the version is built.

        Pages beyond the cache's size are only counted: such a list is not cached, and a token that
        may read little of it must not make the server hold all of it.
        """
        self.rows += len(page.names)
        self.size += len(page.piece) + len(page.names) * _ROW_BYTES
        if self.size <= BYTES_MAX:
            self.pages.append(page)
        return page


class PagedCache(QueryCache):
    """The lists of one type of query. The least recently read list is dropped first.

    A list does not depend on the token or on filters: each read calls `select` and `answer`.
    """

    #: The kinds of topics that report changes to this list's rows, each given with an empty name,
    #: such as `node_topic("")`.
    followed: ClassVar[tuple[Topic, ...]]

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._generation = machine.generation
        self._lists = BoundedDict[str, _Version](BYTES_MAX)

    @property
    def size(self) -> int:
        """The size of all lists in bytes."""
        return self._lists.size

    def list_name(self, query: Any) -> str:
        """Which list the query selects from, if there are several."""
        return ""

    @abstractmethod
    def rows(self, query: Any, reader: LongReader, name: str | None) -> Iterable[NamedRow]:
        """Return the list's rows for one node or service `name`, or all rows in order if None."""

    def select(
        self, query: Any, permissions: Permissions, reader: LongReader, pages: Iterable[CachedPage]
    ) -> Iterable[Any]:
        """Yield one item for each page: what the answer takes from it. By default, the page.

        If the first slice ends, it is called again in a thread, with the remaining pages.
        """
        return pages

    @abstractmethod
    def answer(self, query: Any, reader: LongReader, selected: list[Any]) -> tuple[int, Any]:
        """Return the index and the value, from the non-empty items of `select`.

        It may run in a thread.
        """

    @override
    async def find(self, query: Any, permissions: Permissions) -> tuple[int, Any]:
        """Like `Query.run_as`, on the state at the moment of this call."""
        machine = self._machine
        key = self.list_name(query)
        if self._generation != machine.generation:
            self._generation = machine.generation
            self._lists.clear()
        generation = machine.generation
        index = machine.index
        known = self._lists.get(key)
        changed = None if known is None else self._changed_names(known)

        def parts(reader: LongReader) -> Iterable[Any]:
            """Return the rows of a new list, or the pages of an updated list."""
            if known is None or changed is None:
                return self.rows(query, reader, None)
            return _updated(known.pages, changed, lambda name: self.rows(query, reader, name))

        selected: list[Any] = []
        done = 0  # the number of pages that `select` has handled

        def finish(reader: LongReader, found: Iterable[Any]) -> tuple[_Version, tuple[int, Any]]:
            """Build the answer. After `TakesLong`, a second call continues with the next page."""
            nonlocal done
            version = _Version(index, [], rows=0, size=_LIST_BYTES + len(key))
            pages = map(version.add, _paged(found) if changed is None else found)
            for item in self.select(query, permissions, reader, islice(pages, done, None)):
                done += 1
                if item:
                    selected.append(item)
            return version, self.answer(query, reader, selected)

        read = ResumableRead(machine.reader, parts)
        finished = None
        if read.is_complete:
            with suppress(TakesLong):
                finished = finish(read.reader.first_slice, read.rows)
        version, found = finished or await read_on_snapshot(
            machine.snapshot(), lambda reader: finish(reader, read.resume(reader))
        )
        latest = self._lists.get(key)
        if generation == machine.generation and (latest is None or latest.as_of <= index):
            self._lists.put(key, version, version.size)
        return found

    def _changed_names(self, known: _Version) -> set[str] | None:
        """Return the nodes or services changed since version `known`; None to reread everything."""
        if (len(known.pages) - 2) * PAGE_BYTES > 4 * known.size:
            return None  # deletions have left mostly small pages
        count_max = min(_CHANGES_MIN + known.rows // 2, _CHANGES_MAX)
        return self._machine.recent.names_after(known.as_of, self.followed, count_max)


def _updated(
    pages: list[CachedPage], changed: set[str], rows_of: Callable[[str], Iterable[NamedRow]]
) -> Iterator[CachedPage]:
    """Yield `pages` with the rows of the `changed` nodes or services read again by `rows_of`.

    The rows of one node may span several pages.
    """
    pages = pages or [CachedPage(page_of([]))]
    ends = [page.names[-1] for page in pages[:-1]]
    added = defaultdict[int, list[str]](list)
    for name in sorted(changed):
        added[bisect_left(ends, name)].append(name)
    for at, page in enumerate(pages):
        if at not in added and changed.isdisjoint(page.names[:1]):
            if page.names:
                yield page
            continue
        old = zip(page.names, split_page(page.piece), strict=True)
        kept = (row for row in old if row[0] not in changed)
        new = (row for name in added[at] for row in rows_of(name))
        yield from _paged(merge(kept, new, key=_name_of))


def _paged(rows: Iterable[NamedRow]) -> Iterator[CachedPage]:
    """Split rows into pages of about `PAGE_BYTES`. A short remainder joins the last page."""
    page: list[NamedRow] = []
    size = full_count = full_size = 0
    for row in rows:
        page.append(row)
        size += len(row[1])
        if not full_count and size >= PAGE_BYTES:
            full_count = len(page)
            full_size = size
        if full_count and size - full_size >= PAGE_BYTES // 2:
            yield _cached_page(page[:full_count])
            page = page[full_count:]
            size = size - full_size
            full_count = 0
    if page:
        yield _cached_page(page)


def _cached_page(rows: list[NamedRow]) -> CachedPage:
    names, encoded = zip(*rows, strict=True)
    return CachedPage(page_of(encoded), names)
