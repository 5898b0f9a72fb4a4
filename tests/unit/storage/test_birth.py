"""The birth time of a store's directory, which distinguishes a copy from the original."""

import os
import shutil
from pathlib import Path

import pytest

from registry.storage.birth_time import born_at
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch


@pytest.fixture
def store(tmp_path: Path) -> Path:
    """The directory of a closed store."""
    directory = tmp_path / "store"
    opened = RocksStore.open(directory)
    batch = Batch()
    batch.put(b"k", b"v")
    opened.write(batch)
    opened.sync()
    opened.close()
    if not born_at(directory):
        pytest.skip("this file system does not record birth times")
    return directory


def test_use_moves_and_new_owners_keep_the_birth_time(store: Path) -> None:
    before = born_at(store)
    opened = RocksStore.open(store)
    opened.sync()
    opened.close()
    for path in (store, *store.iterdir()):
        os.chown(path, os.getuid(), os.getgid())
        os.chmod(path, 0o700)
    moved = store.rename(store.parent / "moved")
    assert born_at(moved) == before


def test_every_copy_has_a_later_birth_time(store: Path) -> None:
    copy = store.parent / "copy"
    shutil.copytree(store, copy)  # keeps times and permissions
    assert copy.stat().st_mtime_ns == store.stat().st_mtime_ns
    assert born_at(copy) > born_at(store)


def test_a_copy_into_an_existing_directory_has_a_later_birth_time(store: Path) -> None:
    """This simulates `rsync` restoring a backup: it replaces the files that have changed."""
    before = born_at(store)
    backup = store.parent / "backup"
    shutil.copytree(store, backup)
    for path in backup.iterdir():
        aside = store / f".{path.name}.aside"
        shutil.copy2(path, aside)
        aside.replace(store / path.name)
    assert born_at(store) > before


def test_a_missing_file_has_no_birth_time(tmp_path: Path) -> None:
    assert born_at(tmp_path / "nothing") == 0
