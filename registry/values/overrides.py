"""Overrides: what an operator wants for instances, whatever their agents register.

`registry.features.overrides` stores them, and combines those of an instance into one `Adjustment`.
The functions here apply it to the instance's record, and take it off again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import astuple, replace

from registry.values.bounds import TimeMs, Unsigned
from registry.values.catalog import (
    CRITICAL,
    SERVICE_MAINTENANCE_PREFIX,
    Adjustment,
    Check,
    Overridden,
    Service,
    Weights,
    fold,
)

#: The id of a drain's check is this and the id of the instance. Clients take it for maintenance.
DRAIN_PREFIX: Final = SERVICE_MAINTENANCE_PREFIX + "_drain:"

#: The end of the refusal after which the command line and the web UI ask a person.
FORCE_HINT: Final = "; repeat it with force"


class Target(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The instances that have all of these names, in any case. An empty name matches each."""

    service: str = ""
    service_id: str = ""
    node: str = ""
    zone: str = ""

    def covers(self, service: str, service_id: str, node: str, zone: str) -> bool:
        pairs = zip(astuple(self), (service, service_id, node, zone), strict=True)
        return all(not wanted or fold(wanted) == fold(name) for wanted, name in pairs)

    def __str__(self) -> str:
        pairs = zip(("service", "instance", "node", "zone"), astuple(self), strict=True)
        return ", ".join(f"{kind} {name}" for kind, name in pairs if name)


class Override(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """What an operator wants for a target. It lasts until `expires_ms` since 1970; 0 = for ever."""

    target: Target
    drained: bool = False
    #: A program labels its drain, as in "eureka:DOWN", and ends no other. An operator's has none.
    drain_label: str = ""
    weight: int | None = None
    add_tags: tuple[str, ...] = ()
    remove_tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    reason: str = ""
    expires_ms: TimeMs = 0
    modify_index: Unsigned = 0

    @property
    def is_empty(self) -> bool:
        changes = self.drained, self.add_tags, self.remove_tags, self.meta
        return self.weight is None and not any(changes)


def is_drain_id(check_id: str) -> bool:
    return fold(check_id).startswith(DRAIN_PREFIX)


def is_drain(check: Check) -> bool:
    return is_drain_id(check.check_id)


def adjustment_of(service: Service | None) -> Adjustment | None:
    """Return what overrides do to this instance, or None."""
    return service.overridden.by if service and service.overridden else None


def drain_check(service: Service) -> Check | None:
    """The check that takes a drained instance out of discovery; None for other instances."""
    if (by := adjustment_of(service)) is None or not by.drain:
        return None
    return Check(
        check_id=DRAIN_PREFIX + service.id,
        name="Drained",
        node=service.node,
        status=CRITICAL,
        notes=by.drain,
        service_id=service.id,
        service_name=service.name,
        service_tags=service.tags,
        type="maintenance",
    )


def as_registered(service: Service) -> Service:
    """The record without the effect of overrides."""
    if (was := service.overridden) is None:
        return service
    return replace(service, tags=was.tags, meta=was.meta, weights=was.weights, overridden=None)


def adjusted(service: Service, by: Adjustment | None) -> Service:
    """The record with this adjustment in place of its present one."""
    service = as_registered(service)
    if by is None:
        return service
    tags, meta, weights = service.tags, service.meta, service.weights
    overridden = Overridden(by, tags, meta, weights)
    if by.add_tags or by.remove_tags:
        tags = _with_tags(tags or (), by.add_tags, by.remove_tags)
    if by.meta:
        meta = (meta or {}) | by.meta
    if by.weight is not None:
        weights = Weights(by.weight, min(by.weight, (weights or Weights()).warning))
    return replace(service, tags=tags, meta=meta, weights=weights, overridden=overridden)


def without_echo(sent: Service, stored: Service) -> Service:
    """A new registration of `stored`, without the values that its sender has read from overrides.

    A record with an index was read from the catalog. With `enable_tag_override`, so were the tags.
    """
    if (was := stored.overridden) is None:
        return sent
    if sent.modify_index or sent.enable_tag_override:
        sent = replace(sent, tags=_own_tags(sent.tags, stored.tags or (), was.tags))
    if not sent.modify_index:
        return sent
    meta = dict(sent.meta or {})
    for key, _ in meta.items() & was.by.meta.items():
        if was.meta and key in was.meta:
            meta[key] = was.meta[key]
        else:
            del meta[key]
    weights = was.weights if sent.weights == stored.weights else sent.weights
    return replace(sent, meta=was.meta if meta == (was.meta or {}) else meta, weights=weights)


Tags = tuple[str, ...]


def _own_tags(sent: Tags | None, shown: Tags, registered: Tags | None) -> Tags | None:
    if sent == registered or (sent or ()) == shown:
        return registered
    own = registered or ()
    return _with_tags(sent or (), without_tags(own, shown), without_tags(shown, own))


def _with_tags(tags: Tags, added: Tags, removed: Tags) -> Tags:
    return without_tags(tags, removed) + without_tags(added, tags)


def without_tags(tags: Iterable[str], others: Iterable[str]) -> Tags:
    """The tags that are not among `others`. They match in any case, as in a lookup."""
    folded = set(map(fold, others))
    return tuple(each for each in tags if fold(each) not in folded)
