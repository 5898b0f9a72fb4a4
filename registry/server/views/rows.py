"""The result of a query as encoded rows, and the difference between two such results.

The rows of a list are its items, and those of a dictionary its pairs. Any other value is one row.
"""

import functools
import hashlib
import typing
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

from registry.acl.filtered_results import Filtered
from registry.errors import RegistryError
from registry.runtime.background import in_background
from registry.server.reads.cache_validator import invalidation_topics
from registry.state.base import Query, ReadResult
from registry.state.pages import Pages
from registry.state.results import result_type
from registry.state.topics import Topic
from registry.storage.store import Reader

#: The largest result of a view, in encoded bytes.
RESULT_BYTES_MAX: Final = 8 << 20

#: A result above either limit is handled in the background. At the limit, the work takes about two
#: milliseconds.
ROWS_ON_LOOP_MAX, BYTES_ON_LOOP_MAX = 512, 512 << 10

_encode = msgspec.msgpack.Encoder().encode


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


class Content(NamedTuple):
    """One result with its rows encoded."""

    version: Version
    rows: list[bytes]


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
    value = result.value
    has_many = isinstance(value, list | dict) and len(value) > ROWS_ON_LOOP_MAX
    if not (has_many or isinstance(value, Pages)):
        content = _encoded(result, rows_of(value), min(bytes_max, BYTES_ON_LOOP_MAX))
        if content is not None:
            return content
    content = await in_background(
        lambda throttle: _encoded(result, throttle.through(rows_of(value)), bytes_max)
    )
    if content is None:
        raise TooLargeForView(f"the result has more than {bytes_max} bytes")
    return content


def _encoded(result: ReadResult, rows: Iterable[Any], bytes_max: int) -> Content | None:
    """Encode the rows, or return None if they exceed `bytes_max`."""
    encoded = []
    size = 0
    digest = hashlib.sha256(_encode((result.index, result.filtered)))
    for row in rows:
        encoded.append(raw := _encode(row))
        size += len(raw)
        if size > bytes_max:
            return None
        digest.update(raw)
    return Content(Version(digest.digest()[:16], result.index, result.filtered, size), encoded)


class Run(msgspec.Struct, array_like=True, gc=False):
    """A range of rows that are unchanged from the previous result."""

    start: int
    count: int


#: One step in building a result from the previous one: kept rows, or one new row.
Edit = Run | bytes


def edits(old: Iterable[bytes], new: Iterable[bytes]) -> Iterator[Edit]:
    """Yield the steps that build `new` from `old`, in linear time."""
    places = {row: place for place, row in enumerate(old)}
    run = None
    for row in new:
        place = places.get(row)
        if run is not None:
            if place == run.start + run.count:
                run.count += 1
                continue
            yield run
        if place is None:
            run = None
            yield row
        else:
            run = Run(place, 1)
    if run is not None:
        yield run


async def edits_between(old: Content, new: Content) -> list[Edit]:
    """Return all `edits`. For long results they are computed in the background."""
    rows = max(len(old.rows), len(new.rows))
    size = max(old.version.size, new.version.size)
    if rows <= ROWS_ON_LOOP_MAX and size <= BYTES_ON_LOOP_MAX:
        return list(edits(old.rows, new.rows))
    return await in_background(
        lambda throttle: list(edits(throttle.through(old.rows), throttle.through(new.rows)))
    )
