"""The services that this agent has had, and may therefore remove from the catalog without a token.

An id alone would not do: a team can register the id of another's service here, and remove it again.
The file `former-services` has those of the last run, which may be gone from the configuration.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from registry.agent.restart_note import RestartNote
from registry.values.bounded_dict import BoundedDict

FILE_NAME = "former-services"
REMEMBERED_MAX = 4096
#: The names of one id. The catalog keeps an earlier one if it refuses a change.
NAMES_MAX = 4


class FormerServices:
    def __init__(self, data_dir: Path | None) -> None:
        self._note = RestartNote(data_dir, FILE_NAME, dict[str, tuple[str, ...]])
        self._names = BoundedDict[str, tuple[str, ...]](REMEMBERED_MAX)
        self._names.update(self._note.read() or {})

    def names(self, service_id: str) -> tuple[str, ...]:
        return self._names.get(service_id, ())

    def add(self, service_id: str, name: str) -> None:
        """Beyond the limits, the oldest id or name is dropped."""
        self._names[service_id] = tuple(dict.fromkeys((name, *self.names(service_id))))[:NAMES_MAX]

    async def store(self, present: Mapping[str, str]) -> None:
        """Write them, and the `present` services, for the next run."""
        for service_id, name in present.items():
            self.add(service_id, name)
        if self._names:
            await self._note.write(dict(self._names.items()))
