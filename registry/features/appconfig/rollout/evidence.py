"""Records changes in the health and reports of a rollout's instances.

Each change is recorded by the same command that makes it. So even a short failure is never missed,
also if the leader changes.
"""

from typing import Final

from msgspec.structs import replace

from registry.api_objects.level_3 import FIELDS_LEVEL
from registry.characters import SPACES
from registry.features.appconfig.rollout.fleet import own_health
from registry.features.appconfig.rollout.records import GONE, SERVING, Canary, Instance
from registry.features.appconfig.rollout.storage import (
    CANARIES,
    get_rollout,
    has_any_canary,
    put_canary,
    put_rollout,
    unfinished_rollout,
)
from registry.features.appconfig.tables.reports import APPLIED, REPORTS, Report
from registry.state.base import CatalogListener, Transaction
from registry.state.catalog.records import checks_of_instance, fold, get_service, node_level_checks
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, PASSING, Check, Service, is_restart_id

_PROBLEM_MAX: Final = 500
_PASSING_LEVEL: Final = 5  # the feature level of `Instance.was_passing`


@CatalogListener
def after_command(tx: Transaction) -> None:
    if has_any_canary(tx):
        for key in _touched(tx):
            for canary in list(CANARIES.scan(tx, *key)):
                _record(tx, canary, _with_health(tx, canary))


def _touched(tx: Transaction) -> list[tuple[str, ...]]:
    """The instances, and the whole nodes, whose health the command may have changed."""
    keys = set[tuple[str, ...]]()
    for old, new in tx.catalog_changes:
        for each in filter(None, (old, new)):
            if type(each) is Service:
                keys.add((fold(each.node), fold(each.id)))
            elif type(each) is Check and not (old and new and _effect(tx, old) == _effect(tx, new)):
                keys.add(tuple(map(fold, filter(None, (each.node, each.service_id)))))
    return sorted(keys)


def _effect(reader: Reader, check: Check) -> tuple[str, str, str]:
    """The restart check is critical before it first runs, so its later output counts too."""
    has_output = is_restart_id(check.check_id) and state_level(reader) >= FIELDS_LEVEL
    return check.status, check.service_id, check.output if has_output else ""


def new_canary(tx: Transaction, instance: Instance, number: int, step: int = 0) -> Canary:
    """Create the record that tracks an instance on release `number`, from its health and report."""
    checks = _checks_of(tx, instance)
    health = GONE if checks is None else own_health(checks)
    was_passing = health == PASSING and state_level(tx) >= _PASSING_LEVEL
    canary = Canary(
        instance=replace(instance, is_restart_problem=None, was_passing=was_passing),
        number=number,
        step=step,
        taken_index=tx.index,
        changed_index=tx.index,
        health=health,
        is_starting=health not in SERVING,
        has_served=health in SERVING,
    )
    canary = _with_problem(tx, canary, checks)
    report = REPORTS.get(tx, instance.app, *instance.place)
    return _with_report(canary, report, is_new_error=False) if report else canary


def note_report(tx: Transaction, app: str, report: Report, *, is_repeated: bool) -> None:
    """Record that an instance runs a release, and perhaps has just rejected a newer one."""
    if (old := CANARIES.get(tx, fold(report.node), fold(report.instance), app)) is None:
        return
    if state_level(tx) >= 2 and fold(report.service) != fold(old.instance.service):
        return  # an instance of another service has taken over the id
    rollout = get_rollout(tx, app, old.number)
    first_number = rollout.first_number if rollout else 0
    new = _with_report(old, report, is_new_error=not is_repeated, first_number=first_number)
    if new.has_release != old.has_release:
        asked_index = tx.index if new.has_release and new.instance.is_attested else 0
        new = replace(new, changed_index=tx.index, asked_index=asked_index, baked_index=0)
    _record(tx, old, new)


def _with_report(
    canary: Canary, report: Report, *, is_new_error: bool, first_number: int = 0
) -> Canary:
    """Copy an instance's reported release, profiles and error into its `Canary`.

    A new error that names no release is blamed on the release being rolled out. `first_number` is
    that of the canary's rollout.
    """
    numbers = range(first_number or canary.number, canary.number + 1)
    is_meant = report.rejected in numbers if report.rejected else is_new_error
    has_release = report.release in numbers
    # An instance that started with this release may only now report that it reloads changes.
    follows = canary.instance.follows or (report.follows and has_release)
    return replace(
        canary,
        instance=replace(canary.instance, profiles=report.profiles, follows=follows),
        has_release=has_release,
        has_applied=has_release and report.state == APPLIED,
        error=canary.error or (report.error if is_meant else ""),
    )


def _with_health(tx: Transaction, old: Canary) -> Canary:
    checks = _checks_of(tx, old.instance)
    new = replace(old, health=GONE if checks is None else own_health(checks))
    # Deregistered: the report is gone, and an instance that reuses the id is a new process.
    if checks is None:
        instance = replace(old.instance, is_new=True)
        new = replace(new, instance=instance, has_release=False, has_applied=False, asked_index=0)
    if (new.is_serving, new.has_left) == (old.is_serving, old.has_left):
        is_restarting = new.is_critical and old.instance.is_restart_problem
        return _with_problem(tx, new, checks) if is_restarting else new
    has_fallen = old.is_serving and new.is_critical
    return replace(
        _with_problem(tx, new, checks),
        changed_index=tx.index,
        is_starting=not new.is_serving and not has_fallen,
        has_served=old.has_served or new.is_serving,
        failures=old.failures + has_fallen,
        baked_index=0 if old.asked_index or checks is None else old.baked_index,
    )


def _record(tx: Transaction, old: Canary, new: Canary) -> None:
    if new == old:
        return
    put_canary(tx, old, new)
    is_bad_news = old.runs_release and not new.runs_release
    is_bad_news |= new.has_new_warning and not old.has_new_warning
    if is_bad_news and (rollout := unfinished_rollout(tx, new.instance.app)) is not None:
        # Raise `modify_index`, so that a decision that the leader made before this failure is
        # refused.
        put_rollout(tx, rollout)


def _checks_of(reader: Reader, instance: Instance) -> list[Check] | None:
    """The checks of an instance and of its node; None if it is not registered."""
    service = get_service(reader, instance.node, instance.id)
    if service is None or fold(service.name) != fold(instance.service):
        return None
    return [*checks_of_instance(reader, service), *node_level_checks(reader, service.node)]


def _with_problem(reader: Reader, canary: Canary, checks: list[Check] | None) -> Canary:
    """Record why an instance is unhealthy. A healthy instance keeps its last problem."""
    has_fields = state_level(reader) >= FIELDS_LEVEL
    problem, is_restart = "it was deregistered", False
    if checks is not None:
        failing = (each for each in checks if each.status == CRITICAL)
        if own_health(checks) in SERVING or (check := next(failing, None)) is None:
            return canary
        is_restart = is_restart_id(check.check_id)
        problem = _shortened(check.output if is_restart and has_fields else _failure_text(check))
    if has_fields:
        canary = replace(canary, instance=replace(canary.instance, is_restart_problem=is_restart))
    return replace(canary, problem=problem)


def _failure_text(check: Check) -> str:
    name = check.name or check.check_id
    title = name if name.endswith(" check") else f"check {name}"
    return f"{title} was {check.status}: {check.output}"


def _shortened(text: str) -> str:
    text = text.rstrip(": \n")
    if len(text) <= _PROBLEM_MAX:
        return text
    start = text[: _PROBLEM_MAX - 1].rstrip(SPACES)
    whole_words = start[: max(0, *map(start.rfind, SPACES))].rstrip(SPACES)
    return f"{whole_words or start.lstrip(SPACES)} …"
