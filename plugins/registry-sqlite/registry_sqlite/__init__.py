"""A storage engine for the registry: one SQLite database, readable with any SQLite tool."""

from pathlib import Path
from typing import TYPE_CHECKING

from registry.hooks import StorageEngine, hookimpl

if TYPE_CHECKING:
    from .store import SqliteStore


def open_store(directory: Path) -> SqliteStore:
    from .store import SqliteStore  # imported here: only servers on this engine load SQLite

    return SqliteStore.open(directory)


@hookimpl
def registry_storage_engines() -> list[StorageEngine]:
    return [StorageEngine(name="sqlite", open=open_store)]
