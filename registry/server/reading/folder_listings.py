"""Lists large folders of keys without reading all their entries.

The listing's index is the index of the newest entry below the prefix, which `registry.state.recent`
helps to find. Then no entry has to be decoded, and with a separator, one key of each subfolder is
enough. This module stores nothing.
"""

from contextlib import suppress
from functools import partial
from typing import Any, override

from registry.acl.permissions import Permissions
from registry.server.long_reads import FirstSlice, TakesLong, answer_listing
from registry.server.reading.query_cache import QueryCache
from registry.state.key_listings import KvKeys
from registry.state.kv import last_change_index
from registry.state.machine import StateMachine


class FolderListings(QueryCache):
    """Answers `KvKeys` with a prefix. It is fast if a key below the prefix changed recently."""

    kind = KvKeys

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._reader = FirstSlice(machine.reader)

    @override
    def covers(self, query: KvKeys, permissions: Permissions) -> bool:
        return bool(query.prefix)

    @override
    async def find(self, query: KvKeys, permissions: Permissions) -> tuple[int, Any]:
        highest: int | None = None

        def find_highest() -> None:
            nonlocal highest
            with suppress(TakesLong):
                highest = self._highest_index(query.prefix)

        rows = partial(query.rows_as, permissions, known_highest=lambda: highest)
        return await answer_listing(
            self._machine, KvKeys, rows, takes_pages=True, if_long=find_highest
        )

    def _highest_index(self, prefix: bytes) -> int | None:
        """The index of the last change below the prefix, or None. Raises `TakesLong`."""
        self._reader.begin()
        recent = self._machine.recent
        highest = 0
        for key, batch_index in self._reader.through(recent.latest_keys()):
            if highest >= batch_index:
                break
            if key.startswith(prefix):
                highest = max(highest, last_change_index(self._reader, key))
        return highest if highest >= recent.keys_since else None
