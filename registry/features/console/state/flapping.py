"""Lists flapping checks: checks whose status changes often.

A flapping check hides a problem, because it may be passing at the moment an operator looks.
"""

from __future__ import annotations

import msgspec

from registry.state.access import any_token, rows_where
from registry.state.access.catalog import may_read_check
from registry.state.base import Query
from registry.state.catalog.history import FLAPPING_WINDOW_MS, flapping_checks
from registry.storage.store import Reader


class FlappingCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`changes` counts the changes since `since_ms`, as far as the check's history has them."""

    node: str
    check_id: str
    name: str
    service_name: str
    changes: int
    since_ms: int


class FlappingChecks(Query, tag="flapping-checks", frozen=True, kw_only=True):
    """The checks that are flapping at `now_ms`, those with the most changes first."""

    now_ms: int

    authorize = any_token
    visible = rows_where(may_read_check)

    def run(self, reader: Reader) -> tuple[int, list[FlappingCheck]]:
        found = [
            FlappingCheck(
                node=check.node,
                check_id=check.check_id,
                name=check.name,
                service_name=check.service_name,
                changes=len(times),
                since_ms=times[0],
            )
            for check, history in flapping_checks(reader, self.now_ms)
            if (times := history.changes_within(FLAPPING_WINDOW_MS, self.now_ms))
        ]
        return 0, sorted(found, key=lambda each: (-each.changes, each.node, each.check_id))
