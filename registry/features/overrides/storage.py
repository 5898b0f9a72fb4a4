"""The stored overrides, and the rules for one.

    overrides           service, node, zone, service id -> StoredOverride
    overrides.expiries  time, and that key              -> Expiry

The constants here are a part of `apply`. A change of one needs a feature level.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import astuple

from registry.state.authors import Author
from registry.state.base import Transaction
from registry.state.tables import Table, rows_under
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.catalog import ALIAS_KEYS, WEIGHT_MAX, fold, metadata_error, shares_error
from registry.values.overrides import Override, Target

#: The overrides of one service, and those of all zones.
GROUP_MAX: Final = 1024
#: The tags and metadata of one override, and its reason. Each of its instances stores a copy.
VALUES_BYTES_MAX: Final = 4096
REASON_MAX: Final = 1024
LABEL_MAX: Final = 64

INDEX: Final = "overrides"
TOPIC: Final = table_topic("overrides")


class StoredOverride(msgspec.Struct, frozen=True, gc=False):
    override: Override
    author: Author | None
    time_ms: int


class Expiry(msgspec.Struct, frozen=True, gc=False):
    at_ms: int
    target: Target


OVERRIDES: Final = Table("overrides", StoredOverride)
_EXPIRIES: Final = Table("overrides.expiries", Expiry)


def targets_of(service: str, service_id: str, node: str, zone: str) -> list[Target]:
    """All targets that cover an instance, the most specific last."""
    in_zone = (Target(zone=zone), Target(service, zone=zone)) if zone else ()
    on_node = Target(node=node), Target(service, node=node)
    by_id = Target(service, service_id), Target(service, service_id, node)
    return [Target(service), *in_zone, *on_node, *by_id]


#: Which names a valid target has.
_SHAPES: Final = {tuple(map(bool, astuple(each))) for each in targets_of("a", "a", "a", "a")}


def override_error(override: Override) -> str | None:
    tags, meta = override.add_tags + override.remove_tags, override.meta
    if tuple(map(bool, astuple(override.target))) not in _SHAPES:
        return "name a node, a zone or a service; a service may have a zone, or a node and an id"
    if not 0 <= (override.weight or 0) <= WEIGHT_MAX:
        return f"the weight must be from 0 to {WEIGHT_MAX}"
    if "" in tags or len(set(map(fold, tags))) < len(tags):
        return "a tag is empty, or is named twice"
    if sum(len(each.encode()) for each in (*tags, *meta, *meta.values())) > VALUES_BYTES_MAX:
        return f"tags and metadata may have {VALUES_BYTES_MAX} bytes together"
    if len(override.reason) > REASON_MAX:
        return f"the reason may have {REASON_MAX} characters"
    if len(override.drain_label) > LABEL_MAX:
        return f"the label of a drain may have {LABEL_MAX} characters"
    if meta.keys() & ALIAS_KEYS:  # they would take the traffic of another service
        return f"only a registration can set {' and '.join(ALIAS_KEYS)}"
    return metadata_error(meta) or shares_error(meta)


def key_of(target: Target) -> tuple[str, ...]:
    return fold(target.service), fold(target.node), fold(target.zone), fold(target.service_id)


def group_of(target: Target) -> tuple[str, ...]:
    """The start of the keys that share a limit. They need the same permission."""
    return key_of(target)[: 1 if target.service else 2]


def is_group_full(reader: Reader, target: Target) -> bool:
    return sum(1 for _ in rows_under(reader, OVERRIDES.key(*group_of(target)))) >= GROUP_MAX


def get_override(reader: Reader, target: Target) -> Override | None:
    found = OVERRIDES.get(reader, *key_of(target))
    return found.override if found else None


def put_override(tx: Transaction, stored: StoredOverride) -> None:
    """Replace the override of a target. An empty one is not stored."""
    new, key = stored.override, key_of(stored.override.target)
    if old := get_override(tx, new.target):
        OVERRIDES.delete(tx, *key)
        drop_expiry(tx, Expiry(old.expires_ms, old.target))
    if not new.is_empty:
        OVERRIDES.put(tx, stored, *key)
        if new.expires_ms:
            expiry = Expiry(new.expires_ms, new.target)
            _EXPIRIES.put(tx, expiry, *_expiry_key(expiry))
    tx.mark_changed(INDEX, TOPIC)


def next_expiry(reader: Reader) -> Expiry | None:
    rows = rows_under(reader, _EXPIRIES.prefix, limit=1)
    return next((_EXPIRIES.decode(raw) for _, raw in rows), None)


def drop_expiry(tx: Transaction, expiry: Expiry) -> None:
    _EXPIRIES.delete(tx, *_expiry_key(expiry))


def _expiry_key(expiry: Expiry) -> tuple[str, ...]:
    return f"{expiry.at_ms:020}", *key_of(expiry.target)
