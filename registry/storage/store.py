"""The protocol of the ordered byte store that holds all data of a node.

Keys and values are `bytes`; keys are ordered bytewise. Only the event loop's thread may write.
`sync` and `stage` may run in other threads, concurrently with reads and writes. See
`docs/contributors/architecture.md` for the reasons.
"""

from collections.abc import Iterable, Iterator
from typing import Protocol, runtime_checkable


class Batch:
    """An ordered list of changes that become visible and durable atomically.

    Later operations override earlier ones on the same key. `delete_range` covers `start <= key <
    stop`; it has no effect if `start >= stop`.

    An engine reads the list `operations`. Its items are `(Batch.PUT, key, value)`,
    `(Batch.DELETE, key, b"")` and `(Batch.DELETE_RANGE, start, stop)`.
    """

    __slots__ = ("operations",)

    PUT = 0
    DELETE = 1
    DELETE_RANGE = 2

    def __init__(self) -> None:
        self.operations: list[tuple[int, bytes, bytes]] = []

    def put(self, key: bytes, value: bytes) -> None:
        self.operations.append((self.PUT, key, value))

    def delete(self, key: bytes) -> None:
        self.operations.append((self.DELETE, key, b""))

    def delete_range(self, start: bytes, stop: bytes) -> None:
        self.operations.append((self.DELETE_RANGE, start, stop))

    def extend(self, other: Batch) -> None:
        self.operations.extend(other.operations)

    def __len__(self) -> int:
        return len(self.operations)


class Reader(Protocol):
    """Read access to a store, to a snapshot, or to an overlay of unwritten changes."""

    def get(self, key: bytes) -> bytes | None:
        """The value of `key`, or None if missing."""
        ...

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield pairs with `start <= key < stop` (no upper bound if None), ascending or descending.

        Yields at most `limit` pairs. Use up or drop the iterator before the next write to the
        store. Iterators of a snapshot have no such restriction.
        """
        ...


class Snapshot(Reader, Protocol):
    """A consistent view of the whole store at one moment, usable from any thread. It must be
    closed; closing the store closes it too."""

    def close(self) -> None: ...


class Staged(Protocol):
    """Pairs from `Store.stage`, which `Store.replace` can add."""

    def discard(self) -> None:
        """Delete the staged pairs, unless they were added. Blocks; callable from any thread."""
        ...


@runtime_checkable
class Store(Reader, Protocol):
    """A storage engine: keys and values of bytes, in the order of the keys.

    It also has `get` and `scan` of `Reader`. The agent calls these two and `write` on its event
    loop, so they must be fast. Every engine passes `registry.testing.StoreContract`.

    A store must take keys of up to 1 MiB, and values of 4 MiB or more, because clients decide both.
    Before a server first uses a plugin's engine, it tries these sizes on a temporary store, and
    refuses to start if the engine fails.

    No method is `async def`. A closed store raises `StorageError` when it is read or written.
    An exception during a client's read fails that read. `Corrupt`, and an exception at any other
    time, stops the server.
    """

    def write(self, batch: Batch) -> None:
        """Make the batch visible atomically. It is durable only after the next `sync`. After a
        crash an unsynced batch is there completely or not at all, and never without all earlier
        batches.

        Raises `DiskFull` or `StorageError`; the store must then be closed.
        """
        ...

    def sync(self) -> None:
        """Make everything written before the call durable. Blocks; callable from any thread.

        Raises `StorageError`. A failed sync is fatal: the process must stop, and trust only the
        data that it reads back after a restart (R-8).
        """
        ...

    def stage(self, pairs: Iterable[tuple[bytes, bytes]]) -> Staged:
        """Prepare a bulk load: store the pairs separately, so that `replace` can add them quickly.

        The keys must be strictly ascending. `replace` then takes milliseconds for any number of
        pairs. Readers do not see staged pairs, and they are lost when the store is closed. Blocks;
        callable from any thread.

        Raises `DiskFull` or `StorageError`, also for keys out of order. The store stays usable.
        """
        ...

    def replace(self, before: Batch, staged: Staged) -> None:
        """Write `before`, then add the staged pairs. Snapshots, and readers in the writer's thread,
        see this as one change. The staged pairs are used up.

        After a crash in between, `before` may be there alone. Both may become durable without a
        `sync`. As always, no change survives a crash without all earlier ones. Raises the same
        errors as `write`.
        """
        ...

    def snapshot(self) -> Snapshot:
        """A consistent view for reading. Cheap, and does not block writes."""
        ...

    def close(self) -> None:
        """Release files and locks. Does not imply `sync`."""
        ...


def prefix_stop(prefix: bytes) -> bytes | None:
    """The smallest key above all keys that start with `prefix`; None if all bytes are 0xff."""
    trimmed = prefix.rstrip(b"\xff")
    return trimmed[:-1] + bytes([trimmed[-1] + 1]) if trimmed else None


def range_after(
    start: bytes, stop: bytes | None, key: bytes, reverse: bool
) -> tuple[bytes, bytes | None]:
    """The part of a range that a scan has yet to read after `key`."""
    return (start, key) if reverse else (key + b"\x00", stop)


@runtime_checkable
class CachingStore(Protocol):
    """An optional method of a store, through which it gets the setting `storage_cache_mb`."""

    def resize_caches(self, size_bytes: int) -> None:
        """Use about this much memory for caching reads. Called once, after opening."""
        ...
