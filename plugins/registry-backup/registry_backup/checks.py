"""Finds out whether the last backup could be restored: for `status` and `backup verify`."""

import asyncio
import os
from pathlib import Path

from registry.errors import RegistryError
from registry.hooks import Finding, PluginContext
from registry.plugin_api import SnapshotInfo

from .status import Status, Verification

#: How long one call waits for a dry-run restore. Calls time out after 10 s, so the caller asks
#: again.
WAIT_S = 3.0
#: A backup is overdue after two intervals and this time.
GRACE_S = 60.0

_AGAIN = "run `registry backup now`."


def warning(text: str, remedy: str) -> Finding:
    return Finding(severity="warning", text=text, remedy=remedy)


def schedule_findings(status: Status, interval_s: float, now_ms: int) -> list[Finding]:
    """Return warnings if the last backup failed, is missing or is overdue. Reads no file."""
    found = []
    last = status.last
    if failure := status.failure:
        text = f"The last backup failed on {failure.node}: {failure.error}."
        found.append(warning(text, f"Check that it can write to the directory, and {_AGAIN}"))
    if last is None:
        return found or [warning("There is no backup yet.", "See `registry backup status`.")]
    if (age_s := (now_ms - last.time_ms) / 1000) > 2 * interval_s + GRACE_S:
        text = f"The last backup is {age_s:.0f} s old, but one is due every {interval_s:.0f} s."
        found.append(warning(text, f"Check the leader's log, disk and clock, and {_AGAIN}"))
    return found


class Checker:
    """Verifies snapshot files in background tasks, since a large file can outlast a request."""

    def __init__(self, context: PluginContext) -> None:
        self._context = context
        #: Caches the last verification: the file's `_version_of`, and its info or the error text.
        self._known: tuple[object, SnapshotInfo | str] = (None, "")
        self._reading: asyncio.Task[None] | None = None
        self._restoring: asyncio.Task[Verification] | None = None

    async def remember(self, file: str, info: SnapshotInfo) -> None:
        """Note a file that has just been verified."""
        self._known = await _version_of(file), info

    async def findings(self, file: str) -> list[Finding]:
        """Return the problems of a snapshot file. It is read only if it has changed."""
        if not (error := await self._error(file)):
            return []
        return [
            warning(
                f"The last backup, {file}, cannot be restored: {error}.", f"To replace it, {_AGAIN}"
            )
        ]

    async def restore(self, file: str, *, is_new: bool) -> Verification | None:
        """Test restoring `file`, or wait for the test in progress.

        Returns None if there is no result within `WAIT_S`. Only `is_new` repeats a finished test.
        """
        if self._restoring is None or (is_new and self._restoring.done()):
            self._restoring = self._context.tasks.create_task(self._restore(file), name="restore")
        done, _ = await asyncio.wait([self._restoring], timeout=WAIT_S)
        return done.pop().result() if done else None

    async def _restore(self, file: str) -> Verification:
        await self._read(file, restore=True)
        try:
            error = await self._error(file)
        except RegistryError as failure:
            error = f"its secrets keys were not checked: {failure}"
        return Verification(node=self._context.node_name, file=file, error=error)

    async def _error(self, file: str) -> str:
        while await _version_of(file) != self._known[0]:
            if self._reading is None or self._reading.done():
                self._reading = self._context.tasks.create_task(self._read(file), name="read")
            done, _ = await asyncio.wait([self._reading])  # a timeout leaves the task running
            done.pop().result()
        if isinstance(found := self._known[1], str):
            return found
        return await self._context.api.snapshots.keys_error(found)

    async def _read(self, file: str, *, restore: bool = False) -> None:
        version = await _version_of(file)
        snapshots = self._context.api.snapshots
        try:
            self._known = version, await snapshots.verify(Path(file), restore=restore)
        except (OSError, RegistryError) as error:
            self._known = version, str(error)


async def _version_of(file: str) -> object:
    try:
        found = await asyncio.to_thread(os.stat, file)
    except OSError as error:
        return file, error.errno
    return file, found.st_size, found.st_ctime_ns
