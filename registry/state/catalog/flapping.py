"""Finds flapping checks: checks whose status changes often.

A flapping check hides a problem, because it may be passing at the moment an operator looks. Each
server counts the status changes that it applies, in memory. The counts start again when the server
starts.
"""

from __future__ import annotations

import msgspec

from registry.state.access import (
    any_token,
    rows_where,
)
from registry.state.access.catalog import (
    may_read_check,
)
from registry.state.catalog.records import get_check
from registry.state.memory_query import MemoryQuery, StateMemory


class FlappingCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`changes` counts the changes since `since_ms`, at most `status_changes.CHANGES_MAX`."""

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
            for (node, check_id), times in memory.status_changes.flapping(self.now_ms)
            if (check := get_check(memory.reader, node, check_id)) is not None
        ]
        return 0, sorted(found, key=lambda each: (-each.changes, each.node, each.check_id))
