"""Records what happens to running canaries, inside the command in which it happens.

So no failure is lost, however short it is, and whichever server leads afterwards.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from registry.features.appconfig.canaries.judging import (
    GONE,
    Canary,
    Chosen,
    health_of,
    is_failure,
)
from registry.features.appconfig.canaries.storage import (
    Scope,
    abort_canary,
    canary_of,
    get_canary,
    put_canary,
    running_scopes,
)
from registry.features.appconfig.layers.layout import (
    ROOT,
    Layer,
    folder_of,
    layer_of,
    schema_key,
    schema_owner,
)
from registry.state.base import Listener, Transaction
from registry.state.catalog.records import (
    checks_of_instance,
    fold,
    get_service,
    node_level_checks,
    services_of_node,
)
from registry.state.kv import KvEntry, SecretValue
from registry.values.catalog import PASSING, Check, Service

_PROBLEM_MAX: Final = 200

_WRITTEN: Final = "a key that it would replace was written meanwhile"


@Listener
def after_command(tx: Transaction) -> None:
    has_keys = any(key.startswith(ROOT) or ROOT.startswith(key) for key, _, _ in tx.key_changes)
    if not (has_keys or tx.catalog_changes) or not (scopes := running_scopes(tx)):
        return
    written = set(_written_owners(tx, scopes)) if has_keys else set()
    touched = _touched_instances(tx)
    for scope in scopes:
        if written.intersection(scope.applications):
            abort_canary(tx, scope.number, _WRITTEN)
        elif own := [each for each in touched if fold(each.name) in scope.services]:
            _note_health(tx, scope.number, own)


def note_report(
    tx: Transaction, app: str, service: Service, release: int, new_error: str = ""
) -> None:
    """Record that an instance runs a release, and perhaps has just rejected a newer one."""
    if (canary := canary_of(tx, app)) is None:
        return
    wanted = fold(service.node), fold(service.id), fold(service.name)
    chosen = tuple(
        replace(each, is_running=release == canary.number, error=each.error or new_error)
        if each.application == app and each.key == wanted
        else each
        for each in canary.chosen
    )
    if chosen != canary.chosen:
        put_canary(tx, replace(canary, chosen=chosen))


# Keys


def _written_owners(tx: Transaction, scopes: tuple[Scope, ...]) -> Iterator[str]:
    """The applications of which the command has changed a key that a release owns."""
    for key, old, new in tx.key_changes:
        if old is None and new is None:
            apps = (app for scope in scopes for app in scope.applications)
            yield from (app for app in apps if _meets_tree(app, key))
        elif _content(old) != _content(new):
            layer = layer_of(key)
            if owner := layer.owner if layer and not layer.instance else schema_owner(key):
                yield owner


def _meets_tree(app: str, tree: bytes) -> bool:
    owned = Layer(app).prefix, folder_of(app) + b"profile/", schema_key(app)
    return any(each.startswith(tree) or tree.startswith(each) for each in owned)


def _content(entry: KvEntry | None) -> object:
    """All secrets are alike, because a release leaves them as they are."""
    if entry is None:
        return None
    return SecretValue if isinstance(entry.value, SecretValue) else (entry.value, entry.flags)


# Health


def _touched_instances(tx: Transaction) -> list[Service]:
    """The instances whose health the command may have changed. They may be gone."""
    found: dict[tuple[str, ...], Service] = {}
    for old, new in tx.catalog_changes:
        records, services = [each for each in (old, new) if each], []
        if type(new or old) is Service:
            services = records
        elif type(new or old) is Check and not (old and new and _effect(old) == _effect(new)):
            owners = dict.fromkeys((each.node, each.service_id) for each in records)
            services = [each for owner in owners for each in _checked(tx, *owner)]
        found |= {(fold(each.node), fold(each.id), fold(each.name)): each for each in services}
    return list(found.values())


def _effect(check: Check) -> tuple[str, str]:
    return check.status, check.service_id


def _checked(tx: Transaction, node: str, service_id: str) -> Iterator[Service]:
    if not service_id:
        yield from services_of_node(tx, node)
    elif service := get_service(tx, node, service_id):
        yield service


def _note_health(tx: Transaction, number: int, touched: list[Service]) -> None:
    canary = get_canary(tx, number)
    assert canary is not None
    places: dict[tuple[str, ...], list[int]] = {}
    nodes = {fold(each.node) for each in touched}
    for at, each in enumerate(canary.chosen):
        if fold(each.node) in nodes:
            places.setdefault(each.key, []).append(at)
    were_passing = {
        (fold(old.node), old.check_id)
        for old, _ in tx.catalog_changes
        if type(old) is Check and old.status == PASSING
    }
    chosen, others = list(canary.chosen), dict(canary.others)
    for service in touched:
        node, name, checks = fold(service.node), fold(service.name), _checks(tx, service)
        if positions := places.get((node, fold(service.id), name)):
            for at in positions:
                chosen[at] = _with_checks(canary, chosen[at], checks)
        elif checks and service.create_index < canary.create_index:
            failing = {(node, each.check_id) for each in checks if each.status != PASSING}
            if is_failure(health_of(checks)) and failing <= were_passing:
                others[name] = replace(others[name], failures=others[name].failures + 1)
    if (changed := replace(canary, chosen=tuple(chosen), others=others)) != canary:
        put_canary(tx, changed)


def _checks(tx: Transaction, service: Service) -> list[Check] | None:
    """The checks of an instance and of its node; None if it has left its service."""
    now = get_service(tx, service.node, service.id)
    if now is None or fold(now.name) != fold(service.name):
        return None
    return [*node_level_checks(tx, now.node), *checks_of_instance(tx, now)]


def _with_checks(canary: Canary, old: Chosen, checks: list[Check] | None) -> Chosen:
    health = GONE if checks is None else health_of(checks)
    new = replace(old, health=health, is_running=old.is_running and health != GONE)
    if is_failure(health) and not is_failure(old.health):
        return replace(new, failures=old.failures + 1, problem=_problem(checks))
    if health == PASSING and canary.age_ms < canary.terms.grace_ms:
        return replace(new, failures=0)  # the program has restarted with the release
    return new


def _problem(checks: list[Check] | None) -> str:
    if checks is None:
        return "it was deregistered"
    check = next(each for each in checks if each.status != PASSING)
    text = f"check {check.name or check.check_id} was {check.status}: {check.output}"
    return text.rstrip(": \n")[:_PROBLEM_MAX]
