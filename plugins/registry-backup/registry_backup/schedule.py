"""The leader's task: waits until a backup is due, makes it, and records the outcome.

The status is written by compare-and-swap, and old files are deleted only after that succeeded. So
if two leaders overlap, the slower one leaves an extra snapshot and changes nothing else.
"""

import asyncio
import math
import time
from contextlib import aclosing, suppress
from pathlib import Path
from typing import BinaryIO

import msgspec
from msgspec.structs import replace

from registry.errors import RegistryError, Rejected
from registry.hooks import Finding, PluginContext

from .checks import WAIT_S, Checker, schedule_findings
from .directory import Directory, sync
from .settings import Settings
from .status import Backup, Failure, Report, Status, Verification

#: The key of the `Status` in the plugin's store.
KEY = "status"

ERROR_CHARACTERS_MAX = 500


class Schedule:
    """Makes the scheduled backups while this agent is the leader, and reports on them."""

    def __init__(self, context: PluginContext[Settings]) -> None:
        self.context = context
        self.is_leading = False
        self._checker = Checker(context)
        #: The last file that this agent wrote, and the monotonic time of its last regular backup.
        self._own_file, self._regular_s = "", -math.inf
        self._changed = asyncio.Event()
        self._is_requested = self._is_saving = False
        #: Whether to retry a failed backup at once, because the settings or the leader have
        #: changed.
        self._may_retry = False
        #: A backup failure that could not be written to the store. The key is the modify index of
        #: the stored status, so that the failure is ignored once that status changes.
        self._unstored: dict[int, Failure] = {}

    def request_backup(self) -> int:
        """Make a backup as soon as the current one, if any, has ended. Returns the time now."""
        self._is_requested = True
        self._changed.set()
        return _now_ms()

    def settings_changed(self) -> None:
        self._may_retry = True
        self._changed.set()

    async def report(self) -> Report:
        status, _ = await self._read()
        due_ms = status.due_ms(self.context.settings.interval_s, _now_ms())
        return Report(last=status.last, failure=status.failure, next_time_ms=due_ms)

    async def inspect(self) -> Report:
        """Return the report, including any problems found in the last backup's file."""
        report = await self.report()
        if report.last is None or report.failure:
            return report
        try:
            async with asyncio.timeout(WAIT_S):
                found = await self.findings()
        except (OSError, RegistryError) as error:
            reason = str(error) or "no result yet; ask again"
            return replace(report, problems=(f"The last backup is not checked: {reason}",))
        return replace(report, problems=tuple(f"{it.text} {it.remedy}" for it in found))

    async def findings(self) -> list[Finding]:
        status, _ = await self._read()
        found = schedule_findings(status, self.context.settings.interval_s, _now_ms())
        # Skip the file check during a backup: a new leader may not have the previous file.
        if status.last is None or self._is_saving:
            return found
        return found + await self._checker.findings(status.last.file)

    async def verify(self, *, is_new: bool) -> Verification | None:
        """Test restoring the last backup. Returns None while the test is still running."""
        status, _ = await self._read()
        if status.last is None:
            raise Rejected("there is no backup yet; see `registry backup status`")
        return await self._checker.restore(status.last.file, is_new=is_new)

    async def lead(self, term: int) -> None:
        """Make backups until cancelled."""
        self._may_retry = self.is_leading = True
        self._own_file = ""  # other leaders may have made newer backups
        following = self.context.tasks.supervise(self._follow_status, name="follow status")
        try:
            while True:
                await self._step(term)
        finally:
            self.is_leading = False
            following.cancel()
            self._set_gauges(None)

    async def _follow_status(self) -> None:
        """Watch the stored status, which a restore or a deposed leader may replace."""
        async for _ in self.context.store.get(KEY).watch():
            self._changed.set()

    async def _step(self, term: int) -> None:
        """Make a backup if it is due. Otherwise wait for the due time or for a change."""
        self._changed.clear()
        status, index = await self._read()
        settings = self.context.settings
        self._set_gauges(status.last)
        now_ms = _now_ms()
        left_ms = status.due_ms(settings.interval_s, now_ms) - now_ms
        is_urgent = self._is_requested or (self._may_retry and status.failure is not None)
        # A clock jump or a restore can make a backup due too soon. Mark such a backup as "extra",
        # so that it does not push regular backups out of the directory.
        is_early = time.monotonic() - self._regular_s < settings.interval_s / 2
        is_extra = is_early or (left_ms > 0 and status.failure is None)
        self._is_requested = self._may_retry = False
        directory = Directory(Path(settings.directory), self.context.datacenter)
        if left_ms and not is_urgent and not await self._is_outdated(status, directory):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), left_ms / 1000)
            return
        self._is_saving = True
        try:
            backup = await self._save(directory, term, is_extra=is_extra)
            if await self._write(Status(last=backup), index):
                await self._prune(directory, settings.keep, Path(backup.file))
        except (OSError, RegistryError) as error:
            await self._record_failure(error, status, index)
        finally:
            self._is_saving = False

    async def _is_outdated(self, status: Status, directory: Directory) -> bool:
        """Whether a backup is needed because the directory's newest file is not the last backup.

        An operator would restore the newest file, so it must be current. It is outdated if another
        server made the last backup on its own disk, or if the cluster has been restored since.
        """
        if status.last is None or status.failure or status.last.file == self._own_file:
            return False
        return not await asyncio.to_thread(directory.is_newest, Path(status.last.file))

    async def _prune(self, directory: Directory, keep: int, latest: Path) -> None:
        try:
            deleted = await asyncio.to_thread(directory.prune, keep, latest)
        except OSError as error:  # the backup is good, and a retry would only add files
            self.context.logger.error("cannot delete old snapshots: %s", error)
        else:
            self.context.metrics.count("deleted", deleted)

    async def _save(self, directory: Directory, term: int, *, is_extra: bool) -> Backup:
        """Write a snapshot, test that it loads, and only then give the file its final name."""
        context = self.context
        partial = directory.partial_path(term)
        time_ms = _now_ms()
        began_s = time.monotonic()
        size_bytes = 0
        try:
            with await _create_partial(directory, term) as file:
                async with aclosing(context.api.snapshots.save()) as parts:
                    async for part in parts:
                        await context.api.snapshots.validate_room(partial.parent, len(part))
                        size_bytes += await asyncio.to_thread(file.write, part)
                await asyncio.to_thread(sync, file)
            info = await context.api.snapshots.verify(partial)
            path = await asyncio.to_thread(
                directory.publish, partial, time_ms, info, is_extra=is_extra
            )
        finally:
            with suppress(OSError):  # the partial file may be renamed already, or never created
                await asyncio.to_thread(partial.unlink)
        self._own_file, self._regular_s = str(path), self._regular_s if is_extra else began_s
        await self._checker.remember(str(path), info)
        context.metrics.count("saved")
        context.metrics.sample("duration_ms", (time.monotonic() - began_s) * 1000)
        context.logger.info("saved a snapshot: file=%s bytes=%d", path, size_bytes)
        return Backup(
            time_ms=time_ms,
            node=context.node_name,
            file=str(path),
            index=info.index,
            size_bytes=size_bytes,
        )

    async def _record_failure(self, error: Exception, status: Status, index: int) -> None:
        self.context.metrics.count("failed")
        text = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX]
        failure = Failure(time_ms=_now_ms(), node=self.context.node_name, error=text)
        self.context.logger.error("the backup failed: %s", text)
        try:
            await self._write(replace(status, failure=failure), index)
        except OSError, RegistryError:  # the store may be on the same full disk
            self._unstored = {index: failure}

    async def _read(self) -> tuple[Status, int]:
        """Return the status and its modify index."""
        entry = await self.context.store.get(KEY)
        status = Status()
        index = entry.modify_index if entry else 0
        if entry:
            with suppress(msgspec.DecodeError):  # the next backup replaces an unreadable status
                status = msgspec.json.decode(entry.value, type=Status)
        return replace(status, failure=self._unstored.get(index, status.failure)), index

    async def _write(self, status: Status, index: int) -> bool:
        return await self.context.store.put(KEY, msgspec.json.encode(status), cas=index)

    def _set_gauges(self, last: Backup | None) -> None:
        gauge = self.context.metrics.gauge
        gauge("last_success_timestamp_s", last.time_ms / 1000 if last else math.nan)
        gauge("last_size_bytes", last.size_bytes if last else math.nan)


async def _create_partial(directory: Directory, term: int) -> BinaryIO:
    """Create the partial file in a thread. If cancelled, wait for the file and close it."""
    creating = asyncio.get_running_loop().run_in_executor(None, directory.create_partial, term)
    try:
        await asyncio.wait([creating])
    except asyncio.CancelledError:
        with suppress(OSError):
            (await creating).close()
        raise
    return creating.result()


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
