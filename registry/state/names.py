"""Finds the rows whose keys another Python has folded, and chooses the tables for a state.

Below `TABLE_LEVEL`, a server folded names with its Python's own tables. From that level on, all
servers use `registry.characters`, and no longer find a row whose key has another form.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import Any, Final, Literal, NamedTuple

from registry import characters
from registry.state.tables import Table, rows_under
from registry.storage.store import Reader, Store

#: The feature level from which `apply` uses the table of `registry.characters`.
TABLE_LEVEL: Final = 4


class NamedRows(NamedTuple):
    """Declares a table whose records are found by folded names, and which an operator can delete.

    Records that are deleted with such a record, such as coordinates, need no declaration.
    """

    table: Table[Any]
    #: Returns the store keys of all rows that lead to a record, including its own row.
    keys_of: Callable[[Any], Iterable[bytes]]
    #: Describes a record for an operator, as in `node "a"`.
    title_of: Callable[[Any], str]


def unreachable(reader: Reader, declared: Iterable[NamedRows]) -> Iterator[str]:
    """Yield the title of each record that the table's folding does not find."""
    for rows, key, record in _unusual_records(reader, declared):
        keys = _keys(rows, record, "table")
        if key not in keys or any(reader.get(each) is None for each in keys):
            yield rows.title_of(record)


def has_keys_of_older_python(store: Store, declared: list[NamedRows]) -> bool:
    """Whether this Python misses some records, while the table finds all. Scans all `declared`."""
    with closing(store.snapshot()) as state:
        found = _unusual_records(state, declared)
        differ = any(_keys(rows, it, "python") != _keys(rows, it, "table") for rows, _, it in found)
        return differ and not any(unreachable(state, declared))


def _unusual_records(
    reader: Reader, declared: Iterable[NamedRows]
) -> Iterator[tuple[NamedRows, bytes, Any]]:
    for rows in declared:
        for key, raw in rows_under(reader, rows.table.prefix):
            if characters.may_fold_differently(raw):
                yield rows, rows.table.prefix + key, rows.table.decode(raw)


def _keys(rows: NamedRows, record: object, source: Literal["python", "table"]) -> list[bytes]:
    with characters.using(source):
        return list(rows.keys_of(record))
