"""Fail open: discovery keeps the last good instances of a service while too few are healthy.

If most instances fail together, the cause is usually a dependency that they all check, and an empty
answer would make the outage total. An instance opts in with `FAIL_OPEN_KEY` in its metadata, which
gives the percentage of instances that must be healthy. The rule depends only on the state, so all
servers agree on it.

An instance is never kept if it is in maintenance, or its node or lease has failed. It must also
have passed before. But a check's history is lost with its record, so if no instance is known to
have passed, it is enough that its checks have run.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from registry.state.catalog.history import history_of
from registry.storage.store import Reader
from registry.values.catalog import (
    CRITICAL,
    FAIL_OPEN_KEY,
    PASSING,
    SERF_CHECK_ID,
    Check,
    InstanceHealth,
    Service,
    fail_open_percent,
    is_maintenance_id,
)
from registry.values.leases import LEASE_TYPE

#: When a service fails open, it still excludes instances that had failed more than this long before
#: it fell below its threshold. Later failures probably share one cause, which the checks only
#: noticed at different times.
SAME_CAUSE_MS: Final = 60_000


def may_fail_open(services: Iterable[Service]) -> bool:
    return any(each.meta and FAIL_OPEN_KEY in each.meta for each in services)


def mark_failing_open(reader: Reader, rows: list[InstanceHealth]) -> list[InstanceHealth]:
    """Return `rows` with `fails_open` set on the unhealthy instances that discovery still returns.

    `rows` must be all instances of one service. If they ask for different percentages, the lowest
    applies. Unmarked rows are not copied.
    """
    asking = {
        at: percent
        for at, row in enumerate(rows)
        if (meta := row.service.meta) and (percent := fail_open_percent(meta))
    }
    if not asking:
        return rows
    kept = _last_good(reader, rows, min(asking.values())) & asking.keys()
    return [replace(row, fails_open=True) if at in kept else row for at, row in enumerate(rows)]


def _last_good(reader: Reader, rows: list[InstanceHealth], percent: int) -> set[int]:
    """Return the positions of the non-passing instances to keep, if fewer than `percent` pass."""
    passing = 0
    warning = set[int]()
    failed_ms = dict[int, int]()
    for at, row in enumerate(rows):
        if not _is_counted(row):
            continue
        statuses = {check.status for check in row.checks}
        if statuses <= {PASSING}:
            passing += 1
        elif CRITICAL not in statuses:
            warning.add(at)
        elif (since_ms := _failed_ms(reader, row)) is not None:
            failed_ms[at] = since_ms
    if not (passing or warning or failed_ms):
        return {at for at, row in enumerate(rows) if _may_have_worked(row)}
    lacking = math.ceil((passing + len(warning) + len(failed_ms)) * percent / 100) - passing
    if lacking <= 0:
        return set()
    if lacking <= len(warning):
        return warning
    broke_ms = sorted(failed_ms.values())[len(warning) - lacking]
    return warning | {
        at for at, since_ms in failed_ms.items() if since_ms >= broke_ms - SAME_CAUSE_MS
    }


def _is_final(check: Check) -> bool:
    """Whether a failure of this check excludes the instance even when the service fails open."""
    is_liveness = check.check_id == SERF_CHECK_ID or check.type == LEASE_TYPE
    return is_liveness or is_maintenance_id(check.check_id)


def _is_counted(row: InstanceHealth) -> bool:
    """Whether an instance counts toward the healthy percentage, and so may fail open."""
    failing = (each for each in row.checks if each.status == CRITICAL)
    return not any(map(_is_final, failing))


def _may_have_worked(row: InstanceHealth) -> bool:
    """Whether an instance may fail open when none of the instances is known to have worked.

    Its critical checks must have run at least once, which their output shows.
    """
    return _is_counted(row) and all(each.output for each in row.checks if each.status == CRITICAL)


def _failed_ms(reader: Reader, row: InstanceHealth) -> int | None:
    """When a critical instance failed, in ms since 1970. None if it may never have worked."""
    times = []
    for check in row.checks:
        if check.status != CRITICAL:
            continue
        history = history_of(reader, check)
        if history is None or not history.changes_ms:
            return None
        times.append(history.since_ms)
    return min(times)
