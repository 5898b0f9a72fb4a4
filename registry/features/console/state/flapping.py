"""Finds flapping checks: checks whose status changes often.

A flapping check hides a problem, because it may be passing at the moment an operator looks. Each
server counts the status changes that it applies, in memory. The counts start again when the server
starts.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final

import msgspec

from registry.state.access import (
    any_token,
    rows_where,
)
from registry.state.access.catalog import (
    may_read_check,
)
from registry.state.base import CommandObserver, Transaction
from registry.state.catalog.records import get_check
from registry.state.memory_query import MemoryQuery, StateMemory
from registry.values.bounded_dict import BoundedDict

#: A check is flapping if its status changed at least this often within the window.
CHANGES_MIN: Final = 4
WINDOW_MS: Final = 10 * 60 * 1000

#: Limits of checks, and of changes for each check, that are kept: 5 MB at most.
CHECKS_MAX: Final = 10_000
CHANGES_MAX: Final = 50

#: Node name and check id, in lower case.
CheckKey = tuple[str, str]


class StatusChanges(CommandObserver):
    """The times of recent status changes by check, ordered by the last change."""

    def __init__(self) -> None:
        self._times = BoundedDict[CheckKey, deque[int]](CHECKS_MAX)

    def observe(self, tx: Transaction) -> None:
        if not tx.status_changes:
            return
        for check in tx.status_changes:
            times = self._times[check] = self._times.get(check, deque(maxlen=CHANGES_MAX))
            times.append(tx.now_ms)
        begin = tx.now_ms - WINDOW_MS
        for check in list(takewhile(lambda each: self._times[each][-1] <= begin, self._times)):
            del self._times[check]

    def flapping(self, now_ms: int) -> list[tuple[CheckKey, list[int]]]:
        """The flapping checks with the times of their changes."""
        begin = now_ms - WINDOW_MS
        found = [
            (check, [at for at in times if at > begin])
            for check, times in self._times.items()
            if len(times) >= CHANGES_MIN
        ]
        return [(check, times) for check, times in found if len(times) >= CHANGES_MIN]


class FlappingCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`changes` counts the changes since `since_ms`, at most `CHANGES_MAX`."""

    node: str
    check_id: str
    name: str
    service_name: str
    changes: int
    since_ms: int


class FlappingChecks(MemoryQuery, tag="flapping-checks", frozen=True, kw_only=True):
    """The checks that are flapping at `now_ms`, those with the most changes first."""

    now_ms: int

    authorize = any_token
    visible = rows_where(may_read_check)

    def find(self, memory: StateMemory, cluster_id: str) -> tuple[int, list[FlappingCheck]]:
        found = [
            FlappingCheck(
                node=check.node,
                check_id=check.check_id,
                name=check.name,
                service_name=check.service_name,
                changes=len(times),
                since_ms=times[0],
            )
            for (node, check_id), times in memory.observers[StatusChanges].flapping(self.now_ms)
            if (check := get_check(memory.reader, node, check_id)) is not None
        ]
        return 0, sorted(found, key=lambda each: (-each.changes, each.node, each.check_id))
