"""The age of a server's state after a restart, until the server hears a leader again.

Consensus does not know that age, and so refuses stale reads. The file `views` of a server has no
views, but the time of its last contact.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from pathlib import Path

from registry.agent.views.saving import AT_ONCE, CHANGED, CONFIRMED, Saver
from registry.agent.views.stored import StoredViews, ViewFile
from registry.agent.views.view import AGE_S_MIN
from registry.errors import StorageError
from registry.raft.shell.reports import NEVER_MS
from registry.runtime.background import in_background
from registry.runtime.tasks import task_group
from registry.server.consensus import Consensus
from registry.server.reading.cache_validator import CacheValidator
from registry.state import cluster
from registry.state.acl.grants import PERMISSIONS_TOPIC
from registry.state.acl.tables import acl_index
from registry.state.catalog.records import WARM_TOPIC
from registry.state.recent import LEADERSHIP
from registry.state.topics import ALL, Topic, table_topic
from registry.storage.store import Store

_CATALOG = tuple(map(table_topic, ("nodes", "services", "checks")))
_SAVED_AFTER = frozenset({LEADERSHIP, PERMISSIONS_TOPIC, cluster.TOPIC, *_CATALOG})
#: These decide whether the state may answer at all: it has lost records, or has them again.
_SAVED_AT_ONCE = frozenset({ALL, WARM_TOPIC})


class LastContact:
    def __init__(
        self, data_dir: Path, store: Store, server: CacheValidator, consensus: Consensus
    ) -> None:
        self._file, self._machine, self._consensus = ViewFile(data_dir), server.machine, consensus
        self._store, self._reads = store, server.reads
        self._at_s: float | None = None
        self.saver = Saver(self._save)
        server.machine.topics.listen(self._note_changes)

    def age_s(self) -> float | None:
        """None if consensus decides: a leader was heard, or nothing vouches for the state."""
        if self._at_s is None:
            return None
        if self._consensus.is_refusing or self._consensus.last_contact_ms() < NEVER_MS:
            self._at_s = None
            return None
        return max(AGE_S_MIN, time.monotonic() - self._at_s)

    async def load(self) -> None:
        if owner := self._owner():
            stored = await in_background(partial(self._file.read, owner))
            if acl_index(self._machine.reader) >= stored.position:  # else it has lost a revocation
                self._at_s = stored.contact_at_s

    async def run(self) -> None:
        async with task_group() as group:
            group.create_task(self.saver.run())
            while True:
                self.saver.request(CHANGED)
                await asyncio.sleep(CONFIRMED.pause_s_min)

    def _note_changes(self, topics: frozenset[Topic]) -> None:
        if not _SAVED_AT_ONCE.isdisjoint(topics):
            self.saver.request(AT_ONCE)
        elif not _SAVED_AFTER.isdisjoint(topics):
            self.saver.request(CHANGED)

    def _owner(self) -> str:
        return cluster.cluster_identity(self._machine.reader).id

    async def _save(self) -> int:
        owner, contact_ms = self._owner(), self._consensus.last_contact_ms()
        if not owner or contact_ms >= NEVER_MS:
            return 0
        is_whole = self._reads.records_lost_at_s is None
        at_s = time.monotonic() - contact_ms / 1000 if is_whole else None
        stored = StoredViews(acl_index(self._machine.reader), contact_at_s=at_s)
        try:
            # Consensus syncs its log. The state after the last entry would wait for the next one.
            await asyncio.to_thread(self._store.sync)
        except StorageError as cause:
            self._reads.failures.publish(cause)
            return 0
        return await in_background(partial(self._file.write, owner, stored), is_urgent=True)
