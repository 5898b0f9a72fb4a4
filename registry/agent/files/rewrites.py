"""Tells a deleted file from one that a tool deletes and writes again, as `git checkout` does."""

import os
import time
from collections.abc import Collection
from contextlib import suppress
from time import sleep

#: A missing file counts as deleted once its directory has been unchanged for this long.
QUIET_S = 1.0

#: How often watchfiles takes the notifications of the operating system.
_STEP_MS = 20


def returns_soon(missing: Collection[str], read_at_s: float) -> bool:
    """Whether one of the files that a reading at this wall-clock time has missed is there again.

    It blocks for up to `QUIET_S`, and only if the file's directory has just changed.
    """
    changed_s = 0.0
    directories = {os.path.dirname(name) or "." for name in missing}
    for directory in directories:
        with suppress(OSError):
            changed_s = max(changed_s, os.stat(directory).st_ctime)
    if changed_s < read_at_s - QUIET_S:
        return False
    wait = _Wait(missing, min(QUIET_S, changed_s + QUIET_S - time.time()))
    if wait.remaining_s() > 0 and not wait.has_returned():
        wait.run(directories)
    return wait.has_returned()


class _Wait:
    """Waits for a notification that one of the files is back."""

    def __init__(self, missing: Collection[str], limit_s: float) -> None:
        self._missing = missing
        self._until_s = time.monotonic() + limit_s
        self._has_begun = False

    def remaining_s(self) -> float:
        return max(0.0, self._until_s - time.monotonic())

    def has_returned(self) -> bool:
        return any(map(os.path.isfile, self._missing))

    def run(self, directories: Collection[str]) -> None:
        from watchfiles import watch  # imported here, so that the agent opens its ports sooner

        try:
            for _ in watch(
                *directories,
                watch_filter=None,
                debounce=_STEP_MS,
                step=_STEP_MS,
                stop_event=self,
                recursive=False,
            ):
                if self.has_returned():
                    return
        except Exception:  # watchfiles raises many types, as on a host at its limits for inotify
            sleep(self.remaining_s())

    def is_set(self) -> bool:
        """Tell watchfiles to stop. The first call finds a file that came back before the watch."""
        is_first, self._has_begun = not self._has_begun, True
        return not self.remaining_s() or (is_first and self.has_returned())
