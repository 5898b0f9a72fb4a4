"""The leader's task: waits until a backup is due, makes it, and records the outcome.

The status is written by compare-and-swap, and old files are deleted only after that succeeded. So
if two leaders overlap, the slower one leaves an extra snapshot and changes nothing else.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import aclosing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from registry.errors import RegistryError
from registry.hooks import PluginContext

from .directory import Directory, sync
from .settings import Settings
from .status import Backup, Failure, Report, Status

#: The key of the `Status` in the plugin's store.
KEY = "status"

ERROR_CHARACTERS_MAX = 500


class Schedule:
    """The backups of one agent."""

    def __init__(self, context: PluginContext) -> None:
        self.context = context
        self._changed = asyncio.Event()
        self._is_requested = False
        #: Whether the cause of a failure may be gone: the settings or the leader are new.
        self._may_retry = False
        #: A failure that the store did not take, by the modify index of the status before it.
        self._unstored: dict[int, Failure] = {}

    def request_backup(self) -> None:
        """Make a backup as soon as the current one, if any, has ended."""
        self._is_requested = True
        self._changed.set()

    def settings_changed(self) -> None:
        self._may_retry = True
        self._changed.set()

    async def report(self) -> Report:
        status, _ = await self._read()
        due_ms = status.due_ms(self.context.settings.interval_s, _now_ms())
        return Report(last=status.last, failure=status.failure, next_time_ms=due_ms)

    async def lead(self, term: int) -> None:
        """Make backups until cancelled."""
        self._may_retry = True
        following = self.context.tasks.supervise(self._follow_status, name="follow status")
        try:
            while True:
                await self._step(term)
        finally:
            following.cancel()
            self._set_gauges(None)

    async def _follow_status(self) -> None:
        """A restore replaces the status, and so may a deposed leader."""
        async for _ in self.context.store.get(KEY).watch():
            self._changed.set()

    async def _step(self, term: int) -> None:
        """Make a backup if one is due. Otherwise wait until that may be so."""
        self._changed.clear()
        status, index = await self._read()
        settings: Settings = self.context.settings
        self._set_gauges(status.last)
        now_ms = _now_ms()
        left_ms = status.due_ms(settings.interval_s, now_ms) - now_ms
        is_urgent = self._is_requested or (self._may_retry and status.failure is not None)
        self._is_requested = self._may_retry = False
        if left_ms and not is_urgent:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), left_ms / 1000)
            return
        directory = Directory(Path(settings.directory), self.context.datacenter)
        try:
            backup = await self._save(directory, term)
            if await self._write(Status(last=backup), index):
                await self._prune(directory, settings.keep, Path(backup.file))
        except (OSError, RegistryError) as error:
            await self._record_failure(error, status, index)

    async def _prune(self, directory: Directory, keep: int, latest: Path) -> None:
        try:
            deleted = await asyncio.to_thread(directory.prune, keep, latest)
        except OSError as error:  # the backup is good, and a retry would only add files
            self.context.logger.error("cannot delete old snapshots: %s", error)
        else:
            self.context.metrics.count("deleted", deleted)

    async def _save(self, directory: Directory, term: int) -> Backup:
        """Write a snapshot, load it on trial, and only then give it its name."""
        context, partial = self.context, directory.partial_path(term)
        time_ms, began_s, size_bytes = _now_ms(), time.monotonic(), 0
        try:
            with await asyncio.to_thread(directory.create_partial, term) as file:
                async with aclosing(context.api.snapshots.save()) as parts:
                    async for part in parts:
                        size_bytes += await asyncio.to_thread(file.write, part)
                await asyncio.to_thread(sync, file)
            index = (await context.api.snapshots.verify(partial)).index
            path = await asyncio.to_thread(directory.publish, partial, time_ms, index)
        finally:
            with suppress(OSError):  # it has its final name, or was never created
                await asyncio.to_thread(partial.unlink)
        context.metrics.count("saved")
        context.metrics.sample("duration_ms", (time.monotonic() - began_s) * 1000)
        context.logger.info("saved a snapshot: file=%s bytes=%d", path, size_bytes)
        return Backup(
            time_ms=time_ms,
            node=context.node_name,
            file=str(path),
            index=index,
            size_bytes=size_bytes,
        )

    async def _record_failure(self, error: Exception, status: Status, index: int) -> None:
        self.context.metrics.count("failed")
        text = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX]
        failure = Failure(time_ms=_now_ms(), node=self.context.node_name, error=text)
        self.context.logger.error("the backup failed: %s", text)
        try:
            await self._write(replace(status, failure=failure), index)
        except (OSError, RegistryError):  # the store may be on the same full disk
            self._unstored = {index: failure}

    async def _read(self) -> tuple[Status, int]:
        """Return the status and its modify index."""
        entry = await self.context.store.get(KEY)
        status, index = Status(), entry.modify_index if entry else 0
        if entry:
            with suppress(msgspec.DecodeError):  # the next backup replaces it
                status = msgspec.json.decode(entry.value, type=Status)
        return replace(status, failure=self._unstored.get(index, status.failure)), index

    async def _write(self, status: Status, index: int) -> bool:
        return await self.context.store.put(KEY, msgspec.json.encode(status), cas=index)

    def _set_gauges(self, last: Backup | None) -> None:
        gauge = self.context.metrics.gauge
        gauge("last_success_timestamp_s", last.time_ms / 1000 if last else math.nan)
        gauge("last_size_bytes", last.size_bytes if last else math.nan)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
