"""Records what happens to the instances of a rollout, inside the command in which it happens.

So no failure is lost, however short it is, and whichever server leads afterwards.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from registry.features.appconfig.rollouts.fleet import health_of
from registry.features.appconfig.rollouts.records import GONE, Instance, Rollout, Trial, is_failure
from registry.features.appconfig.rollouts.storage import (
    TRIALS,
    get_rollout,
    is_any_running,
    put_rollout,
    put_trial,
)
from registry.features.appconfig.store.reports import APPLIED, REPORTS, Report
from registry.state.base import Listener, Transaction
from registry.state.catalog.records import checks_of_instance, fold, get_service, node_level_checks
from registry.storage.store import Reader
from registry.values.catalog import PASSING, Check, Service

_PROBLEM_MAX: Final = 200


@Listener
def after_command(tx: Transaction) -> None:
    if tx.catalog_changes and is_any_running(tx):
        for key in _touched(tx):
            for trial in list(TRIALS.scan(tx, *key)):
                _record(tx, trial, _with_health(tx, trial))


def _touched(tx: Transaction) -> list[tuple[str, ...]]:
    """The instances, and the whole nodes, whose health the command may have changed."""
    keys = set[tuple[str, ...]]()
    for old, new in tx.catalog_changes:
        for each in filter(None, (old, new)):
            if type(each) is Service:
                keys.add((fold(each.node), fold(each.id)))
            elif type(each) is Check and not (old and new and _effect(old) == _effect(new)):
                keys.add(tuple(map(fold, filter(None, (each.node, each.service_id)))))
    return sorted(keys)


def _effect(check: Check) -> tuple[str, str]:
    return check.status, check.service_id


def note_report(tx: Transaction, app: str, report: Report, *, is_repeated: bool) -> None:
    """Record that an instance runs a release, and perhaps has just rejected a newer one."""
    if not is_any_running(tx):
        return
    old = TRIALS.get(tx, fold(report.node), fold(report.instance), app)
    if old is not None and old.health != GONE:
        # In doubt, a new error without a number is about this release.
        is_meant = report.rejected == old.number if report.rejected else not is_repeated
        error = old.error or (report.error if is_meant else "")
        has_release = report.release == old.number
        has_applied = has_release and report.state == APPLIED
        new = replace(old, has_release=has_release, has_applied=has_applied, error=error)
        _record(tx, old, new if new.has_release == old.has_release else asked_again(tx, new))


def new_trial(reader: Reader, rollout: Rollout, instance: Instance) -> Trial:
    """One that joins may have reported the release, or rejected it, before it is taken."""
    health, problem = _health_now(reader, instance)
    report = REPORTS.get(reader, instance.app, *instance.place) if rollout.is_open else None
    is_reported = report is not None and report.release == rollout.number
    return Trial(
        instance=instance,
        number=rollout.number,
        step=rollout.step,
        health=health,
        problem=problem,
        has_release=is_reported,
        has_applied=is_reported and report is not None and report.state == APPLIED,
        error=report.error if report and report.rejected == rollout.number else "",
        is_recovering=is_failure(health),
        has_joined=rollout.is_open,
    )


def asked_again(tx: Transaction, trial: Trial) -> Trial:
    """The trial without its confirmation. Its agent is asked for one once it has the release."""
    is_asked = trial.instance.is_attested and not (trial.awaits_report or trial.has_left)
    return replace(trial, asked_index=tx.index if is_asked else 0)


def _record(tx: Transaction, old: Trial, new: Trial) -> None:
    if new == old:
        return
    put_trial(tx, old, new)
    # A decision that is on its way has not seen this. Flapping must not void each one.
    is_news = new.error != old.error or (old.is_ready and not new.instance.is_flapping)
    if is_news and (rollout := get_rollout(tx, new.instance.app, new.number)) is not None:
        put_rollout(tx, rollout)


def _health_now(reader: Reader, instance: Instance) -> tuple[str, str]:
    """The health of an instance, and the description of a check that does not pass."""
    service = get_service(reader, instance.node, instance.id)
    if service is None or fold(service.name) != fold(instance.service):
        return GONE, "it was deregistered"
    checks = [*node_level_checks(reader, service.node), *checks_of_instance(reader, service)]
    failing = (each for each in checks if each.status != PASSING)
    texts = (f"{_title(it)} was {it.status}: {it.output}" for it in failing)
    return health_of(checks), next(texts, "").rstrip(": \n")[:_PROBLEM_MAX]


def _title(check: Check) -> str:
    name = check.name or check.check_id
    return name if name.endswith(" check") else f"check {name}"


def _with_health(tx: Transaction, old: Trial) -> Trial:
    health, problem = _health_now(tx, old.instance)
    if health == old.health or (is_failure(health) and is_failure(old.health)):
        return old
    new = replace(old, health=health, problem=problem or old.problem)
    if health == GONE:
        new = replace(new, has_release=False, has_applied=False)
        # One that fails and then leaves was not just scaled in. Its grace time runs on.
        return asked_again(tx, replace(new, health=old.health) if is_failure(old.health) else new)
    if health == PASSING and old.health != GONE:
        return new if is_failure(old.health) else asked_again(tx, new)
    if is_failure(health) or (old.health == GONE and not new.has_left):
        is_early = not old.was_ready or tx.now_ms < old.restart_until_ms
        is_restart = is_early and not old.has_restarted
        new = replace(new, has_restarted=True, failures=old.failures + (not is_restart))
    return asked_again(tx, new)
