"""The storage engine: one SQLite table of keys and values, in write-ahead mode.

    DIRECTORY/store.db       pairs(key BLOB PRIMARY KEY, value BLOB)
    DIRECTORY/store.db-wal   writes since the last checkpoint
    DIRECTORY/lock           locked by the process that uses the directory

A batch is one transaction. When `write` returns, it is in the write-ahead log but not yet durable,
because SQLite syncs only at checkpoints with `synchronous=NORMAL`. `sync` runs in another thread:
it makes the log durable with `fsync`, and runs the checkpoints. A `write` waits only for a
checkpoint. SQLite compares blobs byte by byte, which is the order that stores must have.

A snapshot is a read transaction on its own connection. Staged pairs go to a separate database file.
`replace` copies them in the same transaction as the deletions, so even a crash leaves all of them
or none. The protocol does not require that.
"""

import errno
import fcntl
import os
import sqlite3
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, override

from registry.errors import Corrupt, DiskFull, Locked, StorageError
from registry.hooks import Batch, Staged, check_format

#: Size of the log, in bytes, above which `sync` moves it into the database.
CHECKPOINT_BYTES = 16 << 20

#: Number of rows that a scan fetches at once.
_FETCH_ROWS = 256

_STAGE_ROWS = 1000

_CREATE = "CREATE TABLE IF NOT EXISTS pairs(key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID"
_PUT = "INSERT INTO pairs VALUES(?, ?) ON CONFLICT(key) DO UPDATE SET value = excluded.value"
_DELETE = "DELETE FROM pairs WHERE key = ?"
_DELETE_RANGE = "DELETE FROM pairs WHERE key >= ? AND key < ?"


class _View:
    """Reads through one connection, until it is closed."""

    def __init__(self, connection: sqlite3.Connection, directory: Path) -> None:
        self._connection: sqlite3.Connection | None = connection
        self._directory = directory

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            raise StorageError(f"the store in {self._directory} or its snapshot is closed")
        return self._connection

    def get(self, key: bytes) -> bytes | None:
        try:
            row = self._open().execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        except sqlite3.Error as error:
            raise self._failed(error) from error
        return None if row is None else bytes(row[0])

    def scan(
        self,
        start: bytes,
        stop: bytes | None = None,
        *,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        query = "SELECT key, value FROM pairs WHERE key >= ?"
        arguments: list[Any] = [start]
        if stop is not None:
            query += " AND key < ?"
            arguments.append(stop)
        query += " ORDER BY key DESC" if reverse else " ORDER BY key"
        if limit is not None:
            query += " LIMIT ?"
            arguments.append(limit)
        try:
            cursor = self._open().execute(query, arguments)
        except sqlite3.Error as error:
            raise self._failed(error) from error
        return self._rows(cursor)

    def _rows(self, cursor: sqlite3.Cursor) -> Iterator[tuple[bytes, bytes]]:
        cursor.arraysize = _FETCH_ROWS
        try:
            while rows := cursor.fetchmany():
                yield from rows
        except sqlite3.Error as error:
            raise self._failed(error) from error
        finally:
            with suppress(sqlite3.ProgrammingError):  # the connection has been closed
                cursor.close()

    def _failed(self, error: sqlite3.Error) -> StorageError:
        return failure(self._directory, error)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class _Snapshot(_View):
    """A read transaction. Closing it removes it from the store's list."""

    def __init__(self, connection: sqlite3.Connection, store: SqliteStore) -> None:
        super().__init__(connection, store.directory)
        self._store = store
        # SQLite fixes a transaction's view at its first read, so read a row right away.
        connection.execute("BEGIN")
        connection.execute("SELECT 1 FROM pairs LIMIT 1").fetchone()

    @override
    def close(self) -> None:
        super().close()
        self._store.forget(self)


class _StagedPairs:
    """Key-value pairs in a separate database file, until `replace` copies them into the store."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def discard(self) -> None:
        self.path.unlink(missing_ok=True)


class SqliteStore(_View):
    """A `Store` in one SQLite database. Create it with `open`."""

    def __init__(self, directory: Path, lock: IO[bytes]) -> None:
        self.directory = directory
        self._path = directory / "store.db"
        self._lock = lock
        self._snapshots: set[_Snapshot] = set()
        self._staged = 0
        self._syncing = threading.Lock()
        #: Keeps writes and checkpoints apart: before SQLite 3.51.3, they can damage the database.
        self._changing = threading.Lock()
        super().__init__(_connect(self._path), directory)
        self._checkpoints = _connect(self._path)
        self._log: int | None = None

    @classmethod
    def open(cls, directory: Path) -> SqliteStore:
        """Open the store in `directory`, and create it if needed. Raises `StorageError`."""
        try:
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)  # values may be secret
            lock = _locked(directory)
        except OSError as error:
            raise StorageError(
                f"data directory {directory}: {error.strerror}; choose one that this user can "
                "write to, with -data-dir"
            ) from error
        try:
            store = cls(directory, lock)
        except sqlite3.Error as error:
            lock.close()
            raise failure(directory, error) from error
        try:
            store._begin()
            check_format(store, directory)
        except BaseException:
            store.close()
            raise
        return store

    def _begin(self) -> None:
        for path in self.directory.glob("staged-*.db*"):
            path.unlink()
        try:
            self._open().execute(_CREATE)
        except sqlite3.Error as error:
            raise self._failed(error) from error
        self._log = os.open(f"{self._path}-wal", os.O_RDONLY)
        _sync_directory(self.directory)

    def write(self, batch: Batch) -> None:
        try:
            connection = self._open()
            with self._changing, _transaction(connection):
                _apply(connection, batch)
        except sqlite3.Error as error:
            raise self._failed(error) from error

    def sync(self) -> None:
        self._open()
        with self._syncing:
            log = self._log
            if log is None:
                raise StorageError(f"the store in {self.directory} is closed")
            try:
                os.fsync(log)
                if os.fstat(log).st_size > CHECKPOINT_BYTES:
                    # Snapshots can prevent a complete checkpoint; a later one does the rest.
                    with self._changing:
                        self._checkpoints.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
            except OSError as error:
                kind = DiskFull if error.errno == errno.ENOSPC else StorageError
                text = f"data directory {self.directory}: cannot sync: {error.strerror}"
                raise kind(text) from error
            except sqlite3.Error as error:
                raise self._failed(error) from error

    def stage(self, pairs: Iterable[tuple[bytes, bytes]]) -> Staged:
        self._open()
        self._staged += 1
        path = self.directory / f"staged-{self._staged}.db"
        staged = _StagedPairs(path)
        try:
            connection = sqlite3.connect(path, isolation_level=None)
            try:
                connection.execute("PRAGMA journal_mode=OFF")
                connection.execute("PRAGMA synchronous=OFF")
                connection.execute(_CREATE)
                with _transaction(connection):
                    for rows in _ordered_rows(pairs):
                        connection.executemany("INSERT INTO pairs VALUES(?, ?)", rows)
            finally:
                connection.close()
        except sqlite3.Error as error:
            staged.discard()
            raise self._failed(error) from error
        except BaseException:
            staged.discard()
            raise
        return staged

    def replace(self, before: Batch, staged: Staged) -> None:
        assert isinstance(staged, _StagedPairs)
        connection = self._open()
        try:
            connection.execute("ATTACH ? AS staged", (str(staged.path),))
            try:
                with self._changing, _transaction(connection):
                    _apply(connection, before)
                    connection.execute(
                        "INSERT INTO main.pairs SELECT key, value FROM staged.pairs WHERE true "
                        "ON CONFLICT(key) DO UPDATE SET value = excluded.value"
                    )
            finally:
                connection.execute("DETACH staged")
        except sqlite3.Error as error:
            raise self._failed(error) from error
        staged.discard()

    def snapshot(self) -> _Snapshot:
        self._open()
        try:
            snapshot = _Snapshot(_connect(self._path), self)
        except sqlite3.Error as error:
            raise self._failed(error) from error
        self._snapshots.add(snapshot)
        return snapshot

    def forget(self, snapshot: _Snapshot) -> None:
        self._snapshots.discard(snapshot)

    @override
    def close(self) -> None:
        if self._connection is None:
            return
        for snapshot in list(self._snapshots):
            snapshot.close()
        super().close()
        with self._syncing:
            self._checkpoints.close()
            if self._log is not None:
                os.close(self._log)
                self._log = None
        self._lock.close()


def _connect(path: Path) -> sqlite3.Connection:
    """Open a connection with manual transactions, for use by one thread at a time."""
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=NORMAL")
        connection.execute("PRAGMA wal_autocheckpoint=0")
        # Shrink the log after a checkpoint. Otherwise its size makes every `sync` run another.
        connection.execute(f"PRAGMA journal_size_limit={CHECKPOINT_BYTES}")
        connection.execute("PRAGMA cache_size=-16384")
    except sqlite3.Error:
        connection.close()
        raise
    return connection


def _apply(connection: sqlite3.Connection, batch: Batch) -> None:
    for kind, key, value in batch.operations:
        if kind == Batch.PUT:
            connection.execute(_PUT, (key, value))
        elif kind == Batch.DELETE:
            connection.execute(_DELETE, (key,))
        else:
            connection.execute(_DELETE_RANGE, (key, value))


@contextmanager
def _transaction(connection: sqlite3.Connection) -> Iterator[None]:
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    except BaseException:
        with suppress(sqlite3.Error):  # SQLite may already have rolled back
            connection.execute("ROLLBACK")
        raise


def _ordered_rows(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield lists of pairs. Raises `StorageError` if the keys do not ascend."""
    previous: bytes | None = None
    rows: list[tuple[bytes, bytes]] = []
    for pair in pairs:
        if previous is not None and pair[0] <= previous:
            raise StorageError("the keys to be staged are not in order")
        previous = pair[0]
        rows.append(pair)
        if len(rows) >= _STAGE_ROWS:
            yield rows
            rows = []
    yield rows


def failure(directory: Path, error: sqlite3.Error) -> StorageError:
    """Convert an SQLite error to a `StorageError` with advice for the user."""
    where = f"data directory {directory}"
    code = getattr(error, "sqlite_errorcode", None)
    if code == sqlite3.SQLITE_FULL:
        return DiskFull(f"{where}: no room left on the device; make room and start again")
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return Corrupt(
            f"{where}: the database is corrupt ({error}): restore the directory from a backup, "
            "or empty it and rejoin as a new server"
        )
    return StorageError(f"{where}: {error}")


def _locked(directory: Path) -> IO[bytes]:
    """Open and lock the lock file. Closing it releases the lock."""
    lock = (directory / "lock").open("ab")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        lock.close()
        raise Locked(
            f"data directory {directory}: in use by another process; stop that one, or choose "
            "another directory with -data-dir"
        ) from error
    return lock


def _sync_directory(directory: Path) -> None:
    """Make the names of new files durable."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
