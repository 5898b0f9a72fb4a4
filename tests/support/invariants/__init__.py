"""Checks what must hold for a whole state between any two commands.

Each function `of_*` in this package is a rule. A server runs none: they read the whole state, and
an operator must be able to restore a backup that a bug has left with a stale row.
"""

import io
import tarfile
from collections.abc import Iterable

from registry.builtins import register_state
from registry.state.backup.dump import STATE_STOP, read_dump
from registry.state.backup.rows import BadRow, RowReader
from registry.state.indexes import state_index
from registry.state.machine import SCHEMA
from registry.storage.keys import STATE
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch, Reader
from support.invariants import acl, appconfig, catalog, features, state

register_state()
RULES = [
    rule
    for module in (state, catalog, acl, features, appconfig)
    for name, rule in vars(module).items()
    if name.startswith("of_")
]


def assert_state(reader: Reader) -> None:
    """Assert that each row is valid and not from the future, and that the tables agree."""
    rows = RowReader(SCHEMA.modules)
    index = state_index(reader)
    try:
        for key, _ in rows.validate_rows(reader.scan(STATE, STATE_STOP)):
            assert rows.highest_index <= index, f"{key!r} is newer than the state, at {index}"
    except BadRow as error:
        raise AssertionError(error) from error
    for rule in RULES:
        rule(reader)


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
