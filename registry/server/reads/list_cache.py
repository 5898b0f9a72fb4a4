"""Caches the decoded rows of lists between reads, and reads only the changed rows again.

A cached list has all keys with one prefix, or all instances of one service. It does not depend on
the token or on filters: the query selects from it in each read.

Each row has a *name* that topics report: its key, or its node. A write does nothing here. The next
read asks `registry.state.recent_changes` for the changed names, and reads their rows from the
store.

All of this runs on the event loop, within the first slice of a read (`long_reads`). If the slice
ends, that read takes the rows so far, and reads the others in the background. The next read
continues to fill the cache.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from operator import attrgetter, itemgetter
from typing import Any, Final, override

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.server.long_reads import FirstSlice, TakesLong, list_or_pages, read_on_snapshot
from registry.server.reads.query_cache import QueryCache
from registry.state.base import Query, Rows
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.queries import ServiceNodes
from registry.state.key_listings import KvList
from registry.state.machine import StateMachine
from registry.state.recent_changes import Followed
from registry.storage.store import Reader
from registry.storage.throttled import ThrottledReader
from registry.values.sizes.bounded_dict import BoundedDict

#: The size limit for all cached lists, in stored bytes. Objects and JSON need about 6 times that.
BYTES_MAX: Final = 4 * 1024 * 1024

#: Size limits of one cached list. A cached list is sent without yielding to the event loop, so
#: longer lists use pages instead.
LIST_BYTES_MAX: Final = 2 * 1024 * 1024
ROWS_MAX: Final = 4096

#: After a list was too long to cache, this many reads skip the cache before it is tried again.
SKIPPED_READS: Final = 100

#: Added to the size of each row and each list, for their Python objects.
_ROW_BYTES, _LIST_BYTES = 64, 256

#: Rereading one changed key or node costs about as much as scanning this many rows.
_ROWS_PER_CHANGE: Final = 8
#: Up to this many changes are always applied row by row, however short the list is.
_CHANGES_MIN: Final = 8

_NODES: Final = Followed("nodes")


def _instances(query: ServiceHealth | ServiceNodes) -> Followed | None:
    return None if query.connect else Followed("service", query.name.encode())


#: For each type of query, a function that returns the prefix or service that it reads, or None.
_PARTS: Final[dict[type[Query], Callable[[Any], Followed | None]]] = {
    KvList: lambda query: Followed("prefix", query.prefix),
    ServiceHealth: _instances,
    ServiceNodes: _instances,
}

_CachedQuery = KvList | ServiceHealth | ServiceNodes
_encode = msgspec.msgpack.Encoder().encode
_name_of = attrgetter("name")


class CachedRow(msgspec.Struct, gc=False):
    """One version of a row. A change creates a new `CachedRow`, so `json` is never stale."""

    name: bytes
    row: Any
    size: int
    #: The JSON of `rendered_by(row)`. `registry.http.responses.long_responses` sets both.
    json: bytes = b""
    rendered_by: Callable[[Any], object] | None = None
    #: Whether the row passed the last filter that was applied, and what identifies that filter.
    fits: bool = False
    judged_by: object = None


class SharedRows(list[Any]):
    """The rows of an answer. Other reads share them: do not change the rows or their order."""

    __slots__ = ("cached",)

    def __init__(self, rows: list[Any], cached: list[CachedRow]) -> None:
        """`cached` has the `CachedRow` of each row."""
        super().__init__(rows)
        self.cached = cached


class _CachedList:
    """The cached rows of one key prefix or service, ordered by *name*: their key or their node.

    Invariant: they equal the state at index `as_of`, except for the names in `changed` and the
    names from `unread` on.
    """

    __slots__ = ("as_of", "changed", "part", "rows", "size", "skips", "unread")

    def __init__(self, part: Followed) -> None:
        self.part = part
        self.as_of = 0
        #: How many more reads bypass the cache. A key prefix starts with 1, because many prefixes
        #: are read only once.
        self.skips = 1 if part.kind == "prefix" else 0
        self._clear()

    def _clear(self) -> None:
        self.rows: list[CachedRow] = []
        self.changed: set[bytes] = set()
        self.unread: bytes | None = b""  # where to continue reading; None once the list is complete
        self.size = _LIST_BYTES + len(self.part.name)

    def update(self, query: _CachedQuery, machine: StateMachine, reader: Reader) -> bool:
        """Make the rows current. Returns False if the list is too long. Raises `TakesLong`."""
        if self.skips:
            self.skips -= 1
            return False
        if self.as_of != machine.index:
            self._note_changes(machine)
        for name in sorted(self.changed):
            if self._is_too_long():
                break
            if self.unread is None or name < self.unread:
                self._replace(name, query.named_rows(reader, name, name + b"\x00"))
            self.changed.remove(name)
        if self.unread is not None:
            self._read_rest(query, reader, self.unread)
        if self._is_too_long():
            self._clear()
            self.skips = SKIPPED_READS
        return not self.skips

    def _is_too_long(self) -> bool:
        return len(self.rows) > ROWS_MAX or self.size > LIST_BYTES_MAX

    def _note_changes(self, machine: StateMachine) -> None:
        """Add the keys or nodes written since the last read to `changed`. If they are unknown or
        too many, empty the list, so that it is read from scratch."""
        recent = machine.recent
        part = self.part
        index = self.as_of
        self.as_of = machine.index
        if part.kind == "service":
            if recent.after(index, part) == ():
                return
            part = _NODES
        is_cheap = not recent.has_more_after(index, part, _CHANGES_MIN + len(self.rows))
        names = recent.after(index, part) if self.rows and is_cheap else None
        self.changed.update(names or ())
        if names is None or len(self.changed) > _CHANGES_MIN + len(self.rows) // _ROWS_PER_CHANGE:
            self._clear()

    def _read_rest(self, query: _CachedQuery, reader: Reader, start: bytes) -> None:
        # Drop the rows of `start`: an interrupted read may have got only some.
        self._replace(start, ())
        rows = self.rows
        for name, row in query.named_rows(reader, start, None):
            size = _ROW_BYTES + len(_encode(row))
            rows.append(CachedRow(name, row, size))
            self.size += size
            self.unread = name
            if len(rows) > ROWS_MAX or self.size > LIST_BYTES_MAX:
                return
        self.unread = None

    def _replace(self, name: bytes, found: Iterable[tuple[bytes, Any]]) -> None:
        """Replace the rows of one key or node. Unchanged rows keep their cached JSON."""
        low = bisect_left(self.rows, name, key=_name_of)
        high = bisect_right(self.rows, name, low, key=_name_of)
        old = self.rows[low:high]
        new = []
        known = {_encode(each.row): each for each in old}
        for _, row in found:
            raw = _encode(row)
            new.append(known.get(raw) or CachedRow(name, row, _ROW_BYTES + len(raw)))
        self.rows[low:high] = new
        self.size += sum(each.size for each in new) - sum(each.size for each in old)


class ListCache(QueryCache):
    """The cached lists of one state machine. The least recently read list is dropped first."""

    shares_rows = True

    def __init__(self, machine: StateMachine, reader: FirstSlice) -> None:
        """The caller must call `reader.begin` before each `find`."""
        self._machine = machine
        self._reader = reader
        self._generation = machine.generation
        self._lists = BoundedDict[tuple[type, Followed], _CachedList](BYTES_MAX)

    @property
    def size(self) -> int:
        """The size of all lists in bytes."""
        return self._lists.size

    @property
    @override
    def kinds(self) -> tuple[type[Query], ...]:
        return tuple(_PARTS)

    @override
    def covers(self, query: Query, permissions: Permissions) -> bool:
        return not (isinstance(query, KvList) and permissions.hides_all("key", query.prefix))

    @override
    async def find(self, query: _CachedQuery, permissions: Permissions) -> tuple[int, Any] | None:
        """Answer with the cached rows, or return None. Raises `TakesLong` if they are outdated."""
        if (part := _PARTS[type(query)](query)) is None:
            return None
        if self._generation != self._machine.generation:
            self._generation = self._machine.generation
            self._lists.clear()
        key = (type(query), part)
        cached = self._lists.get(key) or _CachedList(part)
        try:
            if not cached.update(query, self._machine, self._reader):
                return None
            return self._select(query, permissions, cached.rows)
        except TakesLong:
            if cached.changed:
                raise
        finally:
            self._lists.put(key, cached, cached.size)
        known = [each.row for each in cached.rows if each.name != cached.unread]
        finish = partial(_finish, query, permissions, known, cached.unread)
        return await read_on_snapshot(self._machine.snapshot(), finish)

    def _select(
        self, query: _CachedQuery, permissions: Permissions, cached: list[CachedRow]
    ) -> tuple[int, SharedRows]:
        reader = self._reader
        rows = [each.row for each in cached]
        # Checking permissions for each row may be slow, so `through` enforces the time limit.
        offered = rows if permissions is ALL_PERMISSIONS else reader.through(rows)
        index, chosen = query.select(permissions, reader, offered)
        if chosen == rows:
            return index, SharedRows(rows, cached.copy())
        by_identity = dict(zip(map(id, rows), cached, strict=True))
        # For a service that fails open, the query returns changed copies, which are not in the
        # cache.
        shared = [by_identity.get(id(row)) or CachedRow(b"", row, 0) for row in chosen]
        return index, SharedRows(chosen, shared)


def _finish(
    query: _CachedQuery,
    permissions: Permissions,
    known: list[Any],
    unread: bytes | None,
    reader: ThrottledReader,
) -> tuple[int, Any]:
    """Answer from the `known` rows, and from the snapshot's rows from the name `unread` on."""
    rest = () if unread is None else query.named_rows(reader, unread, None)
    rows = chain(reader.through(known), map(itemgetter(1), rest))
    if isinstance(query, KvList):  # a tree may be too large for the list that `select` builds
        readable = Rows(query.readable(permissions, reader, rows))
        value = list_or_pages(KvList, readable, reader)
        return readable.index, value
    index, chosen = query.select(permissions, reader, rows)
    return index, list_or_pages(type(query), chosen, reader)
