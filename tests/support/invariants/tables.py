"""Assertions about the rows of one table."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from registry.state.tables import Table, rows_under
from registry.storage.store import Reader

#: The parts of a key in a `Table`.
Parts = tuple[str, ...]


def assert_keyed[T: msgspec.Struct](
    reader: Reader, table: Table[T], key_of: Callable[[T], Parts]
) -> dict[Parts, T]:
    """Assert that each record is stored under its own key, and return the records by key."""
    records = {}
    for row, raw in rows_under(reader, table.prefix):
        record = table.decode(raw)
        stored = table.prefix + row
        assert stored == table.key(*key_of(record)), f"{stored!r} is not the key of its record"
        records[key_of(record)] = record
    return records


def assert_index[T: msgspec.Struct](
    reader: Reader, table: Table[T], expected: Iterable[tuple[Parts, T]]
) -> None:
    """Assert that a table has exactly these rows, and that no two of them share a key."""
    wanted = [(table.key(*parts), record) for parts, record in expected]
    assert_keys(reader, table.prefix, (key.removeprefix(table.prefix) for key, _ in wanted))
    for key, record in wanted:
        stored = table.decode(reader.get(key) or b"")
        assert stored == record, f"{key!r} has {stored}, and should have {record}"


def assert_owned(reader: Reader, table: Table[Any], owners: Iterable[Parts]) -> None:
    """Assert that each row has one of these keys. An owner need not have a row."""
    stored = {table.prefix + row for row, _ in rows_under(reader, table.prefix)}
    stale = stored - {table.key(*parts) for parts in owners}
    assert not stale, f"{min(stale)!r} is stale"


def assert_keys(reader: Reader, table: bytes, expected: Iterable[bytes]) -> None:
    """Assert that the rows under the prefix `table` have exactly these keys."""
    stored = {row for row, _ in rows_under(reader, table)}
    wanted = set(expected)
    assert stored <= wanted, f"{table + min(stored - wanted)!r} is stale"
    assert wanted <= stored, f"{table + min(wanted - stored)!r} is missing"
