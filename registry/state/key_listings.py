"""Queries that list or count the keys under a prefix. `kv` explains the index of a listing."""

from collections.abc import Callable, Generator, Iterable, Iterator
from operator import itemgetter
from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import (
    any_token,
    unfiltered,
)
from registry.state.base import CachePolicy, Listing, Rows
from registry.state.kv import ENTRIES, KvPair, decode_entry, list_entries, prefix_index, table_index
from registry.state.topics import Topic, kv_prefix_topic
from registry.storage.store import Reader, prefix_stop

#: After this many keys in one folder, a listing skips the rest of the folder by starting a new
#: scan. A new scan costs about as much as reading that many keys.
_SKIP_AFTER = 8


class _EntryIndex(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The first field of a `KvEntry`. Decoding only this field does not copy the value."""

    modify_index: int


_decode_entry_index = msgspec.msgpack.Decoder(_EntryIndex).decode
_without_table = itemgetter(slice(len(ENTRIES), None))


def _shown_index(
    permissions: Permissions, reader: Reader, prefix: bytes, highest: int, sees_any: bool
) -> int:
    """Return the index of a listing, as a token may see it.

    If the token sees no key but some could be hidden, return the index of the whole KV store. The
    prefix's own index would let a client guess hidden keys letter by letter.
    """
    may_hide_all = not sees_any and permissions.hides_some("key", prefix)
    return table_index(reader) if may_hide_all else prefix_index(reader, prefix, highest)


class KvList(Listing[KvPair], tag="kv-list", frozen=True, kw_only=True):
    """All entries whose key starts with `prefix`, with their keys, in key order."""

    prefix: bytes = b""

    rpc_name = "KVS.List"
    cache_policy = CachePolicy()
    authorize = any_token
    visible = unfiltered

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
    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[KvPair, None, int]:
        # Do not scan a hidden prefix: the timing would let a client guess keys letter by letter.
        is_hidden = permissions.hides_all("key", self.prefix)
        pairs = () if is_hidden else list_entries(reader, self.prefix)
        return self.readable(permissions, reader, pairs)

    def readable(
        self, permissions: Permissions, reader: Reader, pairs: Iterable[KvPair]
    ) -> Generator[KvPair, None, int]:
        """Yield the pairs that the token may read, and return the index of the listing."""
        highest = 0
        reads_all = permissions.allows_all("key", "read", self.prefix)
        sees_any = reads_all
        for pair in pairs:
            if (index := pair[1].modify_index) > highest:
                highest = index
            if reads_all or permissions.allows("key", pair[0], "read"):
                sees_any = True
                yield pair
        return _shown_index(permissions, reader, self.prefix, highest, sees_any)

    def named_rows(
        self, reader: Reader, start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, KvPair]]:
        """Yield (key, row) for `start <= key < stop`. `stop` must begin with the prefix."""
        end = prefix_stop(ENTRIES + self.prefix) if stop is None else ENTRIES + stop
        cut = len(ENTRIES)
        for stored, raw in reader.scan(ENTRIES + max(start, self.prefix), end):
            key = stored[cut:]
            yield key, (key, decode_entry(raw))

    def select(
        self, permissions: Permissions, reader: Reader, rows: Iterable[KvPair]
    ) -> tuple[int, list[KvPair]]:
        """Filter the rows from `named_rows` for a token, with the same result as `run_as`."""
        if not permissions.allows_all("key", "read", self.prefix):
            readable = Rows(self.readable(permissions, reader, rows))
            pairs = list(readable)
            return readable.index, pairs
        pairs = list(rows)
        highest = max([entry.modify_index for _, entry in pairs], default=0)
        return prefix_index(reader, self.prefix, highest), pairs

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)


class KvKeys(Listing[bytes], tag="kv-keys", frozen=True, kw_only=True):
    """The keys that start with `prefix`, in order.

    With a `separator`, each key is cut after the first separator that follows the prefix, and
    duplicates are removed.
    """

    prefix: bytes = b""
    separator: bytes = b""

    rpc_name = "KVS.ListKeys"
    cache_policy = CachePolicy()
    authorize = any_token
    visible = unfiltered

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
    def rows_as(
        self,
        permissions: Permissions,
        reader: Reader,
        known_highest: Callable[[], int | None] = lambda: None,
    ) -> Generator[bytes, None, int]:
        """Yield the visible keys.

        `known_highest` returns the index of the last change under the prefix, once the caller knows
        it. From then on, no entry is decoded.
        """
        if permissions.hides_all("key", self.prefix):
            return _shown_index(permissions, reader, self.prefix, 0, sees_any=False)
        # With an empty prefix the table's index is used, so no entry has to be decoded.
        needs_entries = bool(self.prefix)
        last: bytes | None = None
        highest = 0
        repeats = 0
        reads_all = permissions.allows_all("key", "read", self.prefix)
        stop = prefix_stop(ENTRIES + self.prefix)
        rows = reader.scan(ENTRIES + self.prefix, stop)
        while row := next(rows, None):
            key = _without_table(row[0])
            if needs_entries and (known := known_highest()) is not None:
                highest = known
                needs_entries = False
            if reads_all and not (needs_entries or self.separator):
                # Nothing is left to check or decode, so run no Python code for each key.
                yield key
                yield from map(_without_table, map(itemgetter(0), rows))
                break
            name = self._cut(key) if self.separator else key
            if (reads_all or permissions.allows("key", key, "read")) and name != last:
                yield name
                last = name
                repeats = 0
            if needs_entries:
                highest = max(highest, _decode_entry_index(row[1]).modify_index)
            elif name == last != key:
                repeats += 1
                if repeats == _SKIP_AFTER and (
                    reads_all or not permissions.hides_some("key", name)
                ):
                    rows = reader.scan(prefix_stop(ENTRIES + name) or b"", stop)
        return _shown_index(
            permissions, reader, self.prefix, highest, reads_all or last is not None
        )

    def _cut(self, key: bytes) -> bytes:
        at = key.find(self.separator, len(self.prefix))
        return key if at < 0 else key[: at + len(self.separator)]

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)
