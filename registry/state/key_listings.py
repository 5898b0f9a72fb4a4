"""Queries that list or count the keys under a prefix. `kv` explains the index of a listing."""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

import msgspec

from registry.state.base import Listing, Query
from registry.state.kv import ENTRIES, KvPair, list_entries, prefix_index, table_index
from registry.state.tables import rows_under
from registry.state.topics import Topic, kv_prefix_topic
from registry.storage.store import Reader, prefix_stop


class _EntryIndex(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The first field of a `KvEntry`. Decoding only this field does not copy the value."""

    modify_index: int


_decode_entry_index = msgspec.msgpack.Decoder(_EntryIndex).decode


class KvList(Listing, tag="kv-list", frozen=True, kw_only=True):
    """All entries whose key starts with `prefix`, with their keys, in key order."""

    prefix: bytes = b""

    def rows(self, reader: Reader) -> Generator[KvPair, None, int]:
        highest = 0
        for pair in list_entries(reader, self.prefix):
            highest = max(highest, pair[1].modify_index)
            yield pair
        return prefix_index(reader, self.prefix, highest)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)


class KvKeys(Listing, tag="kv-keys", frozen=True, kw_only=True):
    """The keys that start with `prefix`, in order.

    With a `separator`, each key is cut after its first occurrence behind the prefix, and duplicates
    are removed.
    """

    prefix: bytes = b""
    separator: bytes = b""

    def rows(self, reader: Reader) -> Generator[bytes, None, int]:
        last: bytes | None = None
        highest = 0
        for key, raw in rows_under(reader, ENTRIES, self.prefix):
            highest = max(highest, _decode_entry_index(raw).modify_index)
            name = self._cut(key)
            if name != last:
                yield name
                last = name
        return prefix_index(reader, self.prefix, highest)

    def _cut(self, key: bytes) -> bytes:
        if not self.separator:
            return key
        at = key.find(self.separator, len(self.prefix))
        return key if at < 0 else key[: at + len(self.separator)]

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (kv_prefix_topic(self.prefix),)


#: Counting more keys takes too long.
COUNTED_MAX: Final = 10_000


class KvCount(Query, tag="kv-count", frozen=True, kw_only=True):
    """The number of keys, at most `COUNTED_MAX`."""

    waits_for = (kv_prefix_topic(b""),)

    def run(self, reader: Reader) -> tuple[int, int]:
        rows = reader.scan(ENTRIES, prefix_stop(ENTRIES), limit=COUNTED_MAX)
        return table_index(reader), sum(1 for _ in rows)
