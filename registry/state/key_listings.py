"""Queries that list the keys under a prefix. `kv` explains the index of a listing."""

from collections.abc import Iterator
from operator import attrgetter, itemgetter
from typing import Final, override

import msgspec
from msgspec import Raw

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import any_token, rows_where, unfiltered
from registry.state.base import CachePolicy
from registry.state.kv import ENTRIES, KvPair, last_change_index, prefix_index, table_index
from registry.state.lists.kept import ListReader, pages_of, pieces_of
from registry.state.lists.pages import Pages, encode
from registry.state.lists.query import PagedList, paced, selection, shared_pages
from registry.state.lists.sources import Pair, Source, first_of_groups
from registry.state.topics import Topic, kv_prefix_topic
from registry.storage.store import Reader
from registry.storage.throttled import is_on_event_loop

_CUT: Final = len(ENTRIES)

#: On the event loop, a listing looks for its last change among this many of the latest writes.
_GLANCE_KEYS: Final = 64


class _EntryIndex(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The first field of a `KvEntry`. Decoding only this field does not copy the value."""

    modify_index: int


_decode_entry_index = msgspec.msgpack.Decoder(_EntryIndex).decode


class _Keys[Item](Source[Item], frozen=True):
    """A page's note is the highest index of its entries."""

    @override
    def note(self, pairs: list[Pair], encoded: bytes) -> int:
        entries = map(_decode_entry_index, map(itemgetter(1), pairs))
        highest: int = max(map(attrgetter("modify_index"), entries))
        return highest


class _Entries(_Keys[KvPair], frozen=True):
    item = KvPair

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[tuple[bytes, Raw]]:
        return [(key[_CUT:], Raw(raw)) for key, raw in pairs]


class _Names(_Keys[bytes], frozen=True):
    item = bytes
    rows_max = 512

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[bytes]:
        return [key[_CUT:] for key, _ in pairs]


class _Directory(_Names, frozen=True):
    """The keys and subdirectories of a directory. It skips the content of the subdirectories."""

    separator: bytes

    rows_max = 64  # each subdirectory may cost a scan

    @override
    def scan(self, reader: Reader, start: bytes, stop: bytes) -> Iterator[Pair]:
        return first_of_groups(reader, start, stop, self._subdirectory)

    def _subdirectory(self, key: bytes) -> bytes | None:
        at = key.find(self.separator, len(self.prefix))
        return None if at < 0 else key[: at + len(self.separator)]

    @override
    def note(self, pairs: list[Pair], encoded: bytes) -> int:
        return 0


class _KeyListing[Row](PagedList[Row], frozen=True, kw_only=True):
    prefix: bytes = b""

    is_base = True
    agents_keep_pages = True
    authorize = any_token

    @override
    def listed_prefixes(self) -> list[bytes]:
        return [self.prefix]

    @override
    def may_hide(self, permissions: Permissions) -> bool:
        return permissions.hides_some("key", self.prefix)

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return is_empty and permissions.hides_all("key", self.prefix)

    @override
    def reads_all(self, permissions: Permissions) -> bool:
        return permissions.allows_all("key", "read", self.prefix)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[Row] | list[Row]]:
        # Do not scan a hidden prefix: the timing would let a client guess keys letter by letter.
        if permissions.hides_all("key", self.prefix):
            return table_index(reader), []
        highest = 0

        def pieces() -> Iterator[bytes]:
            nonlocal highest
            for page in pages_of(reader, self.source()):
                highest = max(highest, page.note)
                yield from page.pieces

        rows = self._shown(permissions, reader, pieces())
        # If the token sees no key but some could be hidden, the prefix's own index would let it
        # guess those keys letter by letter.
        if not rows and self.may_hide(permissions):
            return table_index(reader), rows
        return prefix_index(reader, self.prefix, highest), rows

    def _shown(
        self, permissions: Permissions, reader: Reader, pieces: Iterator[bytes]
    ) -> Pages[Row]:
        return self.select(permissions, reader, pieces)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)


class KvList(_KeyListing[KvPair], tag="kv-list", frozen=True, kw_only=True):
    """All entries whose key starts with `prefix`, with their keys, in key order."""

    rpc_name = "KVS.List"
    cache_policy = CachePolicy()
    visible = rows_where(lambda permissions, pair: permissions.allows("key", pair[0], "read"))

    @override
    def source(self) -> Source[KvPair]:
        return _Entries(ENTRIES + self.prefix)


class KvKeys(_KeyListing[bytes], tag="kv-keys", frozen=True, kw_only=True):
    """The keys that start with `prefix`, in order.

    With a `separator`, each key is cut after the first separator that follows the prefix, and
    duplicates are removed.
    """

    separator: bytes = b""

    rpc_name = "KVS.ListKeys"
    cache_policy = CachePolicy()
    visible = unfiltered  # a key is checked before it is cut

    @override
    def source(self) -> Source[bytes]:
        return _Names(ENTRIES + self.prefix)

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[bytes] | list[bytes]]:
        """Skip the content of subdirectories, unless the permissions or the index depend on it."""
        may_skip = self.separator and self.reads_all(permissions)
        if not may_skip or (highest := _last_change(reader, self.prefix)) is None:
            return super().pages_as(permissions, reader)
        source = _Directory(ENTRIES + self.prefix, self.separator)
        names = shared_pages(reader, source.decode, pieces_of(reader, source))
        return prefix_index(reader, self.prefix, highest), names

    @override
    def _shown(
        self, permissions: Permissions, reader: Reader, pieces: Iterator[bytes]
    ) -> Pages[bytes]:
        decode = self.source().decode
        reads_all = self.reads_all(permissions)
        if reads_all and not self.separator:
            return shared_pages(reader, decode, pieces)

        def names(own: Permissions, keys: list[bytes]) -> list[bytes]:
            readable = keys if reads_all else [it for it in keys if own.allows("key", it, "read")]
            return list(dict.fromkeys(map(self._cut, readable))) if self.separator else readable

        pages = selection(self, permissions, reader, pieces, (decode, decode), names)
        if not self.separator:
            return pages
        return pages.with_pieces(paced(reader, _without_repeats(pages)))

    def _cut(self, key: bytes) -> bytes:
        at = key.find(self.separator, len(self.prefix))
        return key if at < 0 else key[: at + len(self.separator)]


def _without_repeats(pages: Pages[bytes]) -> Iterator[bytes]:
    """Drop a page's first name if it was the last name of the page before."""
    last = None
    for piece in pages.drain():
        names = pages.shared_rows(piece)
        if names[0] != last:
            yield piece
        elif len(names) > 1:
            yield encode(names[1:])
        last = names[-1]


def _last_change(reader: Reader, prefix: bytes) -> int | None:
    """Return the index of the last change below a prefix, if the latest writes tell it."""
    if not prefix:
        return table_index(reader)
    if not isinstance(reader, ListReader):
        return None
    count_max = _GLANCE_KEYS if is_on_event_loop(reader) else None
    written, since = reader.lists.written.latest(ENTRIES + prefix, count_max)
    highest = 0
    for key, batch_index in reader.through(written):
        if highest >= batch_index:
            return highest
        highest = max(highest, last_change_index(reader, key[_CUT:]))
    return highest if highest >= since else None
