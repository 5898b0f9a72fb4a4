"""Detects an old database primary that comes back after a failover, with outdated data.

The *engine generation* rises with each failover. Each server keeps the highest generation on its
disk, and refuses a database with a lower one.

The engine's own count (`EngineDescription.generation`) starts again when a database is rebuilt from
a dump. So the engine generation is stored in an item, which the dump includes, and rises along with
the engine's count.
"""

import asyncio
import math
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from registry.hooks import LogTrimmed
from registry.raft.shell.disk import DiskLog
from registry.raft.shell.engine.connection import LogConnection

_KEY = "generation"

_FORMER = (
    "{host} is a former primary, or has a backup from before a failover: its generation is "
    "{found}, but the servers have used {highest}. Stop it, and point the settings at the current "
    "primary. If that is lost, name an empty database: the servers fill it"
)


class _Stored(msgspec.Struct, frozen=True):
    of_log: int = 0
    of_engine: int = 0  # the engine's own failover count when this item was written


class EngineGenerations:
    """Tracks one log's generation (failover count). It is 0 if the engine counts no failovers."""

    def __init__(self, engine: LogConnection, disk: DiskLog, sync: Callable[[], None]) -> None:
        """`sync` requests a disk sync, so that even an idle server saves a new generation."""
        self._engine = engine
        self._disk = disk
        self._sync = sync
        self._present = 0
        self._failover_at_s = -math.inf

    @property
    def highest(self) -> int:
        return self._disk.engine_notes.highest_generation

    @property
    def is_new(self) -> bool:
        """Whether there was a failover since this server last found its entries in the engine."""
        return 0 < self._disk.engine_notes.matched_generation < self._present

    @property
    def since_failover_s(self) -> float:
        """Seconds since this server learned of the last failover; infinite if there was none."""
        return asyncio.get_running_loop().time() - self._failover_at_s

    def learn(self, generation: int) -> None:
        if generation > self.highest:
            if self.highest:
                self._failover_at_s = asyncio.get_running_loop().time()
            self._disk.note(replace(self._disk.engine_notes, highest_generation=generation))
            self._sync()

    def matched(self) -> None:
        """Record on disk that the engine has all our entries as of its latest failover."""
        self._disk.note(replace(self._disk.engine_notes, matched_generation=self._present))

    async def validate(self) -> None:
        """Raise `EngineUnavailable` if we reach a database that a failover has replaced."""
        if not (count := (await self._engine.describe()).generation):
            return
        item, version = await self._engine.get_json(_KEY, _Stored)
        if item is None and await self._is_empty():  # `begin` sets an empty database's generation
            return
        stored = item or _Stored()
        found = stored.of_log + max(0, count - stored.of_engine)
        if found < self.highest:
            reason = _FORMER.format(host=self._engine.host, found=found, highest=self.highest)
            raise self._engine.error(reason)
        self._present = found
        self.learn(found)
        if count != stored.of_engine:
            await self._engine.put_json(_KEY, _Stored(found, count), version=version)

    async def begin(self) -> None:
        """Before an empty database is filled, give its log a generation above all earlier ones."""
        if count := (await self._engine.describe()).generation:
            await self._engine.put_json(_KEY, _Stored(self.highest + 1, count))

    async def _is_empty(self) -> bool:
        try:
            return not await self._engine.read(1)
        except LogTrimmed:
            return False
