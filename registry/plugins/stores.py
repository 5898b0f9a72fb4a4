"""Wraps the store of a plugin's engine, so that each of its exceptions is a `StorageError`.

The state machine refuses a command that raises an exception, because all servers raise it alike.
That does not hold for an exception of one server's store. A `StorageError` stops that server
instead, so that its state never differs from the others'.
"""

from collections.abc import Callable, Iterable, Iterator

from registry.errors import Corrupt, DiskFull, PluginStoreError, RegistryError, StorageError
from registry.plugins.record import PluginRecord
from registry.storage.store import Batch, CachingStore, Snapshot, Staged, Store

#: These errors are no fault of the plugin, and have their own remedies.
_WITH_REMEDY = (DiskFull, Corrupt)


class _IsolatedReader[Wrapped: (Store, Snapshot)]:
    """The methods that a store and its snapshots share. They run in the caller's thread."""

    def __init__(self, wrapped: Wrapped, record: PluginRecord, hook: str) -> None:
        self._wrapped: Wrapped = wrapped
        self._record = record
        self._hook = hook

    def get(self, key: bytes) -> bytes | None:
        return self._call(self._wrapped.get, key)

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        try:
            yield from self._wrapped.scan(start, stop, reverse=reverse, limit=limit)
        except _WITH_REMEDY:
            raise
        except Exception as error:
            raise self._failed(error) from error

    def close(self) -> None:
        self._call(self._wrapped.close)

    def _call[T](
        self,
        method: Callable[..., T],
        *arguments: object,
        allowed: tuple[type[Exception], ...] = _WITH_REMEDY,
    ) -> T:
        try:
            return method(*arguments)
        except allowed:
            raise
        except Exception as error:
            raise self._failed(error) from error

    def _failed(self, error: Exception) -> StorageError:
        if isinstance(error, StorageError):  # a part of the contract, so it needs no traceback
            return PluginStoreError(f"plugin {self._record.name}: {error}")
        return PluginStoreError(str(self._record.failed(self._hook, error)))


class IsolatedStore(_IsolatedReader[Store]):
    """A plugin's `Store`. It is also a `CachingStore`."""

    def write(self, batch: Batch) -> None:
        self._call(self._wrapped.write, batch)

    def sync(self) -> None:
        self._call(self._wrapped.sync)

    def stage(self, pairs: Iterable[tuple[bytes, bytes]]) -> Staged:
        # Reading `pairs` runs our code, which raises if a snapshot is damaged or no longer needed.
        return self._call(self._wrapped.stage, pairs, allowed=(RegistryError,))

    def replace(self, before: Batch, staged: Staged) -> None:
        self._call(self._wrapped.replace, before, staged)

    def snapshot(self) -> Snapshot:
        return _IsolatedReader(self._call(self._wrapped.snapshot), self._record, self._hook)

    def resize_caches(self, size_bytes: int) -> None:
        if isinstance(self._wrapped, CachingStore):
            self._call(self._wrapped.resize_caches, size_bytes)
