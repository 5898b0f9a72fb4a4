"""Validates every row of a backup before it is restored.

Each row must belong to a `Table` or to the `PlainRows` of a module of the schema.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from types import ModuleType
from typing import Any

import msgspec

from registry.errors import Rejected
from registry.state.backup.dump import Pair
from registry.state.cluster import IDENTITY_KEY
from registry.state.data_loss import LOSS_KEY
from registry.state.indexes import APPLIED, INDEXES_KEY, decode_indexes
from registry.state.level import LEVEL_KEY, WRITING_LEVEL
from registry.state.schema import declared_in
from registry.state.tables import PlainRows, ReadRow, Table, validate_index
from registry.storage.keys import STATE, decode_u64
from registry.values.fields.levels import NO_NEED, Need, need_of

_SHOWN_MAX = 200


class BadRow(Rejected):
    """A row is invalid, or its table is unknown."""

    def __init__(self, table: str, key: bytes, reason: str) -> None:
        self.table = table
        self.key = key
        name = key.replace(b"\x00\x00", b"/").rstrip(b"/").decode("utf-8", "backslashreplace")
        super().__init__(f'table "{table}", row "{name[:_SHOWN_MAX]}": {reason}')


class RowReader:
    """Validates rows, and notes their highest index and the feature level that they need."""

    def __init__(self, families: Sequence[ModuleType]) -> None:
        self.highest_index = 0
        self._applied_index = 0
        self.need = NO_NEED
        self._level = 1
        self._has_identity = False
        self._was_restored = False
        self._tables: dict[bytes, ReadRow] = {}
        for rows in declared_in(families, PlainRows):
            self._tables.update(rows.readers)
        for table in declared_in(families, Table):
            self._tables[table.prefix] = partial(self._read_record, table)

    @property
    def has_old_level(self) -> bool:
        """Whether the rows are from a version below `WRITING_LEVEL`.

        Consul's data has no level and no identity. A restore gives it the identity at once, and the
        level a moment later, so a snapshot can be saved in between.
        """
        if self._level == 1 and self._was_restored:
            return False
        return self._has_identity and self._level < WRITING_LEVEL

    def validate_rows(self, pairs: Iterable[Pair]) -> Iterator[Pair]:
        """Validate each (key, value) pair and yield it. Raises `BadRow` at the first bad one."""
        for key, value in pairs:
            end = key.find(b"\x00\x00") + 2
            read = self._tables.get(key[:end])
            if read is None:
                raise _bad_row(key, end, "this version has no such table")
            try:
                for index in (read(key[end:], value), self._state_index(key, value)):
                    validate_index(index)
                    self.highest_index = max(self.highest_index, index)
            except (ValueError, msgspec.MsgspecError) as error:
                raise _bad_row(key, end, str(error)) from error
            if key == LEVEL_KEY:
                self._level = decode_u64(value)
                self.need = max(self.need, Need(self._level, "this snapshot"))
            elif key == IDENTITY_KEY:
                self._has_identity = True
            elif key == LOSS_KEY:
                self._was_restored = True
            yield key, value

    def _state_index(self, key: bytes, value: bytes) -> int:
        """Return the backup's applied index, as far as the rows up to this one reveal it.

        That index is the row `APPLIED` plus the offset in the row `INDEXES_KEY`, which comes later.
        """
        if key == APPLIED:
            self._applied_index = decode_u64(value)
        offset = decode_indexes(value).offset if key == INDEXES_KEY else 0
        return self._applied_index + offset

    def _read_record(self, table: Table[Any], key: bytes, value: bytes) -> int:
        key.decode()
        record = table.decode(value)
        # A snapshot converted from Consul stores no feature level, so derive it from the records.
        if (need := need_of(record)) is not NO_NEED:
            self.need = max(self.need, need)
        validate_index(getattr(record, "create_index", 0))
        return getattr(record, "modify_index", 0)


def _bad_row(key: bytes, table_end: int, reason: str) -> BadRow:
    table = key[len(STATE) : table_end - 2].decode("utf-8", "backslashreplace")
    return BadRow(table, key[table_end:], reason)
