"""Checks a whole state against the rules that its modules declare (`registry.state.invariants`).

This function is not part of the package, so that no request, command or restore can reach it.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable

from registry.builtins import register_state
from registry.state.backup.dump import STATE_STOP, read_dump
from registry.state.backup.rows import BadRow, RowReader
from registry.state.indexes import state_index
from registry.state.invariants import Invariants
from registry.state.machine import SCHEMA
from registry.state.schema import declared_in
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch, Reader

register_state()
_INVARIANTS = declared_in(SCHEMA.modules, Invariants)


def assert_state(reader: Reader) -> None:
    """Assert that each row is valid and not from the future, and that the tables agree."""
    rows = RowReader(SCHEMA.modules)
    index = state_index(reader)
    try:
        for key, _ in rows.validate_rows(reader.scan(STATE, STATE_STOP)):
            assert rows.highest_index <= index, f"{key!r} is newer than the state, at {index}"
    except BadRow as error:
        raise AssertionError(error) from error
    for invariants in _INVARIANTS:
        invariants.run(reader)


def store_of(rows: Iterable[tuple[bytes, bytes]]) -> MemoryStore:
    batch = Batch()
    for key, value in rows:
        batch.put(key, value)
    store = MemoryStore()
    store.write(batch)
    return store


def state_in(snapshot: bytes) -> Reader:
    """Return the state in an answer of `/v1/snapshot`."""
    with tarfile.open(fileobj=io.BytesIO(snapshot)) as archive:
        dump = archive.extractfile("state.bin")
        assert dump is not None
        return store_of(read_dump([dump.read()]))
