"""Tells whether an instance is out of service for another reason than a rolled-back release.

A rollback does not wait for such an instance. It gets the current release at its next start.
"""

import enum
from collections.abc import Iterable, Iterator, Sequence

from registry.api_objects.rollouts import State
from registry.features.appconfig.rollout.fleet import own_health
from registry.features.appconfig.rollout.last_rollback import canaries_in
from registry.features.appconfig.rollout.records import LEFT, Place, Rollout
from registry.features.appconfig.rollout.storage import newest_rollouts
from registry.features.appconfig.tables.releases import release_of_rollout
from registry.features.appconfig.tables.reports import REPORTS, Report
from registry.state.catalog.records import checks_of_instance, get_service, node_level_checks
from registry.storage.store import Reader
from registry.values.catalog import CRITICAL, Check, is_restart_id


class Excuse(enum.Enum):
    #: It is in maintenance, has said that it stops, has lost its agent, or was down before.
    CERTAIN = enum.auto()
    #: It is down, but has never had the release, or has passed the whole rollout with it. Unless it
    #: reads its configuration again, its program has been stopped.
    IF_SILENT = enum.auto()


def undone_rollouts(reader: Reader, app: str) -> Iterator[Rollout]:
    """Yield the rollouts that were taken back since the last release that has stayed."""
    for rollout in newest_rollouts(reader, app):
        if rollout.is_withdrawn:
            yield rollout
        elif rollout.state.is_published and not rollout.rollback_of:
            return


class Excuses:
    """Evaluates the instances of one application against the releases that a rollback undoes."""

    def __init__(self, reader: Reader, app: str, undone: Iterable[Rollout]) -> None:
        self._reader = reader
        self._app = app
        rollouts = sorted(undone, key=lambda rollout: rollout.number)
        self._numbers = {rollout.number for rollout in rollouts}
        #: The instances that were down before each of them. One that has recovered may break again.
        self._down = set(rollouts[0].down if rollouts else ())
        self._down.intersection_update(*(rollout.down for rollout in rollouts))
        self._index = release_of_rollout(reader, rollouts[0].number).create_index if rollouts else 0
        #: Whether an instance has passed the last of these rollouts that it took part in.
        self._has_passed = {
            canary.instance.place: rollout.state is State.PROMOTED and canary.is_ready
            for rollout in rollouts
            for canary in canaries_in(rollout, reader)
        }
        #: A rollout that has served a release without trying it leaves no such evidence.
        self._tried = {it.number for it in rollouts if it.state is State.PROMOTED}

    def of(self, place: Place, since_ms: int | None = None) -> Excuse | None:
        """Return an instance's excuse, if any. A report since `since_ms` ends its silence."""
        reader = self._reader
        if (service := get_service(reader, *place)) is None:
            return None  # many programs deregister while they restart
        checks = [*checks_of_instance(reader, service), *node_level_checks(reader, service.node)]
        health = own_health(checks)
        report = REPORTS.get(reader, self._app, *place)
        if health in LEFT or (report and report.has_stopped):
            return Excuse.CERTAIN
        if health != CRITICAL:
            return None
        failing = [check for check in checks if check.service_id and check.status == CRITICAL]
        if place in self._down or any(check.modify_index < self._index for check in failing):
            return Excuse.CERTAIN
        is_heard = report and since_ms is not None and report.time_ms >= since_ms
        return None if is_heard or self._is_blamed(place, report, failing) else Excuse.IF_SILENT

    def _is_blamed(self, place: Place, report: Report | None, failing: Sequence[Check]) -> bool:
        """Whether a critical instance is restarting, or an undone release may have broken it."""
        if (report and report.error) or any(is_restart_id(check.check_id) for check in failing):
            return True
        has_had = report is None or report.release in self._numbers
        is_untried = report and has_had and report.release not in self._tried
        return bool(is_untried) or not self._has_passed.get(place, not has_had)
