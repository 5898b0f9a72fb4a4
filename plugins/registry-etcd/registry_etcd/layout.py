"""How a log is laid out in etcd. Each appended batch is a key, named after its last position.

etcd limits a read by keys, not by bytes. So small and large batches have separate ranges of keys,
and one read takes many small batches and a few large ones.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from . import wire

#: The most positions that one request reads or deletes, since etcd visits all keys of a range even
#: with a limit.
SPAN = 4096

_SMALL_BYTES = 32 << 10

#: The most batches in one read: up to 2 MiB of small batches, and 2.2 MiB of large batches.
_READ_LIMITS = {b"small": 64, b"large": 2}

_ENTRIES = msgspec.msgpack.Decoder(list[bytes])


class StoredBatch(NamedTuple):
    first: int
    last: int
    entries: list[bytes]
    size_bytes: int


def decode_batch(pair: wire.Pair) -> StoredBatch:
    last = int(pair.key.rpartition(b"/")[2])
    entries = _ENTRIES.decode(pair.value)
    return StoredBatch(last - len(entries) + 1, last, entries, len(pair.value))


def entries_from(first: int, batches: Sequence[StoredBatch]) -> list[bytes]:
    """Return the entries of sorted batches from this position on, up to the first gap."""
    entries: list[bytes] = []
    for batch in batches:
        if (skipped := first + len(entries) - batch.first) < 0:
            break
        entries += batch.entries[skipped:]
    return entries


class LogKeys:
    def __init__(self, prefix: str, name: str) -> None:
        base = f"{prefix}{name}/".encode()
        self.claim = base + b"claim"
        self.epoch = base + b"epoch"
        self.end = base + b"end"
        self.trimmed = base + b"trimmed"
        self._batches = base + b"batches"
        self._items = base + b"items/"

    def item(self, key: str) -> bytes:
        return self._items + key.encode()

    def item_key(self, pair: wire.Pair) -> str:
        return pair.key.removeprefix(self._items).decode()

    def put_batch(self, last: int, entries: Sequence[bytes]) -> bytes:
        value = msgspec.msgpack.encode(list(entries))
        kind = b"small" if len(value) <= _SMALL_BYTES else b"large"
        return wire.put(self._key(kind, last), value)

    def get_batches(self, first: int) -> list[bytes]:
        return [
            wire.get(self._key(kind, first), self._key(kind, first + SPAN), limit)
            for kind, limit in _READ_LIMITS.items()
        ]

    def delete_batches(self, after: int, to: int) -> list[bytes]:
        return [
            wire.delete(self._key(kind, after + 1), self._key(kind, to + 1))
            for kind in _READ_LIMITS
        ]

    def watch_batches(self) -> bytes:
        return wire.watch(self._batches + b"/", self._batches + b"0")  # in ASCII, "0" follows "/"

    def _key(self, kind: bytes, last: int) -> bytes:
        return b"%b/%b/%020d" % (self._batches, kind, last)
