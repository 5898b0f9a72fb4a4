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


def unreachable(
    reader: Reader, declared: Iterable[NamedRows], source: Literal["python", "table"] = "table"
) -> Iterator[str]:
    """Yield the title of each record that is not found if names are folded by `source`."""
    for table, keys_of, title_of in declared:
        for _, raw in rows_under(reader, table.prefix):
            if characters.may_fold_differently(raw):
                record = table.decode(raw)
                with characters.using(source):
                    keys = list(keys_of(record))
                if any(reader.get(key) is None for key in keys):
                    yield title_of(record)


def has_keys_of_older_python(store: Store, declared: list[NamedRows]) -> bool:
    """Whether this Python misses some records, while the table finds all. Scans all `declared`."""
    with closing(store.snapshot()) as state:
        return any(unreachable(state, declared, "python")) and not any(unreachable(state, declared))
