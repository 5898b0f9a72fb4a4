"""The result of a query as encoded rows, and the difference between two such results.

The rows of a list are its items, and those of a dictionary its pairs. Any other value is one row.
The work for a list in pages grows with its changed pages, and not with its rows.
"""

import functools
import hashlib
import typing
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, count
from typing import Any, Final, NamedTuple

import msgspec

from registry.acl.filtered_results import Filtered
from registry.errors import RegistryError
from registry.runtime.background import collected
from registry.server.reads.cache_validator import invalidation_topics
from registry.state.base import Query, ReadResult
from registry.state.lists.memory import PAGE_MEMORY
from registry.state.lists.pages import Pages, encode, encode_pages, encoded_rows, pages_in
from registry.state.results import result_type
from registry.state.topics import Topic
from registry.storage.store import Reader

#: The largest result of a view, in encoded bytes.
RESULT_BYTES_MAX: Final = 8 << 20

#: The estimated memory overhead of an encoded row.
_ROW_BYTES: Final = 48


class NotViewable(RegistryError):
    """The server keeps no view of this query: its result is too large, or its type has no views."""


class TooLargeForView(NotViewable):
    """A result is too large for a view. The agent logs a warning about it."""


class Version(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Describes one result. Equal results have the same `digest` on all servers and agents."""

    digest: bytes
    index: int
    filtered: Filtered
    size: int  # of the encoded rows, in bytes


class Part(NamedTuple):
    """Consecutive rows of a result, such as those of one page."""

    rows: list[bytes]
    size: int
    hashes: bytes  # of each row, so that a result's digest does not depend on its parts

    @classmethod
    def of(cls, rows: list[bytes]) -> Part:
        hashes = b"".join([hashlib.sha256(row).digest() for row in rows])
        return cls(rows, sum(map(len, rows)), hashes)


class Content(NamedTuple):
    """One result with its rows encoded."""

    version: Version
    parts: list[Part]

    @property
    def row_count(self) -> int:
        return sum(len(part.rows) for part in self.parts)

    @property
    def rows(self) -> list[bytes]:
        return list(chain.from_iterable(part.rows for part in self.parts))


def view_topics(query: Query, reader: Reader, further: Iterable[Topic]) -> tuple[Topic, ...]:
    """Return the distinct topics whose writes make a view of the query outdated.

    `further` are the `Query.further_topics` of its last result.
    """
    topics = invalidation_topics(query, reader) or query.topics(reader)
    return tuple(dict.fromkeys((*topics, *further)))


def rows_of(value: Any) -> Iterable[Any]:
    if isinstance(value, Pages):
        return value.rows()
    if isinstance(value, dict):
        return value.items()
    return value if isinstance(value, list) else (value,)


def value_of(kind: type[Query], rows: list[Any]) -> Any:
    """The inverse of `rows_of`."""
    container = _shape(kind)[0]
    if container is dict:
        return dict(rows)
    return rows if container is list else rows[0]


def row_decoder(kind: type[Query]) -> Callable[[bytes], Any]:
    return _shape(kind)[1]


@functools.cache
def _shape(kind: type[Query]) -> tuple[object, Callable[[bytes], Any]]:
    row = result_type(kind)
    container = typing.get_origin(row)
    arguments = typing.get_args(row)
    if container is list:
        row = arguments[0]
    elif container is dict:
        row = tuple[arguments]  # type: ignore[valid-type]
    return container, msgspec.msgpack.Decoder(row).decode


async def content_of(result: ReadResult, bytes_max: int = RESULT_BYTES_MAX) -> Content:
    """Encode a result, in the background if long. Consumes `Pages`. Raises `TooLargeForView`."""
    pages = pages_in(result.value)
    digest = hashlib.sha256(encode((result.index, result.filtered)))
    size = 0

    def counted(part: Part) -> Part:
        nonlocal size
        if (size := size + part.size) > bytes_max:
            raise TooLargeForView(f"the result has more than {bytes_max} bytes")
        digest.update(part.hashes)
        return part

    is_costly = pages is not None and pages.has_large_page
    parts = await collected(map(counted, _parts(result.value, pages)), is_costly=is_costly)
    return Content(Version(digest.digest()[:16], result.index, result.filtered, size), parts)


def _parts(value: Any, pages: Pages | None) -> Iterator[Part]:
    if pages is None:
        return map(_part_of, encode_pages(rows_of(value)))
    if not pages.is_shared:
        return map(_part_of, pages.drain())
    return (PAGE_MEMORY.result(it, Part, _part_of, _size_of) for it in pages.drain())


def _part_of(piece: bytes) -> Part:
    return Part.of(encoded_rows(piece))


def _size_of(part: Part) -> int:
    return part.size + len(part.hashes) + _ROW_BYTES * len(part.rows)


class Run(msgspec.Struct, array_like=True, gc=False):
    """A range of rows that are unchanged from the previous result."""

    start: int
    count: int


#: One step in building a result from the previous one: kept rows, or one new row.
Edit = Run | bytes


def edits(old: list[Part], new: list[Part]) -> Iterator[list[Edit]]:
    """Yield the steps that build `new` from `old`, in groups that each take little time.

    Only the rows of the parts that are not in both results are compared one by one.
    """
    starts: dict[bytes, int] = {}
    places: dict[bytes, int] = {}
    unchanged = {part.hashes for part in new}
    start = 0
    for part in old:
        starts[part.hashes] = start
        if part.hashes not in unchanged:
            places.update(zip(part.rows, count(start)))
            yield []
        start += len(part.rows)
    for part in new:
        if part.hashes in starts:
            yield [Run(starts[part.hashes], len(part.rows))]
        else:
            yield list(_merged(Run(places[it], 1) if it in places else it for it in part.rows))


def _merged(steps: Iterable[Edit]) -> Iterator[Edit]:
    """Join each run with the runs that continue it."""
    run = None
    for step in steps:
        if run is not None and isinstance(step, Run) and step.start == run.start + run.count:
            run.count += step.count
            continue
        if run is not None:
            yield run
        if isinstance(step, Run):
            run = step
        else:
            run = None
            yield step
    if run is not None:
        yield run


async def edits_between(old: Content, new: Content) -> list[Edit]:
    """Return the steps that build `new` from `old`. For long results it uses the background."""
    steps: list[Edit] = []
    for group in await collected(edits(old.parts, new.parts)):
        steps[-1:] = _merged(steps[-1:] + group[:1])  # the runs within a group are already joined
        steps += group[1:]
    return steps
