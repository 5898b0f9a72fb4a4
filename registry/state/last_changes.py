"""`LastChanges`: a bounded record of the keys or names that changed last."""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, Final

#: The limit on the total length of the remembered names.
NAMES_LENGTH_MAX: Final = 4 << 20


class LastChanges:
    """Maps each recently changed key or name to the index of its last change, oldest first."""

    __slots__ = ("_length", "_rows", "_rows_max", "since")

    def __init__(self, since: int, rows_max: int) -> None:
        self._rows_max = rows_max
        #: The table has all changes after this index.
        self.since = since
        self._rows: OrderedDict[Any, int] = OrderedDict()
        self._length = 0

    def note(self, name: str | bytes, index: int) -> None:
        if name not in self._rows:
            self._length += len(name)
        self._rows[name] = index
        self._rows.move_to_end(name)
        while len(self._rows) > self._rows_max or self._length > NAMES_LENGTH_MAX:
            oldest, self.since = self._rows.popitem(last=False)
            self._length -= len(oldest)

    def has_changed(self, name: str | bytes, index: int) -> bool:
        return self._rows.get(name, 0) > index

    def after(self, index: int) -> Iterator[Any]:
        """The names that changed after `index`, latest first."""
        return (name for name, _ in takewhile(lambda row: row[1] > index, self.latest()))

    def latest(self) -> Iterator[tuple[Any, int]]:
        return reversed(self._rows.items())
