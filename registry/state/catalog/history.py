"""The history of each check: since when it has its status, its downtime, and its last changes.

    catalog.check-history   node, check id -> CheckHistory

A history has a bounded size and is deleted with its check. A check imported from Consul has no
history until its status changes.
"""

import math
from typing import Any, Final

import msgspec

from registry.state.base import CatalogListener, Transaction
from registry.state.catalog.records import fold
from registry.state.tables import Table
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, SERF_CHECK_ID, Check, Node
from registry.values.health.capacity import CheckPast
from registry.values.text.times import time_of

HOUR_MS: Final = 3_600_000
#: Availability covers the current hour and this many before it.
_HOURS: Final = 24

#: A check is flapping if its status changed at least this often within the window.
FLAPPING_CHANGES_MIN: Final = 4
FLAPPING_WINDOW_MS: Final = 10 * 60 * 1000

#: How many timestamps of status changes a history keeps.
CHANGES_MAX: Final = 50

#: A new check is critical until its first result. If that result comes within this time, the wait
#: does not count as downtime.
START_MS_MAX: Final = 5 * 60 * 1000


def day_start_ms(now_ms: int) -> int:
    """The start of the 24-hour window for availability, rounded down to a full hour."""
    return (now_ms // HOUR_MS - _HOURS) * HOUR_MS


class CheckHistory(msgspec.Struct, frozen=True, array_like=True):
    """When a check's status changed, and how long it was critical. Times are ms since 1970."""

    first_ms: int  # when the history began
    since_ms: int  # when the check got its status
    changes_ms: tuple[int, ...] = ()  # the last changes of the status, oldest first
    #: Hour since 1970 -> milliseconds spent critical in that hour, up to `since_ms`.
    down_ms: dict[int, int] = {}

    def changes_within(self, window_ms: int, now_ms: int) -> list[int]:
        return [at for at in self.changes_ms if at > now_ms - window_ms]

    def is_flapping(self, now_ms: int) -> bool:
        last = self.changes_ms[-FLAPPING_CHANGES_MIN:]
        return len(last) == FLAPPING_CHANGES_MIN and last[0] > now_ms - FLAPPING_WINDOW_MS

    def past(self, status: str, now_ms: int) -> CheckPast:
        """Summarize availability and downtime up to `now_ms`. `status` is the current status."""
        known_ms = now_ms - max(self.first_ms, day_start_ms(now_ms))
        down_ms = sum(self._downtime(status, now_ms).values())
        # Ignore the first change of status: a new check starts as critical without having failed.
        has_failed = down_ms > 0 and len(self.changes_ms) > 1
        return CheckPast(
            since=time_of(self.since_ms),
            availability=(
                max(0.0, 1 - down_ms / known_ms) if known_ms > 0 else float(status != CRITICAL)
            ),
            downtime_s=math.ceil(down_ms / 1000),
            flapping=self.is_flapping(now_ms),
            recovered=status == PASSING and has_failed and self.since_ms > now_ms - HOUR_MS,
        )

    def ended(self, status: str, now_ms: int) -> CheckHistory:
        """Return the history after the check has left `status` at `now_ms`."""
        changes_ms = (*self.changes_ms[1 - CHANGES_MAX :], now_ms)
        return CheckHistory(self.first_ms, now_ms, changes_ms, self._downtime(status, now_ms))

    def _downtime(self, status: str, now_ms: int) -> dict[int, int]:
        last = now_ms // HOUR_MS
        first = last - _HOURS
        down_ms = {hour: ms for hour, ms in self.down_ms.items() if first <= hour <= last}
        if status == CRITICAL and self.since_ms < now_ms:
            for hour in range(max(first, self.since_ms // HOUR_MS), last + 1):
                ms = min(now_ms, (hour + 1) * HOUR_MS) - max(self.since_ms, hour * HOUR_MS)
                down_ms[hour] = min(HOUR_MS, down_ms.get(hour, 0) + ms)
        return down_ms


_HISTORIES: Final = Table("catalog.check-history", CheckHistory)


def history_of(reader: Reader, check: Check) -> CheckHistory | None:
    return _HISTORIES.get(reader, fold(check.node), fold(check.check_id))


def past_of(reader: Reader, check: Check, now_ms: int) -> CheckPast:
    history = history_of(reader, check)
    return history.past(check.status, now_ms) if history else CheckPast()


@CatalogListener
def after_command(tx: Transaction) -> None:
    update_histories(tx, tx.catalog_changes)


def update_histories(tx: Transaction, changes: list[tuple[Any, Any]]) -> None:
    """Update the histories of the checks among these changes of the catalog."""
    for old, new in changes:
        if type(new or old) is Check:
            _update(tx, old, new)
        elif type(old) is Node and new and old.id and new.id and fold(old.id) != fold(new.id):
            _forget_former_agent(tx, new)


def _forget_former_agent(tx: Transaction, node: Node) -> None:
    """Reset the history of the gossip check when a new agent takes over a node's name.

    The leader marked the old node as failed to free the name, which must not count as downtime.
    """
    key = fold(node.node), fold(SERF_CHECK_ID)
    if _HISTORIES.get(tx, *key):
        _HISTORIES.put(tx, CheckHistory(tx.now_ms, tx.now_ms), *key)


def _update(tx: Transaction, old: Check | None, new: Check | None) -> None:
    check = new or old
    now_ms = tx.now_ms
    assert check is not None
    key = fold(check.node), fold(check.check_id)
    if new is None:
        _HISTORIES.delete(tx, *key)
    elif old is None:
        _HISTORIES.put(tx, CheckHistory(now_ms, now_ms), *key)
    elif old.status != new.status:
        before = _HISTORIES.get(tx, *key) or CheckHistory(now_ms, now_ms)
        had_no_result = old.status == CRITICAL and not old.output and not before.changes_ms
        if had_no_result and now_ms - before.first_ms <= START_MS_MAX:
            before = CheckHistory(now_ms, now_ms)
        _HISTORIES.put(tx, before.ended(old.status, now_ms), *key)
