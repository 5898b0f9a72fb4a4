"""The catalog ignores the case of ids, so the agent must not hold two that differ only in case."""

from __future__ import annotations

from registry.values.catalog import fold


class Spellings:
    """Finds the id of a record by any spelling. The first spelling lasts as long as the record."""

    def __init__(self) -> None:
        self._by_folded: dict[str, str] = {}

    def of(self, given: str) -> str:
        """Return the id of the record that `given` names, or `given` if there is none."""
        return self._by_folded.get(fold(given), given)

    def add(self, record_id: str) -> None:
        self._by_folded[fold(record_id)] = record_id

    def remove(self, record_id: str) -> None:
        self._by_folded.pop(fold(record_id), None)
