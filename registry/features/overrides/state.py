"""Sets, expires and lists overrides, and keeps the catalog in line with them."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import PermissionDenied
from registry.features.overrides import storage
from registry.features.overrides.matching import Matcher
from registry.features.overrides.storage import OVERRIDES, StoredOverride, get_override, key_of
from registry.state.acl.declarations import any_token, servers_only, validate_stored
from registry.state.authors import author_of, shown_author
from registry.state.base import (
    Command,
    Event,
    Kept,
    Listener,
    Listing,
    Refused,
    Transaction,
    max_index,
)
from registry.state.catalog.commands import adjust_service
from registry.state.catalog.health import health_of
from registry.state.catalog.history import update_histories
from registry.state.catalog.records import (
    checks_of_instance,
    get_node,
    get_service,
    instances_of,
    node_level_checks,
    services_of_node,
)
from registry.storage.store import Reader
from registry.values.acl import HIDDEN
from registry.values.bounds import TimeMs, Unsigned
from registry.values.catalog import CRITICAL, PASSING, Adjustment, Node, Service, fold
from registry.values.overrides import FORCE_HINT, Override, Target, adjustment_of, is_drain
from registry.values.quote import first_few
from registry.values.traffic import locality_of

#: A refusal names at most this many services.
_NAMED_MAX: Final = 20


class Outcome(msgspec.Struct, frozen=True):
    written: bool = False
    #: The instances of the target, and how many of them any override drains.
    instances: int = 0
    drained: int = 0
    #: How many of them have another weight, from a more specific override.
    shadowed: int = 0
    #: The services that would lose their last healthy instance. Nothing was written then.
    endangered: tuple[str, ...] = ()

    @property
    def refusal(self) -> Refused | None:
        if not self.endangered:
            return None
        names = first_few(self.endangered, _NAMED_MAX)
        text = f"this would leave no healthy instance of: {names}{FORCE_HINT}"
        return Refused(text, "conflict")


class SetOverride(Command, tag="override-set", frozen=True, kw_only=True):
    """Replace the override of a target, or remove it by an empty one.

    `ttl_ms` sets the expiry by the leader's clock. `cas` is the expected index; 0 = no override.
    """

    override: Override
    force: bool = False
    ttl_ms: TimeMs = 0
    cas: Unsigned | None = None

    is_slow = True  # a target may have thousands of instances

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        target = self.override.target
        validate_write(permissions, self.override, get_override(reader, target))
        stored = _as_stored(reader, target)
        if name := stored.service or stored.node:
            validate_stored(permissions, "service" if stored.service else "node", name, "write")

    def visible(self, permissions: Permissions, value: Any) -> Any:
        if isinstance(value, Refused):
            return value
        names = [
            it for it in value.endangered if permissions.enforced.would_allow("service", it, "read")
        ]
        hidden = [HIDDEN] if len(names) < len(value.endangered) else []
        return replace(value, endangered=(*names, *hidden))

    def apply(self, tx: Transaction) -> Outcome | Refused:
        new = replace(self.override, target=_as_stored(tx, self.override.target))
        old = get_override(tx, new.target)
        if not new.drained:
            new = replace(new, drain_label="")
        if self.ttl_ms:
            new = replace(new, expires_ms=tx.now_ms + self.ttl_ms)
        if error := storage.override_error(new):
            return Refused(f"Invalid override: {error}", "bad-request")
        if self.cas not in (None, old.modify_index if old else 0):
            return Outcome()
        if not new.is_empty and 0 < new.expires_ms <= tx.now_ms:
            return Refused("Invalid override: its expiry has passed", "bad-request")
        if not (old or new.is_empty or _make_room(tx, new.target)):
            text = f"a service, or all zones, can have {storage.GROUP_MAX}; remove some first"
            return Refused(f"Invalid override: {text}", "bad-request")
        if action := _action(old, new):
            _store(tx, new, action)
        return _adjust(tx, new, force=self.force)


def _as_stored(reader: Reader, target: Target) -> Target:
    """The target in the spelling of the catalog, or else of its override. Rules depend on case."""
    if known := get_override(reader, target):
        target = known.target
    if target.service and (service := next(instances_of(reader, target.service), None)):
        target = replace(target, service=service.name)
    node = get_node(reader, target.node)
    return replace(target, node=node.node) if node else target


def validate_write(permissions: Permissions, new: Override, old: Override | None) -> None:
    target = new.target
    if target.service:
        permissions.validate("service", target.service, "write")
        return
    permissions.validate("node", target.node, "write")
    if not (target.node or permissions.allows_all("node", "write")):
        raise PermissionDenied("Permission denied: the override of a zone needs write on all nodes")
    # Tags are routes, and the metadata of one instance can set a rule for its whole service.
    if _labels(new) - _labels(old) and not permissions.allows_all("service", "write"):
        text = "tags and metadata for a node or a zone need write on all services"
        raise PermissionDenied(f"Permission denied: {text}")


def _labels(override: Override | None) -> set[object]:
    if override is None:
        return set()
    added, removed = (
        (f"+{it}" for it in override.add_tags),
        (f"-{it}" for it in override.remove_tags),
    )
    return {*added, *removed, *override.meta.items()}


class ExpireOverride(Command, tag="override-expire", frozen=True, kw_only=True):
    """Remove the override that expires first, if its time has come."""

    is_slow = True
    authorize = servers_only

    def apply(self, tx: Transaction) -> None:
        if (due := storage.next_expiry(tx)) and due.at_ms <= tx.now_ms:
            storage.drop_expiry(tx, due)  # a restored snapshot may lack the override
            _store(tx, empty := Override(target=due.target), "expired")
            _adjust(tx, empty, force=True)


def _action(old: Override | None, new: Override) -> str:
    """The word for the timeline; "" if nothing changes."""
    if new.drained != bool(old and old.drained):
        return "drained" if new.drained else "undrained"
    if new.is_empty:
        return "removed" if old else ""
    return "" if old and old == replace(new, modify_index=old.modify_index) else "set"


def _store(tx: Transaction, new: Override, action: str) -> None:
    stored = StoredOverride(replace(new, modify_index=tx.index), author_of(tx), tx.now_ms)
    storage.put_override(tx, stored)
    names = new.target.node, new.target.service, new.target.service_id
    tx.events.append(Event("override", action, ", ".join(_summary(new)), *names, reason=new.reason))


def _summary(override: Override) -> Iterator[str]:
    if override.target.zone:
        yield f"zone {override.target.zone}"
    if override.drain_label:
        yield override.drain_label
    if override.weight is not None:
        yield f"weight {override.weight}"
    yield from (f"+{each}" for each in override.add_tags)
    yield from (f"-{each}" for each in override.remove_tags)
    yield from (f"{key}={value}" for key, value in override.meta.items())


def _make_room(tx: Transaction, target: Target) -> bool:
    """Ids come and go, so a full service loses the oldest override of an id that has gone."""
    if not storage.is_group_full(tx, target):
        return True
    matcher, instances = Matcher(tx), instances_of(tx, target.service)
    used = {key_of(each) for instance in instances for each in matcher.targets(instance)}
    group = (each.override for each in OVERRIDES.scan(tx, *storage.group_of(target)))
    unused = (it for it in group if it.target.service_id and key_of(it.target) not in used)
    # The drains that programs leave behind go first, or they would push out an operator's.
    if oldest := min(unused, key=lambda it: (not it.drain_label, it.modify_index), default=None):
        _store(tx, Override(target=oldest.target, reason="too many overrides"), "removed")
    return oldest is not None


def _adjust(tx: Transaction, new: Override, *, force: bool) -> Outcome:
    """Adjust the instances of a target to the stored overrides, or else undo the command."""
    matcher = Matcher(tx)
    wanted = [(each, matcher.adjustment(each)) for each in matcher.instances(new.target)]
    losing = set() if force else {each.name for each, by in wanted if _takes_out(by)}
    if endangered := tuple(name for name in sorted(losing) if _loses_last(tx, matcher, name)):
        tx.undo()
        return Outcome(endangered=endangered)
    for service, by in wanted:
        adjust_service(tx, service, by)
    found = [by for _, by in wanted if by]
    shadowed = sum(new.weight not in (None, by.weight) for by in found)
    return Outcome(True, len(wanted), sum(bool(by.drain) for by in found), shadowed)


def _takes_out(by: Adjustment | None) -> bool:
    return by is not None and (bool(by.drain) or by.weight == 0)


def _loses_last(reader: Reader, matcher: Matcher, name: str) -> bool:
    """Whether a service is about to lose the last of its healthiest instances."""
    before = after = 0
    for each in instances_of(reader, name):
        checks = *node_level_checks(reader, each.node), *checks_of_instance(reader, each)
        statuses = {check.status for check in checks if not is_drain(check)}
        health = (CRITICAL not in statuses) + (statuses <= {PASSING})
        if not _takes_out(adjustment_of(each)):
            before = max(before, health)
        if not _takes_out(matcher.adjustment(each)):
            if statuses <= {PASSING}:
                return False
            after = max(after, health)
    return after < before if before or after else _loses_last_failing_open(reader, matcher, name)


def _loses_last_failing_open(reader: Reader, matcher: Matcher, name: str) -> bool:
    kept = [it.service for it in health_of(reader, instances_of(reader, name)) if it.fails_open]
    return bool(kept) and all(_takes_out(matcher.adjustment(each)) for each in kept)


@Listener
def after_command(tx: Transaction) -> None:
    """Adjust the instances that are new, or that may have another name or zone."""
    if not tx.catalog_changes or not max_index(tx, storage.INDEX):
        return
    if moved := list(_moved(tx)):
        matcher, count = Matcher(tx), len(tx.catalog_changes)
        for each in moved:
            if service := get_service(tx, each.node, each.id):
                adjust_service(tx, service, matcher.adjustment(service))
        update_histories(tx, tx.catalog_changes[count:])  # their listener has run already


def _moved(tx: Transaction) -> Iterator[Service]:
    for old, new in tx.catalog_changes:
        if type(new) is Service and adjustment_of(old) == adjustment_of(new):
            yield new
        elif type(new) is Node and old and _place(old) != _place(new):
            yield from services_of_node(tx, new.node)


def _place(node: Node) -> object:
    """The same zone has another rank in `locality` than in the metadata."""
    return node.locality, locality_of(node)


class ReadOverrides(Listing, tag="override-list", frozen=True, kw_only=True):
    """All overrides; or that of `target`; or those of `service`, of all nodes and of all zones."""

    service: str = ""
    target: Target | None = None

    waits_for = (storage.TOPIC,)
    kept = Kept()
    filtered_by = ("node", "service")
    authorize = any_token

    def visible(
        self, permissions: Permissions, value: list[StoredOverride]
    ) -> list[StoredOverride]:
        shown = (each for each in value if _may_read(permissions, each.override.target))
        return [replace(each, author=shown_author(permissions, each.author)) for each in shown]

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.service or self.target) and self.may_hide(permissions)

    def rows(self, reader: Reader) -> Generator[StoredOverride, None, int]:
        if self.target:
            yield from OVERRIDES.scan(reader, *key_of(self.target))
        elif self.service:
            yield from OVERRIDES.scan(reader, "")
            yield from OVERRIDES.scan(reader, fold(self.service))
        else:
            yield from OVERRIDES.scan(reader)
        return max_index(reader, storage.INDEX)


def _may_read(permissions: Permissions, target: Target) -> bool:
    if not (target.service or target.node):
        return permissions.allows_all("node", "read")
    names = ("service", target.service), ("node", target.node)
    return all(permissions.allows(resource, name, "read") for resource, name in names if name)
