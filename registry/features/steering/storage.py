"""The stored drains and weights, and their limits. A target has at most one of each.

    drains           service, node, zone, service id -> StoredDrain
    drains.expiries  time, and that key              -> Expiry
    weights          service, node, zone, service id -> StoredWeight

`apply` depends on the constants here, so changing any of them needs a new feature level.
"""

from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from registry.state.authors import Author
from registry.state.base import Transaction
from registry.state.tables import Table, rows_under
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.catalog import fold
from registry.values.steering import Drain, Target

#: The most drains of one service, of one node, or of all zones together. Weights have the same
#: limit.
GROUP_MAX: Final = 1024
#: The maximum lengths of a drain's reason and label. Each drained instance stores a copy.
REASON_MAX: Final = 1024
LABEL_MAX: Final = 64

#: Drains and weights share one index and one topic.
INDEX: Final = "steering"
TOPIC: Final = table_topic(INDEX)


class StoredDrain(msgspec.Struct, frozen=True, gc=False):
    drain: Drain
    author: Author | None
    time_ms: int

    @property
    def target(self) -> Target:
        return self.drain.target


class StoredWeight(msgspec.Struct, frozen=True, gc=False):
    target: Target
    weight: int
    reason: str
    author: Author | None
    time_ms: int


class Expiry(msgspec.Struct, frozen=True, gc=False):
    at_ms: int
    target: Target


DRAINS: Final = Table("drains", StoredDrain)
WEIGHTS: Final = Table("weights", StoredWeight)
_EXPIRIES: Final = Table("drains.expiries", Expiry)


def targets_of(service: str, service_id: str, node: str, zone: str) -> list[Target]:
    """All targets that cover an instance, the most specific last."""
    in_zone = (Target(zone=zone), Target(service, zone=zone)) if zone else ()
    on_node = Target(node=node), Target(service, node=node)
    by_id = Target(service, service_id), Target(service, service_id, node)
    return [Target(service), *in_zone, *on_node, *by_id]


#: The combinations of fields that a valid target may set.
_SHAPES: Final = {tuple(map(bool, astuple(each))) for each in targets_of("a", "a", "a", "a")}


def request_error(target: Target, reason: str, label: str = "") -> str | None:
    if tuple(map(bool, astuple(target))) not in _SHAPES:
        return "name a node, a zone or a service; a service may have a zone, or a node and an id"
    if len(reason) > REASON_MAX:
        return f"the reason may have {REASON_MAX} characters"
    if len(label) > LABEL_MAX:
        return f"the label may have {LABEL_MAX} characters"
    return None


def key_of(target: Target) -> tuple[str, ...]:
    return fold(target.service), fold(target.node), fold(target.zone), fold(target.service_id)


def group_of(target: Target) -> tuple[str, ...]:
    """Return the storage key prefix of the targets that count towards the same `GROUP_MAX`.

    All targets of a group need the same permission.
    """
    return key_of(target)[: 1 if target.service else 2]


def is_group_full(reader: Reader, table: Table[Any], target: Target) -> bool:
    return sum(1 for _ in rows_under(reader, table.key(*group_of(target)))) >= GROUP_MAX


def get_drain(reader: Reader, target: Target) -> Drain | None:
    found = DRAINS.get(reader, *key_of(target))
    return found.drain if found else None


def get_weight(reader: Reader, target: Target) -> StoredWeight | None:
    return WEIGHTS.get(reader, *key_of(target))


def put_drain(tx: Transaction, stored: StoredDrain) -> None:
    drain = stored.drain
    delete_drain(tx, drain.target)
    DRAINS.put(tx, stored, *key_of(drain.target))
    if drain.expires_ms:
        expiry = Expiry(drain.expires_ms, drain.target)
        _EXPIRIES.put(tx, expiry, *_expiry_key(expiry))


def delete_drain(tx: Transaction, target: Target) -> None:
    if old := get_drain(tx, target):
        DRAINS.delete(tx, *key_of(target))
        drop_expiry(tx, Expiry(old.expires_ms, old.target))


def next_expiry(reader: Reader) -> Expiry | None:
    rows = rows_under(reader, _EXPIRIES.prefix, limit=1)
    return next((_EXPIRIES.decode(raw) for _, raw in rows), None)


def drop_expiry(tx: Transaction, expiry: Expiry) -> None:
    _EXPIRIES.delete(tx, *_expiry_key(expiry))


def _expiry_key(expiry: Expiry) -> tuple[str, ...]:
    return f"{expiry.at_ms:020}", *key_of(expiry.target)
