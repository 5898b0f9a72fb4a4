"""Searches names and values of the key-value store while the user types.

Reading 100,000 entries takes a second; searching their text takes milliseconds. So a server caches
the text for a while (`registry.features.console.search_cache`). It is divided into parts: each part
has the joined text of a range of keys, so that one call searches all of it. If keys change, only
their parts are read again.

All parts together cache at most `TEXT_MAX` characters; each search reads the rest from the store.
The search ignores case and skips values that are not text.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from os.path import commonprefix
from typing import Final, NamedTuple

import msgspec

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.base import Query
from registry.state.kv import ENTRIES, KvValue, SecretValue, decode_entry, get_entry, table_index
from registry.state.topics import Topic, kv_prefix_topic, kv_topic, kv_tree_topic
from registry.storage.store import Reader, prefix_stop
from registry.values.bounds import Unsigned

#: The highest number of cached characters. Most take one byte, those of some languages two.
TEXT_MAX: Final = 64 << 20

#: Limits of keys and characters in a part. Reading a part takes 1 to 2 ms.
PART_KEYS: Final = 256
PART_TEXT: Final = 64 << 10

#: Characters in an excerpt before and after the found text.
_BEFORE, _AFTER = 40, 80

_ENTRIES_STOP = prefix_stop(ENTRIES) or b""
_NUL = "\0"


class Hit(msgspec.Struct, frozen=True, array_like=True):
    """A key, and the text around the match in its value. None if only the name matches."""

    key: bytes
    excerpt: str | None = None


class SearchHits(msgspec.Struct, frozen=True, array_like=True):
    """The first hits: matching names in key order, then matching values in key order.

    Each key appears once.
    """

    hits: tuple[Hit, ...]
    more: bool


class KvSearch(Query, tag="kv-search", frozen=True, kw_only=True):
    """The keys under `prefix` whose name or value contains `text`. An empty text finds nothing."""

    text: str
    prefix: bytes = b""
    in_names: bool = True
    in_values: bool = True
    limit: Unsigned = 100

    authorize = any_token
    visible = unfiltered

    def listed_prefixes(self) -> list[bytes]:
        return [self.prefix]

    def may_hide(self, permissions: Permissions) -> bool:
        return permissions.hides_some("key", self.prefix)

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return self.may_hide(permissions)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, SearchHits]:
        return table_index(reader), search(self, UNREAD, reader, permissions)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)


class Text:
    """The text of some keys and their values."""

    __slots__ = ("_key_stops", "_keys", "names", "values")

    def __init__(self, keys: Sequence[bytes], values: Sequence[str]) -> None:
        # A small number of objects for any number of keys: freeing many objects at once would block
        # the process.
        self._keys = b"".join(keys)
        self._key_stops = array("I", accumulate(map(len, keys), initial=0))
        self.names = _Column([key.decode("utf-8", "surrogateescape") for key in keys])
        self.values = _Column(values)

    def __len__(self) -> int:
        return len(self.names.text) + len(self.values.text)

    def key(self, position: int) -> bytes:
        return self._keys[self._key_stops[position] : self._key_stops[position + 1]]

    def readable(self, permissions: Permissions) -> list[int] | None:
        """The positions of the keys that the token may read, or None for all."""
        if not (count := len(self._key_stops) - 1):
            return None
        prefix = commonprefix([self.key(0), self.key(count - 1)]) or b""  # noqa: RUF071 - no paths
        if not permissions.hides_some("key", prefix):
            return None
        if permissions.hides_all("key", prefix):
            return []
        return [at for at in range(count) if permissions.would_allow("key", self.key(at), "read")]


class _Column:
    """Texts in lower case, each followed by NUL."""

    __slots__ = ("_starts", "text")

    def __init__(self, texts: Sequence[str]) -> None:
        self.text = folded(_NUL.join([*texts, ""]))
        self._starts = array("I", accumulate((len(text) + 1 for text in texts), initial=0))

    def find(self, text: str, among: list[int] | None) -> Iterator[int]:
        """The positions of the texts that contain `text`, which must be in lower case too.

        It looks only at the positions `among`, so its time tells nothing about the others.
        """
        if among is None:
            return self._find_in_all(text)
        starts = self._starts
        return (at for at in among if self.text.find(text, starts[at], starts[at + 1] - 1) >= 0)

    def _find_in_all(self, text: str) -> Iterator[int]:
        at = self.text.find(text)
        while at >= 0:
            position = bisect_right(self._starts, at) - 1
            stop = self._starts[position + 1]
            if at + len(text) < stop:
                yield position
            at = self.text.find(text, stop)


class SearchPart(NamedTuple):
    """The keys `start <= key < stop` and their text. `stop` None means no upper limit; `text` None
    means that the text is not cached."""

    start: bytes
    stop: bytes | None
    text: Text | None = None


Parts = Sequence[SearchPart]

UNREAD: Final[Parts] = (SearchPart(b"", None),)


#: The kinds of topics for a changed key and for a deleted tree of keys.
KEY_KINDS: Final = (kv_topic(b"")[0], kv_tree_topic(b"")[0])


def folded(text: str) -> str:
    """The text in lower case, with the same length."""
    return text.replace("\u0130", "i").lower()  # `lower` turns this one into two characters


# Reading


def forget_changed(parts: Parts, topics: Iterable[Topic]) -> Parts:
    """The same parts, without the text of parts in which a topic names a changed key.

    The topics must be of `KEY_KINDS`.
    """
    starts = [part.start for part in parts]
    changed: set[int] = set()
    for topic in topics:
        kind, name = topic
        assert isinstance(name, bytes), "topics must be of `KEY_KINDS`"
        first = bisect_right(starts, name) - 1
        if kind == KEY_KINDS[0]:
            changed.add(first)
        else:  # a tree of keys
            stop = prefix_stop(name)
            changed.update(range(first, len(parts) if stop is None else bisect_left(starts, stop)))
    return [
        SearchPart(part.start, part.stop) if at in changed else part
        for at, part in enumerate(parts)
    ]


def read_missing(
    parts: Parts, reader: Reader, save: Callable[[Parts], None], text_max: int = TEXT_MAX
) -> None:
    """Read the missing text of the parts, up to `text_max` characters in total.

    `save` is called with the resulting parts, also if the reader raises an exception to stop early.
    """
    room = text_max - sum(len(part.text) for part in parts if part.text is not None)
    done: list[SearchPart] = []
    to_do = list(reversed(parts))
    try:
        while to_do:
            part = to_do[-1]
            if part.text is not None or room <= 0:
                done.append(to_do.pop())
                continue
            text, rest = _read(part, reader)
            done.append(SearchPart(part.start, part.stop if rest is None else rest.start, text))
            to_do[-1:] = [] if rest is None else [rest]
            room -= len(text)
    finally:
        save([*done, *reversed(to_do)])


def _read(part: SearchPart, reader: Reader) -> tuple[Text, SearchPart | None]:
    """The text of the first keys of a part, and the rest of the part."""
    keys: list[bytes] = []
    values: list[str] = []
    size, rest = 0, None
    stop = _ENTRIES_STOP if part.stop is None else ENTRIES + part.stop
    for row, raw in reader.scan(ENTRIES + part.start, stop, limit=PART_KEYS + 1):
        key = row[len(ENTRIES) :]
        if len(keys) == PART_KEYS or size >= PART_TEXT:
            rest = SearchPart(key, part.stop)
            break
        keys.append(key)
        values.append(_text_of(decode_entry(raw).value))
        size += len(key) + len(values[-1])
    return Text(keys, values), rest


def _text_of(value: KvValue) -> str:
    """The value as text, or "" if it is secret or not text."""
    if isinstance(value, SecretValue):
        return ""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return ""
    return "" if _NUL in text else text


# Searching


def search(
    query: KvSearch,
    parts: Iterable[SearchPart],
    reader: Reader,
    permissions: Permissions = ALL_PERMISSIONS,
) -> SearchHits:
    """The readable keys in the parts that match `query`.

    `reader` supplies the values and the text that is not cached.
    """
    text = folded(query.text)
    if not text or permissions.hides_all("key", query.prefix):
        return SearchHits((), more=False)
    names: dict[bytes, None] = {}
    values: dict[bytes, None] = {}
    for part in _texts(parts, query.prefix, reader):
        readable = part.readable(permissions)
        columns = ((names, part.names, query.in_names), (values, part.values, query.in_values))
        for found, column, is_wanted in columns:
            if is_wanted and len(found) <= query.limit:
                keys = map(part.key, column.find(text, readable))
                found.update(
                    (key, None)
                    for key in keys
                    if key.startswith(query.prefix) and permissions.allows("key", key, "read")
                )
        if len(names) > query.limit or (not query.in_names and len(values) > query.limit):
            break
    hits = list(names | values)
    shown = (Hit(key, _excerpt(reader, key, text, query)) for key in hits[: query.limit])
    return SearchHits(tuple(shown), more=len(hits) > query.limit)


def _texts(parts: Iterable[SearchPart], prefix: bytes, reader: Reader) -> Iterator[Text]:
    """The text of the parts that may contain keys under `prefix`."""
    stop = prefix_stop(prefix)
    for part in parts:
        if (part.stop is not None and part.stop <= prefix) or (stop and part.start >= stop):
            continue
        if part.text is not None:
            yield part.text
            continue
        missing: SearchPart | None = part
        while missing is not None:
            text, missing = _read(missing, reader)
            yield text


def _excerpt(reader: Reader, key: bytes, text: str, query: KvSearch) -> str | None:
    entry = get_entry(reader, key) if query.in_values else None
    value = "" if entry is None else _text_of(entry.value)
    at = folded(value).find(text)
    if at < 0:
        return None
    start, stop = max(0, at - _BEFORE), at + len(text) + _AFTER
    return f"{'…' if start else ''}{value[start:stop]}{'…' if stop < len(value) else ''}"
