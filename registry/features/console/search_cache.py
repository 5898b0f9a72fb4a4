"""Searches in the KV store. The searched text is cached in memory while searches continue."""

from __future__ import annotations

import asyncio
from typing import Final

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.console.state.search import (
    KEY_KINDS,
    UNREAD,
    KvSearch,
    Parts,
    SearchHits,
    forget_changed,
    read_missing,
    search,
)
from registry.server.long_reads import read_on_snapshot
from registry.server.reading.query_cache import QueryCache
from registry.state.kv import table_index
from registry.state.machine import StateMachine
from registry.state.topics import ALL, Topic
from registry.storage.throttled import ThrottledReader

#: The text is dropped after this time without a search.
TTL_S: Final = 60.0

#: How many parts are searched between two looks at the clock. Each part takes 10 to 50 µs.
_PARTS_PER_LOOK: Final = 8

#: If more keys than this have changed, or longer ones together, the whole text is dropped.
CHANGES_MAX: Final = 10_000
CHANGED_BYTES_MAX: Final = 4 << 20

#: The text parts, and the number of the last batch of changes that they include.
_Known = tuple[int, Parts]


class SearchCache(QueryCache):
    """Answers `KvSearch` from one state machine."""

    kind = KvSearch

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._reading = asyncio.Lock()
        self._expiry: asyncio.TimerHandle | None = None
        self._known: _Known = (0, UNREAD)
        self._batches = 0
        #: The batch that last changed each key or tree. Contains all changes after the batch
        #: `_since`. None: no text is cached.
        self._changes: dict[Topic, int] | None = None
        self._since = self._changed_bytes = 0
        machine.topics.listen(self._record_changes)

    async def find(
        self, query: KvSearch, permissions: Permissions = ALL_PERMISSIONS
    ) -> tuple[int, SearchHits]:
        """Return the index and the matches, no older than this call."""
        if permissions.hides_all("key", query.prefix):  # needs no text
            return query.run_as(permissions, self._machine.reader)
        async with self._reading:
            try:
                await self._read()
            finally:
                self._restart_expiry()
        _, parts = self._known

        def find(reader: ThrottledReader) -> tuple[int, SearchHits]:
            paced = reader.throttle.through(parts, items_per_look=_PARTS_PER_LOOK)
            return table_index(reader), search(query, paced, reader, permissions)

        return await read_on_snapshot(self._machine.snapshot(), find)

    async def _read(self) -> None:
        """Update the cached text.

        In the web UI, each typed character cancels the running search. The next search continues
        where it stopped.
        """
        if self._changes is None:
            self._remember_changes()
        assert self._changes is not None, "they are remembered from here on"
        batch, parts = self._known
        if batch < self._since:
            parts = UNREAD
        changed = [topic for topic, last in self._changes.items() if last > batch]
        if not changed and all(part.text is not None for part in parts):
            return
        now = self._batches

        def know(parts: Parts) -> None:
            # This runs in another thread, perhaps after a cancelled search: so set both at once.
            self._known = (now, parts)

        def read(reader: ThrottledReader) -> None:
            read_missing(forget_changed(parts, changed), reader, know)

        await read_on_snapshot(self._machine.snapshot(), read)

    def _record_changes(self, topics: frozenset[Topic]) -> None:
        """A batch of changes has touched these topics."""
        self._batches += 1
        if self._changes is None:
            return
        for topic in topics:
            if topic[0] in KEY_KINDS:
                self._changed_bytes += 0 if topic in self._changes else len(topic[1])
                self._changes[topic] = self._batches
        is_full = len(self._changes) > CHANGES_MAX or self._changed_bytes > CHANGED_BYTES_MAX
        if ALL in topics or is_full:
            self._remember_changes()

    def _remember_changes(self) -> None:
        self._changes, self._since, self._changed_bytes = {}, self._batches, 0

    def _restart_expiry(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(TTL_S, self._forget)

    def _forget(self) -> None:
        self._known, self._changes = (0, UNREAD), None
