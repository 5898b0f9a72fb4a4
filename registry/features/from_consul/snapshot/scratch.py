"""A temporary ordered store, which moves from memory to disk when it grows.

It is SQLite's temporary database: a private file in TMPDIR that is gone when the store is closed.
Client agents convert snapshots too, and have no storage engine.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager

from registry.errors import StorageError
from registry.storage.store import Batch

_PAGE_BYTES = 16 << 10
_CACHE_KIB = 16 << 10


class ScratchStore:
    """Implements `registry.storage.store.Reader`, for one thread."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def get(self, key: bytes) -> bytes | None:
        row = self._database.execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchone()
        return None if row is None else bytes(row[0])

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        below = "" if stop is None else "AND key < :stop"
        order = "DESC" if reverse else ""
        return self._database.execute(
            f"SELECT key, value FROM rows WHERE key >= :start {below} ORDER BY key {order} "
            "LIMIT :limit",
            {"start": start, "stop": stop, "limit": -1 if limit is None else limit},
        )

    def write(self, batch: Batch) -> None:
        """Write a batch. It must not repeat a key, or delete a range."""
        changes = batch.operations
        run = self._database.executemany
        assert all(kind != Batch.DELETE_RANGE for kind, _, _ in changes)
        run("REPLACE INTO rows VALUES (?, ?)", (row[1:] for row in changes if row[0] == Batch.PUT))
        run("DELETE FROM rows WHERE key = ?", (row[1:2] for row in changes if row[0] != Batch.PUT))


@contextmanager
def scratch_store(size_bytes_max: int) -> Iterator[ScratchStore]:
    """Yield an empty store. Raises `StorageError` if the store or the disk gets full."""
    database = sqlite3.connect("")
    try:
        database.executescript(
            f"PRAGMA page_size = {_PAGE_BYTES}; PRAGMA cache_size = -{_CACHE_KIB};"
            f"PRAGMA max_page_count = {size_bytes_max // _PAGE_BYTES};"
            "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;"
            "CREATE TABLE rows (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;"
        )
        yield ScratchStore(database)
    except sqlite3.OperationalError as error:
        raise StorageError(
            f"cannot convert the snapshot: {error}; it needs room in the directory TMPDIR, "
            f"and may take {size_bytes_max >> 20} MiB at most"
        ) from error
    finally:
        database.close()
