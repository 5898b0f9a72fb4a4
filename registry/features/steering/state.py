"""Sets, ends and lists drains and weights, and keeps the catalog in line with them."""

from collections.abc import Iterable, Iterator
from typing import Any, Final, Literal, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.enums import EventAction, Resource, TimelineKind
from registry.errors import PermissionDenied
from registry.features.steering import storage
from registry.features.steering.matcher import Matcher
from registry.features.steering.storage import (
    DRAINS,
    WEIGHTS,
    StoredDrain,
    StoredWeight,
    get_drain,
    get_weight,
    key_of,
)
from registry.state.acl.declarations import any_token, servers_only, validate_stored
from registry.state.authors import author_of, shown_author
from registry.state.base import (
    CachePolicy,
    CatalogListener,
    Command,
    Event,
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
from registry.state.lists.kept import pieces_of
from registry.state.lists.pages import Pages
from registry.state.lists.query import PagedList
from registry.state.lists.sources import Records
from registry.state.tables import Table
from registry.storage.store import Reader
from registry.values.acl import HIDDEN
from registry.values.catalog import (
    CRITICAL,
    PASSING,
    WEIGHT_MAX,
    Adjustment,
    Node,
    Service,
    fold,
    is_maintenance_id,
)
from registry.values.fields.bounds import TimeMs
from registry.values.health.traffic import locality_of
from registry.values.leases import leased_service
from registry.values.steering import Drain, Target, adjustment_of, is_drain
from registry.values.text.quote import first_few

#: The most services or obstacles that the result of a command lists.
_NAMED_MAX: Final = 20


class TargetCommand[T = object](Command[T], frozen=True, kw_only=True):
    target: Target
    reason: str = ""

    is_slow = True  # a target may have thousands of instances

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_write(permissions, self.target)
        stored = _as_stored(reader, self.target)
        if name := stored.service or stored.node:
            validate_stored(permissions, "service" if stored.service else "node", name, "write")


def validate_write(permissions: Permissions, target: Target) -> None:
    if target.service:
        permissions.validate("service", target.service, "write")
        return
    permissions.validate("node", target.node, "write")
    if not (target.node or permissions.allows_all("node", "write")):
        raise PermissionDenied("Permission denied: a zone needs write on all nodes")


def _as_stored(reader: Reader, target: Target) -> Target:
    """Return the target in its stored spelling, because ACL rules are case-sensitive."""
    if known := get_drain(reader, target) or get_weight(reader, target):
        target = known.target
    if target.service and (service := next(instances_of(reader, target.service), None)):
        target = replace(target, service=service.name)
    node = get_node(reader, target.node)
    return replace(target, node=node.node) if node else target


def _invalid(what: str, error: str) -> Refused:
    return Refused(f"Invalid {what}: {error}", "bad-request")


def _too_many(what: str) -> Refused:
    return _invalid(what, f"a service, or all zones, can have {storage.GROUP_MAX}; end some first")


def _announce(
    tx: Transaction,
    kind: TimelineKind,
    action: EventAction,
    target: Target,
    reason: str,
    detail: str = "",
) -> None:
    """Wake the readers of drains and weights, and add the change to the timeline."""
    tx.mark_changed(storage.INDEX, storage.TOPIC)
    summary = ", ".join(filter(None, (target.zone and f"zone {target.zone}", detail)))
    names = target.node, target.service, target.service_id
    tx.events.append(Event(kind, action, summary, *names, reason=reason))


def _adjust(tx: Transaction, matcher: Matcher, target: Target) -> list[Service]:
    """Adjust the instances of a target to the stored drains and weights, and return them."""
    instances = list(matcher.instances(target))
    for each in instances:
        adjust_service(tx, each, matcher.adjustment(each))
    return instances


# Drains


class DrainOutcome(msgspec.Struct, frozen=True):
    instances: int = 0
    #: The services that would lose their last healthy instance. If there are any, nothing was
    #: written.
    endangered: tuple[str, ...] = ()

    @property
    def endangered_names(self) -> str:
        return first_few(self.endangered, _NAMED_MAX)

    @property
    def refusal(self) -> Refused | None:
        if not self.endangered:
            return None
        text = f"this would leave no healthy instance of: {self.endangered_names}"
        return Refused(f"{text}; repeat it with force", "conflict")


class SetDrain(TargetCommand[DrainOutcome], tag="drain-set", frozen=True, kw_only=True):
    """Drain a target, or replace its drain. A labelled drain never replaces an unlabelled drain.

    `ttl_ms` sets the expiry by the leader's clock, in place of `expires_ms`.
    """

    label: str = ""
    expires_ms: TimeMs = 0
    ttl_ms: TimeMs = 0
    force: bool = False

    @override
    def visible(
        self, permissions: Permissions, value: DrainOutcome | Refused
    ) -> DrainOutcome | Refused:
        if isinstance(value, Refused):
            return value
        names = [
            it for it in value.endangered if permissions.enforced.would_allow("service", it, "read")
        ]
        hidden = [HIDDEN] if len(names) < len(value.endangered) else []
        return replace(value, endangered=(*names, *hidden))

    @override
    def apply(self, tx: Transaction) -> DrainOutcome | Refused:
        target = _as_stored(tx, self.target)
        expires_ms = tx.now_ms + self.ttl_ms if self.ttl_ms else self.expires_ms
        if error := storage.request_error(target, self.reason, self.label):
            return _invalid("drain", error)
        if 0 < expires_ms <= tx.now_ms:
            return _invalid("drain", "its expiry has passed")
        old = get_drain(tx, target)
        if old is None and not _make_room(tx, target):
            return _too_many("drain")
        new = Drain(target=target, label=self.label, reason=self.reason, expires_ms=expires_ms)
        is_outranked = old is not None and new.label and not old.label
        if new != old and not is_outranked:
            storage.put_drain(tx, StoredDrain(new, author_of(tx), tx.now_ms))
            _announce(tx, "drain", "drained", target, new.reason, new.label)
        matcher = Matcher(tx)
        if not self.force and (endangered := _endangered(tx, matcher, target)):
            tx.undo()
            return DrainOutcome(endangered=endangered)
        return DrainOutcome(len(_adjust(tx, matcher, target)))


def _make_room(tx: Transaction, target: Target) -> bool:
    """Return whether another drain fits within the limit, making room if possible.

    At the limit, this deletes the oldest drain of an instance that no longer exists.
    """
    if not storage.is_group_full(tx, DRAINS, target):
        return True
    matcher = Matcher(tx)
    instances = instances_of(tx, target.service)
    used = {key_of(each) for instance in instances for each in matcher.targets(instance)}
    group = DRAINS.scan(tx, *storage.group_of(target))
    unused = (it for it in group if it.target.service_id and key_of(it.target) not in used)
    # Delete the drains of programs first, so that they do not push out an operator's drain.
    if oldest := min(unused, key=lambda it: (not it.drain.label, it.time_ms), default=None):
        storage.delete_drain(tx, oldest.target)
        _announce(tx, "drain", "undrained", oldest.target, "too many drains")
    return oldest is not None


def _endangered(reader: Reader, matcher: Matcher, target: Target) -> tuple[str, ...]:
    names = sorted({each.name for each in matcher.instances(target)})
    return tuple(name for name in names if _loses_last(reader, matcher, name))


def _is_drained(by: Adjustment | None) -> bool:
    return by is not None and bool(by.drain)


def _loses_last(reader: Reader, matcher: Matcher, name: str) -> bool:
    """Whether the new drain would take out all of a service's healthiest instances."""
    before = after = 0
    for each in instances_of(reader, name):
        checks = *node_level_checks(reader, each.node), *checks_of_instance(reader, each)
        statuses = {check.status for check in checks if not is_drain(check)}
        health = (CRITICAL not in statuses) + (statuses <= {PASSING})
        if not _is_drained(adjustment_of(each)):
            before = max(before, health)
        if not matcher.drains(each):
            if statuses <= {PASSING}:
                return False
            after = max(after, health)
    return after < before if before or after else _loses_last_failing_open(reader, matcher, name)


def _loses_last_failing_open(reader: Reader, matcher: Matcher, name: str) -> bool:
    kept = [it.service for it in health_of(reader, instances_of(reader, name)) if it.fails_open]
    return bool(kept) and all(map(matcher.drains, kept))


class Blocker(msgspec.Struct, frozen=True):
    """A reason why an instance stays out of service: a drain, or maintenance mode."""

    kind: Literal["drain", "maintenance"]
    target: Target
    reason: str


class UndrainOutcome(msgspec.Struct, frozen=True):
    was_drained: bool
    instances: int
    #: How many of the instances stay out of service, and the first few reasons.
    still_out: int
    obstacles: tuple[Blocker, ...]


class EndDrain(TargetCommand[UndrainOutcome], tag="drain-end", frozen=True, kw_only=True):
    """End the drain of exactly this target. With a `label`, only if the drain has that label."""

    label: str = ""

    @override
    def visible(
        self, permissions: Permissions, value: UndrainOutcome | Refused
    ) -> UndrainOutcome | Refused:
        if isinstance(value, Refused):
            return value
        shown = (each for each in value.obstacles if _may_read(permissions, each.target))
        return replace(value, obstacles=tuple(shown))

    @override
    def apply(self, tx: Transaction) -> UndrainOutcome | Refused:
        if error := storage.request_error(self.target, self.reason):
            return _invalid("drain", error)
        old = get_drain(tx, self.target)
        if old and self.label in ("", old.label):
            storage.delete_drain(tx, old.target)
            _announce(tx, "drain", "undrained", old.target, self.reason)
        matcher = Matcher(tx)
        found = [list(_blockers(tx, matcher, it)) for it in _adjust(tx, matcher, self.target)]
        distinct = tuple(dict.fromkeys(each for of_instance in found for each in of_instance))
        still_out = sum(map(bool, found))
        return UndrainOutcome(old is not None, len(found), still_out, distinct[:_NAMED_MAX])


def _blockers(reader: Reader, matcher: Matcher, service: Service) -> Iterator[Blocker]:
    for drain in matcher.drains(service):
        yield Blocker("drain", drain.target, drain.reason or drain.label)
    for check in (*node_level_checks(reader, service.node), *checks_of_instance(reader, service)):
        if check.status == CRITICAL and is_maintenance_id(check.check_id) and not is_drain(check):
            target = Target(check.service_name, check.service_id, service.node)
            yield Blocker("maintenance", target, check.notes)


class ExpireDrain(Command[None], tag="drain-expire", frozen=True, kw_only=True):
    """End the drain that expires first, if its time has come."""

    is_slow = True
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> None:
        if (due := storage.next_expiry(tx)) and due.at_ms <= tx.now_ms:
            storage.drop_expiry(tx, due)  # a restored snapshot may lack the drain
            storage.delete_drain(tx, due.target)
            _announce(tx, "drain", "undrained", due.target, "the drain has expired")
            _adjust(tx, Matcher(tx), due.target)


# Weights


class WeightOutcome(msgspec.Struct, frozen=True):
    had_weight: bool
    instances: int
    #: How many of the instances keep a different weight, set for another target.
    shadowed: int


class SetWeight(TargetCommand[WeightOutcome], tag="weight-set", frozen=True, kw_only=True):
    """Set the weight of a target, or with None remove it."""

    weight: int | None

    @override
    def apply(self, tx: Transaction) -> WeightOutcome | Refused:
        target = _as_stored(tx, self.target)
        weight = self.weight
        if error := storage.request_error(target, self.reason):
            return _invalid("weight", error)
        old = get_weight(tx, target)
        if weight is None:
            if old:
                WEIGHTS.delete(tx, *key_of(target))
                _announce(tx, "weight", "removed", target, self.reason)
        elif not 1 <= weight <= WEIGHT_MAX:
            return _invalid("weight", f"it must be from 1 to {WEIGHT_MAX}; a drain stops traffic")
        elif old is None and storage.is_group_full(tx, WEIGHTS, target):
            return _too_many("weight")
        elif old is None or (old.weight, old.reason) != (weight, self.reason):
            stored = StoredWeight(target, weight, self.reason, author_of(tx), tx.now_ms)
            WEIGHTS.put(tx, stored, *key_of(target))
            _announce(tx, "weight", "set", target, self.reason, f"weight {weight}")
        matcher = Matcher(tx)
        instances = _adjust(tx, matcher, target)
        shadowed = sum(matcher.weight(each) != weight for each in instances)
        return WeightOutcome(old is not None, len(instances), shadowed)


# Instances that appear or move


@CatalogListener
def after_command(tx: Transaction) -> None:
    """Apply the stored drains and weights to instances that were registered or changed zone."""
    if not max_index(tx, storage.INDEX):
        return
    if moved := list(_moved(tx)):
        matcher = Matcher(tx)
        count = len(tx.catalog_changes)
        for each in moved:
            if service := get_service(tx, each.node, each.id):
                adjust_service(tx, service, matcher.adjustment(service))
        # Update the histories here, because their own listener has already run for this command.
        update_histories(tx, tx.catalog_changes[count:])


def _moved(tx: Transaction) -> Iterator[Service]:
    for old, new in tx.catalog_changes:
        if type(new) is Service and adjustment_of(old) == adjustment_of(new):
            yield new
        elif type(new) is Node and old and _place(old) != _place(new):
            yield from services_of_node(tx, new.node)


def _place(node: Node) -> object:
    """Return a node's `locality`, and its effective locality, which may come from metadata."""
    return node.locality, locality_of(node)


# Queries


class _TargetListing[Row: StoredDrain | StoredWeight](PagedList[Row], frozen=True, kw_only=True):
    """Lists drains or weights: all, or those of `target`, or those that may affect `service`."""

    service: str = ""
    target: Target | None = None

    waits_for = (storage.TOPIC,)
    cache_policy = CachePolicy()
    filtered_by = ("node", "service")
    shows_authors = True
    authorize = any_token

    @override
    def visible(self, permissions: Permissions, value: list[Any]) -> list[Any]:
        shown = (each for each in value if _may_read(permissions, each.target))
        return [replace(each, author=shown_author(permissions, each.author)) for each in shown]

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.service or self.target) and self.may_hide(permissions)

    def table(self) -> Table[Row]:
        raise NotImplementedError

    @override
    def pages_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Pages[Row]]:
        ranges: list[Iterable[str]] = [()]
        if self.target:
            ranges = [key_of(self.target)]
        elif self.service:
            ranges = [[""], [fold(self.service)]]
        sources = (Records.of(self.table(), *parts) for parts in ranges)
        pieces = (piece for each in sources for piece in pieces_of(reader, each))
        return max_index(reader, storage.INDEX), self.select(permissions, reader, pieces)


class ReadDrains(_TargetListing[StoredDrain], tag="drain-list", frozen=True, kw_only=True):
    """Lists drains."""

    @override
    def table(self) -> Table[StoredDrain]:
        return DRAINS


class ReadWeights(_TargetListing[StoredWeight], tag="weight-list", frozen=True, kw_only=True):
    """Lists weights."""

    @override
    def table(self) -> Table[StoredWeight]:
        return WEIGHTS


def _may_read(permissions: Permissions, target: Target) -> bool:
    if not (target.service or target.node):
        return permissions.allows_all("node", "read")
    names: tuple[tuple[Resource, str], ...] = (
        ("service", target.service or leased_service(target.node)),
        ("node", target.node),
    )
    return all(permissions.allows(resource, name, "read") for resource, name in names if name)
