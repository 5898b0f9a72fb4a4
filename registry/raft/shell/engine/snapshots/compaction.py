"""The leader stores snapshots in the engine, and deletes the entries that they replace.

    read the manifest ──> delete other chunks, trim below it ──> wait ──> store a snapshot if due
           ^                                                                       │
           └───────────────────────────────────────────────────────────────────────┘

The engine also accepts `delete` and `trim` from a deposed leader, so these calls must be harmless
however late they arrive. They rely only on a manifest that was read back, and never delete the
chunks of later leaders.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from registry.errors import EngineUnavailable
from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.holder import LeaseHolder
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.snapshots.items import (
    CHUNKS,
    MANIFEST_KEY,
    Manifest,
    epoch_of,
    is_intact,
    is_usable,
    read_manifest,
    write_chunks,
)
from registry.raft.shell.parts import ShellParts
from registry.raft.shell.reports import EngineHealth
from registry.runtime.backoff import Backoff
from registry.values.telemetry.recorder import timed

logger = logging.getLogger("registry.raft")

#: Store a new snapshot only once the bytes appended since the last one reach
#: `snapshot size / _AMPLIFICATION_MAX`. So the cost of snapshots is proportional to the writes,
#: however large the state is.
_AMPLIFICATION_MAX = 2

#: A cluster counts as new if it had at most this many entries when it moved to the engine.
_NEW_CLUSTER_ENTRIES = 32

#: The leader verifies the stored snapshot after this many compaction intervals, to find damage
#: while it can still write a new snapshot.
_INTERVALS_PER_CHECK = 120

#: The first pause after a failure. It doubles, because each attempt may write the whole state.
_RETRY_S = 0.1


class EngineCompaction:
    """Stores snapshots and trims the engine's log during one leadership.

    `until` waits for a condition, which the Raft loop checks after each step.
    """

    def __init__(
        self,
        engine: LogConnection,
        parts: ShellParts,
        core: ExternalLogCore,
        holder: LeaseHolder,
        epoch: int,
        until: Callable[[Callable[[], object]], Awaitable[None]],
    ) -> None:
        self._engine = engine
        self._parts = parts
        self._core = core
        self._holder = holder
        self._epoch = epoch
        self._until = until
        self._stored: Manifest | None = None  # None if the engine has no usable snapshot
        self._former_index = 0  # the index of the previous snapshot
        self._bytes_before = 0  # the local log's `bytes_written` at the stored snapshot
        self._is_tidy = False
        self._checked: Manifest | None = None  # the last snapshot whose checksum was verified
        self._looks = 0  # calls of `_look` since the checksum was verified
        #: Set once entries may be appended. A new cluster must store its first snapshot before.
        self.may_append = asyncio.Event()
        if not core.last_index == core.config.log_generation.seal.index <= _NEW_CLUSTER_ENTRIES:
            self.may_append.set()

    async def run(self, health: EngineHealth) -> None:
        """Store snapshots and trim until cancelled. Failures are shown in `health`, and retried."""
        try:
            await self._work(health)
        finally:
            health.snapshot_error = ""

    async def _work(self, health: EngineHealth) -> None:
        # First apply all entries of earlier leaders. The engine may have trimmed those entries, so
        # a snapshot of an earlier state would leave a gap before the log.
        await self._until(lambda: self._core.applied_index >= self._holder.noop_index - 1)
        interval_s = self._parts.settings.compaction_interval_ms / 1000
        retries = 0
        while not self._core.is_sealed:
            try:
                await self._look()
                if self._stored is not None:
                    self.may_append.set()
                    await self._tidy(self._stored)
                    if not await self._becomes_due(self._stored, interval_s):
                        health.snapshot_error = ""
                        retries = 0
                        continue
                if not await self._store():
                    return
                health.snapshot_error = ""
                retries = 0
            except EngineUnavailable as error:
                health.snapshot_error = error.reason
                logger.warning("could not store a snapshot or trim the log: error=%s", error)
                await asyncio.sleep(Backoff(_RETRY_S, interval_s).pause_s(retries))
                retries += 1

    async def _look(self) -> None:
        """Learn which snapshot the engine has. After a failover it may be an older one again."""
        found = await read_manifest(self._engine)
        log = self._parts.log
        self._looks += 1
        if found is not None and not await self._is_sound(found):
            logger.warning("the snapshot in the log engine is incomplete or corrupt; replacing it")
            found = None
        if found == self._stored:
            return
        self._former_index = self._stored.meta.index if self._stored else 0
        self._stored = found
        self._is_tidy = False
        if found is not None:
            self._holder.stored_index = found.meta.index
            self._bytes_before = log.bytes_written - log.bytes_after(found.meta.index)

    async def _is_sound(self, manifest: Manifest) -> bool:
        engine = self._engine
        is_due = manifest != self._checked or self._looks > _INTERVALS_PER_CHECK
        if (is_due or manifest != self._stored) and not await is_usable(engine, manifest):
            return False
        if is_due:
            if not await is_intact(engine, self._parts, manifest):
                return False
            self._checked = manifest
            self._looks = 0
        return True

    async def _tidy(self, stored: Manifest) -> None:
        """Delete the chunks of other snapshots, and the entries that no server should need."""
        if self._is_tidy:
            return
        await self._delete_chunks_but(stored)
        settings = self._parts.settings
        tail = self._parts.log.index_keeping(settings.trailing_entries, settings.trailing_bytes)
        # Keep the entries that the slowest server lacks, but only back to the previous snapshot,
        # which a server may still be loading.
        index = min(stored.meta.index, tail, max(self._holder.slowest_index(), self._former_index))
        # Keep one more entry, which a server needs to compare its log.
        to = stored.position - (stored.meta.index - index) - 1
        if to > 0:
            await self._engine.trim(to)
        self._is_tidy = index == min(stored.meta.index, tail)

    async def _delete_chunks_but(self, kept: Manifest | None) -> None:
        keys = await self._engine.versions(CHUNKS)
        for key in sorted(set(keys).difference(kept.keys if kept else ())):
            if epoch_of(key) <= self._epoch:
                await self._engine.delete(key)

    async def _becomes_due(self, stored: Manifest, interval_s: float) -> bool:
        """Wait one interval, or less if many bytes arrive. Returns whether a snapshot is due."""
        settings = self._parts.settings
        log = self._parts.log
        worthwhile = self._bytes_before + stored.meta.size // _AMPLIFICATION_MAX
        urgent = max(worthwhile, self._bytes_before + settings.compaction_threshold_bytes)

        def is_urgent() -> bool:
            return log.bytes_written >= urgent and self._core.applied_index > stored.meta.index

        with suppress(TimeoutError):
            async with asyncio.timeout(interval_s):
                await self._until(is_urgent)
        entries = self._core.applied_index - stored.meta.index
        is_long = entries >= settings.compaction_threshold_entries
        return is_urgent() or (is_long and log.bytes_written >= worthwhile)

    async def _store(self) -> bool:
        """Store a snapshot of the applied state. Returns False if we have lost the lease, or the
        cluster is migrating away from this log."""
        engine = self._engine
        parts = self._parts
        former = await engine.get(MANIFEST_KEY)
        # Failed attempts leave chunks, which must not fill the engine.
        await self._delete_chunks_but(await read_manifest(engine))
        if self._core.is_sealed:
            return False
        with timed(parts.recorder, "raft.snapshot.takeSnapshot"):
            cluster_id = self._core.config.cluster_id
            manifest = await write_chunks(engine, parts, cluster_id, self._epoch)
        if manifest is None:
            return False
        if not await self._is_sound(manifest):
            raise engine.error("it has lost a part of the new snapshot, or entries before it")
        await self._publish(manifest, former.version if former else 0)
        meta = manifest.meta
        logger.info("stored a snapshot in the log engine; index=%d bytes=%d", meta.index, meta.size)
        return True

    async def _publish(self, manifest: Manifest, version: int) -> None:
        """Write the manifest, retrying until the engine answers.

        If we gave up and deleted the chunks, an unanswered attempt could still publish a manifest
        that points to them.
        """
        while True:
            with suppress(EngineUnavailable):  # the lease renewals report an outage
                await self._engine.put_json(
                    MANIFEST_KEY, manifest, version=version, epoch=self._epoch
                )
                return
            await asyncio.sleep(_RETRY_S)
