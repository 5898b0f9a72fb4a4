"""Restores the entries that an engine has lost, by appending them from the local log."""

import asyncio
import logging

from registry.raft.external_log.core import ExternalLogCore
from registry.raft.external_log.holder import BATCH_ENTRIES
from registry.raft.shell.engine import records
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.snapshots.items import MANIFEST_KEY

logger = logging.getLogger("registry.raft")

#: While writing placeholders for compacted entries (gap records), trim the engine's log after this
#: many, so that they cannot fill the engine.
_GAP_RECORDS_MAX = 1 << 16


class Refill:
    """One attempt to restore lost entries. If interrupted, it leaves a valid, shorter log."""

    def __init__(
        self, core: ExternalLogCore, engine: LogConnection, holder: str, epoch: int, lease_s: float
    ) -> None:
        self._core = core
        self._engine = engine
        self._holder = holder
        self._epoch = epoch
        self._lease_s = lease_s
        self._offset = (
            core.config.log_generation.seal.index - 1
        )  # log index = engine position + offset

    async def run(self, end: int, checksum: int) -> None:
        """Append our entries after the engine's last record at `end`. Raises `AppendRefused`."""
        log = self._core.log
        clock = asyncio.get_running_loop().time
        first = self._offset + end + 1
        trimmed = end
        renewed_s = clock()
        has_gap = False
        while self._offset + end < log.last_index:
            batch = self._records_after(end, checksum)
            if records.is_gap(batch[0]) and not has_gap:
                # The engine's log will lack entries after its snapshot, which makes the snapshot
                # useless. The next leader stores a new one.
                await self._engine.delete(MANIFEST_KEY)
                has_gap = True
            await self._engine.append(self._epoch, end + 1, batch)
            end = end + len(batch)
            checksum = records.checksum_of(batch[-1])
            if records.is_gap(batch[0]) and end >= trimmed + _GAP_RECORDS_MAX:
                await self._engine.trim(trimmed := end - 1)
            if clock() > renewed_s + self._lease_s / 4:
                renewed_s = clock()
                await self._engine.claim(self._holder, self._lease_s)
        if first <= log.last_index:
            logger.warning(
                "appended entries again that the log engine had lost: host=%s first=%d last=%d",
                self._engine.host,
                first,
                log.last_index,
            )

    def _records_after(self, end: int, checksum: int) -> list[bytes]:
        """Encode our next entries after position `end`. Compacted entries become placeholders."""
        log = self._core.log
        index = self._offset + end + 1
        if not end:
            return [records.first_record(self._core.config.log_generation.name)]
        if index < log.first_index:
            indexes = range(index, min(index + BATCH_ENTRIES, log.first_index))
            return records.encode_gap([(each, log.term(each) or 0) for each in indexes], checksum)
        stop = min(index + BATCH_ENTRIES, log.last_index + 1)
        entries = log.entries(index, stop, self._core.config.max_append_bytes)
        return records.encode_records(entries, checksum)
