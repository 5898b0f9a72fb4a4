"""Matches ids of services and checks regardless of letter case, as the catalog does."""

from registry.values.catalog import fold


class Spellings:
    """Finds a record's id in any letter case. A record keeps the case of its first registration."""

    def __init__(self) -> None:
        self._by_folded: dict[str, str] = {}

    def of(self, given: str) -> str:
        """Return the id of the record that `given` names, or `given` if there is none."""
        return self._by_folded.get(fold(given), given)

    def add(self, record_id: str) -> None:
        self._by_folded[fold(record_id)] = record_id

    def remove(self, record_id: str) -> None:
        self._by_folded.pop(fold(record_id), None)
