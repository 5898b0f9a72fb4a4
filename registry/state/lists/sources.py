"""Makes the pages of a list from a range of keys, and records what each page has read."""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, ClassVar, Final, override

import msgspec
from msgspec import Raw

from registry.state.lists.memory import Decode
from registry.state.lists.pages import PAGE_BYTES, encode, encode_pages, page_decoder, split_page
from registry.state.tables import Table
from registry.storage.keys import SEPARATOR, table_of
from registry.storage.store import Reader, prefix_stop
from registry.storage.throttled import step, through

#: The memory of a usual page. Reading and formatting it again after a write takes under a
#: millisecond, and each unchanged page costs a read a few microseconds.
USUAL_BYTES = 24 * 1024

#: The stored rows of a list's first page. Later pages adapt to the size of the rows.
_FIRST_ROWS: Final = 32
#: A page ends early after this many stored bytes.
_STORED_BYTES_MAX: Final = 256 * 1024

#: The estimated memory of a page, and of a key or range that it has read, without their bytes.
_PAGE_BYTES, _KEY_BYTES = 640, 80

#: The most memory that the fields of a source take for each character of their `repr`.
_CHARACTER_BYTES: Final = 16

#: How many looked-up rows are reused from page to page, such as the nodes of many services.
_LOOKUPS_MAX: Final = 4096

#: `first_of_groups` skips the rest of a group after this many keys, which cost as much as a scan.
_SKIP_AFTER: Final = 8

#: A stored key and its value.
type Pair = tuple[bytes, bytes]


class Source[Item](msgspec.Struct, frozen=True):
    """The items of a list, for the keys with `prefix`. Equal sources share their pages.

    A source has no token. The prefix, and each range that `read` scans, must lie within one table.
    """

    prefix: bytes

    #: The type of the items.
    item: ClassVar[Any]
    #: The most stored rows of a usual page.
    rows_max: ClassVar[int] = 256

    @property
    def decode(self) -> Decode[Item]:
        return page_decoder(self.item)

    @property
    def name(self) -> Hashable:
        """A server keeps the pages of one source for each name."""
        return self

    @property
    def size(self) -> int:
        """The estimated memory of the source itself. A caller can choose fields of any length."""
        return _CHARACTER_BYTES * len(repr(self))

    def replaces(self, other: Source[Item]) -> bool:
        """Whether the pages of another source with the same name are of no use to this one."""
        return False

    def scan(self, reader: Reader, start: bytes, stop: bytes) -> Iterator[Pair]:
        return reader.scan(start, stop)

    def read(self, reader: Reader, pairs: list[Pair]) -> Sequence[object]:
        """Return the items for some consecutive pairs. They may depend only on `reader`.

        Anything that is encoded like an item will do. `Raw` spares decoding a stored row.
        """
        return [Raw(raw) for _, raw in pairs]

    def note(self, pairs: list[Pair], encoded: bytes) -> int:
        """Return a fact about a page that each read needs, such as its highest index."""
        return 0


class Records[Item: msgspec.Struct](Source[Item], frozen=True):
    """The records of a table, as they are stored."""

    table: Table[Item]

    @classmethod
    def of(cls, table: Table[Item], *parts: str) -> Records[Item]:
        return cls(table.key(*parts), table)

    @property
    @override
    def decode(self) -> Decode[Item]:
        return page_decoder(self.table.record)


class Converted[Record: msgspec.Struct, Item](Source[Item], frozen=True):
    """The items that a function makes from the records of a table."""

    table: Table[Record]
    into: Any  # the type of the items
    convert: Callable[[Reader, Iterator[Record]], Iterable[Item]]

    @classmethod
    def of(
        cls,
        table: Table[Record],
        into: type[Item],
        convert: Callable[[Reader, Iterator[Record]], Iterable[Item]],
    ) -> Converted[Record, Item]:
        return cls(table.prefix, table, into, convert)

    @property
    @override
    def decode(self) -> Decode[Item]:
        return page_decoder(self.into)

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[Item]:
        decode = self.table.decode
        return list(self.convert(reader, (decode(raw) for _, raw in pairs)))


class KeyRange(msgspec.Struct, frozen=True, gc=False):
    """A part of a list that is still to be read."""

    start: bytes
    stop: bytes
    usual_rows: int  # of its first page


class Page(msgspec.Struct, frozen=True, gc=False):
    """The items for the keys from `start` up to `stop`."""

    start: bytes
    stop: bytes
    #: The encoded items: usually one piece, and none without items.
    pieces: tuple[bytes, ...]
    item_bytes: int  # the size of the pieces
    note: int
    rows: int  # the number of stored rows
    size: int  # the estimated memory
    #: How many of such rows make a usual page.
    usual_rows: int
    #: The keys that were looked up, and the ranges that were scanned.
    keys: frozenset[bytes]
    ranges: tuple[tuple[bytes, bytes], ...]

    def has_read(self, keys: set[bytes], ordered: list[bytes]) -> bool:
        """Whether the page depends on one of the keys. `ordered` has the same keys, sorted."""
        for start, stop in self.ranges:
            at = bisect_left(ordered, start)
            if at < len(ordered) and ordered[at] < stop:
                return True
        return not self.keys.isdisjoint(keys)

    def tables(self) -> set[bytes]:
        return {*map(table_of, self.keys), *(table_of(start) for start, _ in self.ranges)}


class _Recorder:
    """A reader that records what it was asked for."""

    __slots__ = ("_found", "_reader", "keys", "ranges")

    def __init__(self, reader: Reader) -> None:
        self._reader = reader
        self._found: dict[bytes, bytes | None] = {}
        self.begin(b"", b"")

    def begin(self, start: bytes, stop: bytes) -> None:
        self.keys: set[bytes] = set()
        self.ranges = [(start, stop)]
        if len(self._found) > _LOOKUPS_MAX:
            self._found.clear()

    def get(self, key: bytes) -> bytes | None:
        self.keys.add(key)
        if key not in self._found:
            self._found[key] = raw = self._reader.get(key)
            if raw is not None and len(raw) > PAGE_BYTES:
                step(self._reader)
        return self._found[key]

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        assert stop is not None, "a page reads within tables"
        assert stop <= table_of(start) + b"\x00\x01", "a page reads within tables"
        self.ranges.append((start, stop))
        return self._reader.scan(start, stop, reverse=reverse, limit=limit)

    def through[T](self, rows: Iterable[T]) -> Iterable[T]:
        return through(self._reader, rows)


def whole_range(source: Source[Any]) -> KeyRange:
    return KeyRange(source.prefix, end_of(source.prefix), min(_FIRST_ROWS, source.rows_max))


def end_of(prefix: bytes) -> bytes:
    """Return the end of the range of keys with a prefix that starts with a table's name."""
    stop = prefix_stop(prefix)
    assert stop is not None
    return stop


def read_pages(source: Source[Any], reader: Reader, part: KeyRange) -> Iterator[Page]:
    """Yield the pages that cover a range without gaps. An empty range has one empty page.

    The last page may have half as many rows again, so that a page that has grown stays one page.
    """
    recorder = _Recorder(reader)
    stored = source.scan(reader, part.start, part.stop)
    start, rows = part.start, part.usual_rows
    pairs: list[Pair] = []
    while _read_ahead(stored, pairs, rows + rows // 2 + 1):
        own = min(rows, len(pairs) - 1)
        page = _page(source, recorder, pairs[:own], start, pairs[own][0])
        yield page
        del pairs[:own]
        start, rows = page.stop, min(page.usual_rows, 2 * rows)
        step(reader)
    yield _page(source, recorder, pairs, start, part.stop)


def _read_ahead(stored: Iterator[Pair], pairs: list[Pair], count: int) -> bool:
    """Fill `pairs` up to `count`, or until they are large. Returns False at the range's end."""
    size = _stored_bytes(pairs)
    for pair in islice(stored, max(0, count - len(pairs))):
        pairs.append(pair)
        size += len(pair[1])
        if size > _STORED_BYTES_MAX and len(pairs) > 1:
            return True
    return len(pairs) >= count


def _page(
    source: Source[Any], recorder: _Recorder, pairs: list[Pair], start: bytes, stop: bytes
) -> Page:
    recorder.begin(start, stop)
    items = source.read(recorder, pairs) if pairs else ()
    encoded = encode(items) if items else b""
    pieces: tuple[bytes, ...] = (encoded,) if items else ()
    if len(encoded) > 2 * PAGE_BYTES:
        pieces = tuple(encode_pages(split_page(encoded)))
    keys, ranges = recorder.keys, recorder.ranges
    size = _PAGE_BYTES + len(encoded) + sum(map(len, keys)) + _KEY_BYTES * len(keys)
    size += sum(2 * (_KEY_BYTES + len(first)) for first, _ in ranges)
    usual_rows = min(_usual_rows(pairs, size), source.rows_max)
    note = source.note(pairs, encoded) if pairs else 0
    return Page(
        start,
        stop,
        pieces,
        len(encoded),
        note,
        len(pairs),
        size,
        usual_rows,
        frozenset(keys),
        tuple(ranges),
    )


def _usual_rows(pairs: list[Pair], size: int) -> int:
    """Return how many of such rows fill a page, by its memory or else by its stored bytes."""
    if not pairs:
        return _FIRST_ROWS
    by_memory = len(pairs) * USUAL_BYTES // size
    return max(1, min(by_memory, len(pairs) * _STORED_BYTES_MAX // (1 + _stored_bytes(pairs))))


def _stored_bytes(pairs: list[Pair]) -> int:
    return sum([len(raw) for _, raw in pairs])


# Helpers for `Source.scan` and `Source.read`


def first_of_groups(
    reader: Reader, start: bytes, stop: bytes, group_of: Callable[[bytes], bytes | None]
) -> Iterator[Pair]:
    """Yield the prefix of each group of keys with its first value, and skip its other keys.

    `group_of` returns the prefix that a key shares with its group, or None for a single key.
    """
    pairs = reader.scan(start, stop)
    last = None
    repeats = 0
    while pair := next(pairs, None):
        group = group_of(pair[0])
        if group is None:
            yield pair
        elif group != last:
            yield group, pair[1]
            last, repeats = group, 0
        elif (repeats := repeats + 1) == _SKIP_AFTER:
            pairs = reader.scan(min(end_of(group), stop), stop)


def rows_below(
    reader: Reader, table: Table[Any], pairs: list[Pair]
) -> dict[tuple[bytes, ...], list[Raw]]:
    """Read the rows of `table` whose keys continue those of `pairs`, such as a node's services.

    They are read as one range, and grouped by the `key_parts` of their pair.
    """
    first, last = (table.prefix + pairs[at][0].partition(SEPARATOR)[2] for at in (0, -1))
    groups: dict[tuple[bytes, ...], list[Raw]] = {}
    for key, raw in reader.scan(first, end_of(last)):
        groups.setdefault(tuple(key.split(SEPARATOR)[1:-2]), []).append(Raw(raw))
    return groups


def key_parts(key: bytes) -> tuple[bytes, ...]:
    """Return the parts of a table's key, still escaped."""
    return tuple(key.split(SEPARATOR)[1:-1])
