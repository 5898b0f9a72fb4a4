"""The engine fulfils the contract of storage engines, and reports damaged files clearly."""

import contextlib
import os
import sys
from pathlib import Path

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_sqlite import store as module
from registry_sqlite.store import SqliteStore

from registry.errors import Corrupt, Locked
from registry.storage import Batch
from registry.testing.storage import StoreContract, own, put


class TestSqliteStore(StoreContract):
    engine = "registry_sqlite:open_store"


def test_a_second_open_raises_locked(tmp_path: Path) -> None:
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        with pytest.raises(Locked, match="in use by another process"):
            SqliteStore.open(tmp_path)
        put(store, (b"k", b"the first one goes on"))


def test_a_damaged_file_raises_a_one_line_error(tmp_path: Path) -> None:
    (tmp_path / "store.db").write_bytes(b"no database at all" * 100)
    with pytest.raises(Corrupt, match="restore the directory from a backup") as caught:
        SqliteStore.open(tmp_path)
    assert "\n" not in str(caught.value)
    assert str(tmp_path) in str(caught.value)


def test_sync_makes_the_log_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Killing a process cannot show this, because the kernel keeps unsynced writes."""
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        put(store, (b"k", b"v"))
        synced: list[int] = []
        monkeypatch.setattr(os, "fsync", lambda file: synced.append(os.fstat(file).st_ino))
        store.sync()
        assert (tmp_path / "store.db-wal").stat().st_ino in synced


def test_the_log_is_moved_into_the_database(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_BYTES", 100_000)
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        for number in range(400):
            put(store, (b"%d" % (number % 7), b"%04d" % number * 250))
            store.sync()
        # The log starts again from its beginning instead of growing.
        assert (tmp_path / "store.db-wal").stat().st_size < 300_000
        assert (tmp_path / "store.db").stat().st_size > 8000


def test_after_a_burst_not_every_sync_moves_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_BYTES", 100_000)
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        checkpoints: list[str] = []
        store._checkpoints.set_trace_callback(checkpoints.append)
        for key, size in [(b"burst", 200_000), (b"a", 1), (b"b", 1), (b"c", 1)]:
            put(store, (key, bytes(size)))
            store.sync()
        assert len(checkpoints) == 1


def test_unused_staged_pairs_are_deleted_at_the_next_start(tmp_path: Path) -> None:
    store = SqliteStore.open(tmp_path)
    store.stage([(b"k", b"v")])
    store.close()
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        assert list(tmp_path.glob("staged-*")) == []
        assert own(store.scan(b"")) == []


def test_a_failed_write_is_rolled_back(tmp_path: Path) -> None:
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        batch = Batch()
        batch.put(b"a", b"1")
        batch.operations.append((Batch.PUT, b"b", object()))  # type: ignore[arg-type]
        with pytest.raises(Exception, match="type"):
            store.write(batch)
        assert own(store.scan(b"")) == []
        put(store, (b"c", b"1"))


def test_a_checkpoint_and_a_write_hold_one_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "CHECKPOINT_BYTES", 0)
    with contextlib.closing(SqliteStore.open(tmp_path)) as store:
        held = {}
        for connection in (store._connection, store._checkpoints):
            connection.set_trace_callback(lambda sql: held.update({sql: store._changing.locked()}))
        batch = Batch()
        batch.put(b"key", b"value")
        store.write(batch)
        store.sync()
        assert (held["COMMIT"], held["PRAGMA wal_checkpoint(PASSIVE)"]) == (True, True)
