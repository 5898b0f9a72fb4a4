"""Records when each service had a healthy instance.

    availability           name                   -> ServiceHistory
    availability.healthy   name, node, service id -> Counted
    availability.removals  number % REMOVALS_MAX  -> Removal     the key "last" has the latest

A service's history is kept after its last instance is gone, because many outages end by replacing
all instances. A service imported from Consul gets a history when an instance changes.
"""

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.state.base import CatalogListener, Transaction, max_index
from registry.state.catalog.history import START_MS_MAX, CheckHistory, day_start_ms
from registry.state.catalog.records import (
    INSTANCES,
    checks_of_instance,
    fold,
    get_service,
    node_level_checks,
    service_index,
    services_of_node,
)
from registry.state.tables import Table
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import CRITICAL, PASSING, Check, Service

#: The history of a service without instances is deleted once this many other services have lost
#: their last instance.
REMOVALS_MAX: Final = 1000

#: When a service gets its history, it may already have many instances. They are not counted all at
#: once, but this many with each change of the service.
_OLDER_PER_CHANGE: Final = 8


class ServiceHistory(msgspec.Struct, frozen=True, array_like=True):
    history: CheckHistory  # like a check's history: critical while no instance is healthy
    healthy: int = 0  # the number of healthy instances; each has a row in `_COUNTED`
    uncounted: bytes | None = b""  # the key where `_count_older` resumes; None when it is done
    removal: int = 0  # the number of its `Removal`, or 0 while it has instances

    @property
    def status(self) -> str:
        return PASSING if self.healthy else CRITICAL


class Counted(msgspec.Struct, frozen=True, array_like=True):
    """Marks an instance that is counted as healthy."""


class Removal(msgspec.Struct, frozen=True, array_like=True):
    """A service has lost its last instance."""

    number: int
    name: str


_HISTORIES: Final = Table("availability", ServiceHistory)
_COUNTED: Final = Table("availability.healthy", Counted)
_REMOVALS: Final = Table("availability.removals", Removal)


def availability(reader: Reader, name: str, now_ms: int) -> float | None:
    """Return the fraction of the last day in which the service had a healthy instance.

    Returns None if the service has not been observed yet.
    """
    found = _HISTORIES.get(reader, fold(name))
    return found.history.past(found.status, now_ms).availability if found else None


@CatalogListener
def after_command(tx: Transaction) -> None:
    gains: dict[str, int] = {}
    for key in dict.fromkeys(map(_key, _affected(tx))):
        gains[key[0]] = gains.get(key[0], 0) + _recount(tx, key)
    for name, gain in gains.items():
        _update(tx, name, gain)


def _key(instance: Service) -> tuple[str, str, str]:
    return fold(instance.name), fold(instance.node), fold(instance.id)


def _affected(tx: Transaction) -> Iterator[Service]:
    """The present and former instances whose health the command may have changed."""
    owners: list[tuple[str, str]] = []
    for old, new in tx.catalog_changes:
        if type(new or old) is Service:
            yield from filter(None, (old, new))
        elif type(new or old) is Check and _failed_owner(old) != _failed_owner(new):
            owners += filter(None, (_failed_owner(old), _failed_owner(new)))
    for node, service_id in dict.fromkeys(owners):
        if not service_id:
            yield from services_of_node(tx, node)
        elif instance := get_service(tx, node, service_id):
            yield instance


def _failed_owner(check: Check | None) -> tuple[str, str] | None:
    return (check.node, check.service_id) if check and check.status == CRITICAL else None


def _is_healthy(reader: Reader, instance: Service | None) -> bool:
    return not (
        instance is None
        or any(each.status == CRITICAL for each in node_level_checks(reader, instance.node))
        or any(each.status == CRITICAL for each in checks_of_instance(reader, instance))
    )


def _recount(tx: Transaction, key: tuple[str, str, str]) -> int:
    """Add or remove an instance's `Counted` row. Return the change of the count: 1, 0 or -1."""
    gain = _is_healthy(tx, INSTANCES.get(tx, *key)) - (_COUNTED.get(tx, *key) is not None)
    if gain > 0:
        _COUNTED.put(tx, Counted(), *key)
    elif gain < 0:
        _COUNTED.delete(tx, *key)
    return gain


def _update(tx: Transaction, name: str, gain: int) -> None:
    old = stored = _HISTORIES.get(tx, name)
    fresh = CheckHistory(tx.now_ms, tx.now_ms)
    if old is None or (old.removal and old.history.since_ms < day_start_ms(tx.now_ms)):
        old = ServiceHistory(fresh)
    new = _count_older(tx, name, replace(old, healthy=old.healthy + gain, removal=0))
    if new.status != old.status:
        has_started = (
            not old.history.changes_ms and tx.now_ms - old.history.first_ms <= START_MS_MAX
        )
        history = fresh if has_started else replace(old.history, changes_ms=())
        new = replace(new, history=history.ended(old.status, tx.now_ms))
    if not new.healthy and not max_index(tx, service_index(name)):
        new = replace(new, removal=_record_removal(tx, name))
    if new != stored:
        _HISTORIES.put(tx, new, name)


def _count_older(tx: Transaction, name: str, record: ServiceHistory) -> ServiceHistory:
    """Add the next few instances that predate the service's history to `record.healthy`.

    The scan does not stop before it has found a healthy instance, so the status is always right.
    """
    if record.uncounted is None:
        return record
    prefix = INSTANCES.key(name)
    healthy = record.healthy
    for number, (key, raw) in enumerate(tx.scan(prefix + record.uncounted, prefix_stop(prefix))):
        if healthy and number >= _OLDER_PER_CHANGE:
            return replace(record, healthy=healthy, uncounted=key.removeprefix(prefix))
        healthy += _recount(tx, _key(INSTANCES.decode(raw)))
    return replace(record, healthy=healthy, uncounted=None)


def _record_removal(tx: Transaction, name: str) -> int:
    """Record a service's removal and return its number. Only the last `REMOVALS_MAX` are kept."""
    last = _REMOVALS.get(tx, "last")
    number = last.number + 1 if last else 1
    place = str(number % REMOVALS_MAX)
    if oldest := _REMOVALS.get(tx, place):
        kept = _HISTORIES.get(tx, oldest.name)
        if kept and kept.removal == oldest.number:
            _HISTORIES.delete(tx, oldest.name)
    for key in place, "last":
        _REMOVALS.put(tx, Removal(number, name), key)
    return number
