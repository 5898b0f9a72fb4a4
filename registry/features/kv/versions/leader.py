"""The leader's task that does the pending work on versions, and trims them when they are due."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass
from typing import Final

from registry.features.kv.versions.recording import WORK_TOPIC, TidyVersions, next_work_ms
from registry.features.kv.versions.storage import STATUS, Status
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import now_ms
from registry.server.host import ReplicatedState, try_write
from registry.storage.store import Reader

logger = logging.getLogger("registry.kv")

_ACTION: Final = "clean up key versions"
_RETRY_S: Final = 5.0
#: Versions that expire within this time are dropped by one command.
_GATHER_S: Final = 1.0
#: Versions that are overdue by more than this suggest a wrong clock. They stay for `DOUBT_S`.
_OVERDUE_S_MAX: Final = 3600.0
DOUBT_S: Final = 24 * 3600.0


@dataclass(slots=True)
class WorkTimer:
    """Says when work is due, so that a jump of the clock drops no versions."""

    _age_ms_max: int = 0  # the limit at the last look
    _doubt_ends_s: float | None = None

    def wait_s(self, reader: Reader, wall_ms: int, monotonic_s: float) -> float | None:
        """The time until the next look: 0 if work is due, None if no time brings any."""
        before_ms = self._age_ms_max
        self._age_ms_max = (STATUS.get(reader, "all") or Status()).limits.age_ms_max
        if self._age_ms_max < before_ms:  # an operator has made them overdue
            self._doubt_ends_s = monotonic_s
        if (due_ms := next_work_ms(reader)) == 0:
            return 0.0  # this work does not depend on the time
        left_s = None if due_ms is None else (due_ms - wall_ms) / 1000
        if left_s is None or left_s >= -_OVERDUE_S_MAX:
            self._doubt_ends_s = None
            return None if left_s is None else max(0.0, left_s)
        if self._doubt_ends_s is None:
            self._doubt_ends_s = monotonic_s + DOUBT_S
        return max(0.0, self._doubt_ends_s - monotonic_s)


async def tidy(state: ReplicatedState) -> None:
    """Run until cancelled. Sleeps while no work is due."""
    timer = WorkTimer()
    while True:
        with state.machine.topics.waiting((WORK_TOPIC,)) as changed:
            wait_s = timer.wait_s(state.machine.reader, now_ms(), time.monotonic())
            if wait_s is None:
                await changed.event.wait()
            elif wait_s:
                await is_set_within(changed.event, wait_s + _GATHER_S)
            elif not await try_write(state.propose(TidyVersions()), logger, _ACTION):
                await is_set_within(changed.event, _RETRY_S)
