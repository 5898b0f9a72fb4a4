"""Snapshot files with any rows and right checksums."""

import io

import msgspec

from registry.agent.snapshot_file import read_archive, write_archive
from registry.runtime.background import Throttle
from registry.state.backup.dump import StateDump, read_dump, write_dump
from registry.state.kv import ENTRIES, KvEntry
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch

Rows = dict[bytes, bytes]


def key_row(key: str, value: bytes = b"", index: int = 1) -> Rows:
    return {ENTRIES + key.encode(): msgspec.msgpack.encode(KvEntry(index, index, 0, 0, "", value))}


def rows_of(archive: bytes) -> Rows:
    with read_archive(io.BytesIO(archive), Throttle()) as state:
        return dict(read_dump([state.read()]))


def dump_of(rows: Rows) -> bytes:
    store = MemoryStore()
    store.replace(Batch(), store.stage(sorted(rows.items())))
    return b"".join(write_dump(store))


def archive_of(rows: Rows) -> bytes:
    with write_archive(
        StateDump(1, 1, iter([dump_of(rows)]), lambda: None), [], Throttle()
    ) as file:
        return file.read()
