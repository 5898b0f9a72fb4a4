"""Lists large folders of keys without reading all their entries.

The listing's index is the index of the newest entry below the prefix, which
`registry.state.recent_changes` helps to find. Then no entry has to be decoded, and with a
separator, one key of each subfolder is enough. This module stores nothing.
"""

from functools import partial
from typing import Any, Final, override

from registry.acl.permissions import Permissions
from registry.server.long_reads import FirstSlice, TakesLong, answer_listing
from registry.server.reads.query_cache import QueryCache
from registry.state.key_listings import KvKeys
from registry.state.kv import last_change_index
from registry.state.machine import StateMachine

#: Each listing looks at this many of the latest changes. Only a long listing looks at all of them.
_GLANCE_KEYS: Final = 16


class FolderListings(QueryCache):
    """Answers `KvKeys` with a prefix. It is fast if a key below the prefix changed recently."""

    kind = KvKeys

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._reader = FirstSlice(machine.reader)

    @override
    def covers(self, query: KvKeys, permissions: Permissions) -> bool:
        # Do not search for a hidden prefix: the timing would let a client guess its keys.
        return bool(query.prefix) and not permissions.hides_all("key", query.prefix)

    @override
    async def find(self, query: KvKeys, permissions: Permissions) -> tuple[int, Any]:
        highest = self._highest_index(query.prefix, _GLANCE_KEYS)

        def find_highest() -> None:
            nonlocal highest
            if highest is None:
                highest = self._highest_index(query.prefix, None)

        rows = partial(query.rows_as, permissions, known_highest=lambda: highest)
        return await answer_listing(
            self._machine, KvKeys, rows, takes_pages=True, if_long=find_highest
        )

    def _highest_index(self, prefix: bytes, keys_max: int | None) -> int | None:
        """The index of the last change below the prefix, or None if the latest keys lack it."""
        self._reader.begin()
        recent = self._machine.recent
        highest = 0
        try:
            for count, (key, batch_index) in enumerate(self._reader.through(recent.latest_keys())):
                if highest >= batch_index:
                    break
                if count == keys_max:
                    return None
                if key.startswith(prefix):
                    highest = max(highest, last_change_index(self._reader, key))
        except TakesLong:
            return None
        return highest if highest >= recent.keys_since else None
