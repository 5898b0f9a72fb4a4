"""Remembers which keys were written last, in the tables that kept pages have read."""

import threading
from collections.abc import Iterable
from itertools import islice

from registry.state.last_changes import LastChanges
from registry.storage.keys import table_of
from registry.storage.store import Batch

#: How many keys are remembered for each table, at about 200 bytes each.
KEYS_MAX = 5_000


class WrittenKeys:
    """The state machine calls `note`. Any thread may call the other methods."""

    def __init__(self, index: int) -> None:
        #: The index of the last batch.
        self.index = index
        self._lock = threading.Lock()
        self._tables: dict[bytes, LastChanges] = {}

    def follow(self, tables: Iterable[bytes]) -> None:
        """Remember the writes to these tables from now on."""
        with self._lock:
            for table in tables:
                if table not in self._tables:
                    self._tables[table] = LastChanges(self.index, KEYS_MAX)

    def note(self, batch: Batch, index: int) -> None:
        """Record a batch that was just written. A deleted range makes earlier writes unknown."""
        with self._lock:
            self.index = index
            tables = self._tables
            for kind, key, stop in batch.operations:
                if kind == Batch.DELETE_RANGE:
                    for table in tables:
                        if table_of(key) <= table < stop:
                            tables[table] = LastChanges(index, KEYS_MAX)
                elif (changes := tables.get(table_of(key))) is not None:
                    changes.note(key, index)

    def knows(self, index: int, tables: Iterable[bytes]) -> bool:
        """Whether all writes to these tables after `index` are known."""
        return all(self._tables[table].since <= index for table in tables)

    def after(self, index: int, tables: frozenset[bytes], count_max: int) -> set[bytes] | None:
        """Return the keys written after `index`, or None if they are unknown or too many."""
        keys: set[bytes] = set()
        with self._lock:
            if not self.knows(index, tables):
                return None
            for table in tables:
                keys.update(islice(self._tables[table].after(index), count_max + 1 - len(keys)))
        return keys if len(keys) <= count_max else None

    def latest(self, prefix: bytes, count_max: int | None) -> tuple[list[tuple[bytes, int]], int]:
        """Look for a prefix in the last `count_max` keys of its table, which must be followed.

        Returns the keys with the index of their last batch, newest first, and the index after
        which no write is missing.
        """
        with self._lock:
            changes = self._tables[table_of(prefix)]
            rows = changes.latest()
            found = [row for row in islice(rows, count_max) if row[0].startswith(prefix)]
            return found, max(changes.since, next(rows, (b"", 0))[1])
