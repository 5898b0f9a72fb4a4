"""Fail open: discovery keeps the last good instances of a service while too few are healthy.

If most instances fail together, the cause is usually a dependency that they all check, and an empty
answer would make the outage total. An instance opts in with `FAIL_OPEN_KEY` in its metadata, which
gives the percentage of instances that must be healthy. The rule depends only on the state, so all
servers agree on it.

An instance is never kept if it is in maintenance, or its node or lease has failed. It must also
have passed before. But a check's history is lost with its record, so if no instance is known to
have passed, it is enough that its checks have run.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.state.catalog.history import history_of
from registry.storage.store import Reader
from registry.storage.throttled import through
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    SERF_CHECK_ID,
    WARNING,
    Check,
    InstanceHealth,
    fail_open_percent,
    is_maintenance_id,
)
from registry.values.leases import LEASE_TYPE

#: When a service fails open, it still excludes instances that had failed more than this long before
#: it fell below its threshold. Later failures probably share one cause, which the checks only
#: noticed at different times.
SAME_CAUSE_MS: Final = 60_000


class Tally(NamedTuple):
    """What the rule needs to know about some instances of a service."""

    percent: int  # the lowest that an instance asks for
    counts: Counter[str]  # of the passing and the warning instances
    critical: list[InstanceHealth]


def tally(rows: Iterable[InstanceHealth]) -> Tally:
    percent = 100
    counts = Counter[str]()
    critical = []
    for row in rows:
        percent = min(percent, _percent(row) or 100)
        if not _is_counted(row):
            continue
        if (status := _status(row)) == CRITICAL:
            critical.append(row)
        else:
            counts[status] += 1
    return Tally(percent, counts, critical)


def mark_failing_open(
    reader: Reader, rows: list[InstanceHealth], among: Iterable[InstanceHealth]
) -> list[InstanceHealth]:
    """Return `rows` with `fails_open` set on the unhealthy instances that discovery still returns.

    `among` yields all instances of their service, also those that the token may not read. It is
    read only if one of `rows` could be marked. Unmarked rows are not copied.
    """
    if not any(map(asks_to_stay, rows)):
        return rows
    return marked(rows, last_good(reader, [tally(among)]))


def marked(
    rows: Iterable[InstanceHealth], is_last_good: Callable[[InstanceHealth], bool]
) -> list[InstanceHealth]:
    return [
        replace(row, fails_open=True) if asks_to_stay(row) and is_last_good(row) else row
        for row in rows
    ]


def _percent(row: InstanceHealth) -> int | None:
    return fail_open_percent(row.service.meta) if row.service.meta else None


def asks_to_stay(row: InstanceHealth) -> bool:
    return bool(_percent(row)) and _status(row) != PASSING and _is_counted(row)


def _status(row: InstanceHealth) -> str:
    statuses = {check.status for check in row.checks}
    return PASSING if statuses <= {PASSING} else CRITICAL if CRITICAL in statuses else WARNING


def last_good(reader: Reader, tallies: Iterable[Tally]) -> Callable[[InstanceHealth], bool]:
    """Return the test for a non-passing instance to keep, from the tallies of all instances.

    If the instances ask for different percentages, the lowest applies.
    """
    percent = 100
    counts = Counter[str]()
    failed_ms = []
    for each in tallies:
        percent = min(percent, each.percent)
        counts.update(each.counts)
        times = (_failed_ms(reader, row) for row in through(reader, each.critical))
        failed_ms += [since_ms for since_ms in times if since_ms is not None]
    if not (counts or failed_ms):
        return _may_have_worked
    lacking = math.ceil((counts.total() + len(failed_ms)) * percent / 100) - counts[PASSING]
    if lacking <= counts[WARNING]:
        return lambda row: lacking > 0 and _status(row) == WARNING
    oldest_ms = sorted(failed_ms)[counts[WARNING] - lacking] - SAME_CAUSE_MS

    def is_last_good(row: InstanceHealth) -> bool:
        if _status(row) == WARNING:
            return True
        return (since_ms := _failed_ms(reader, row)) is not None and since_ms >= oldest_ms

    return is_last_good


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
    return all(each.output for each in row.checks if each.status == CRITICAL)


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
