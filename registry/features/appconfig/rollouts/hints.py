"""The releases that have changed what an instance runs, shortly before it failed."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, cached_property, partial
from itertools import islice
from typing import Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.rollouts.fleet import variant_of
from registry.features.appconfig.rollouts.records import APPROVAL, Place, Rollout, Trial
from registry.features.appconfig.rollouts.storage import RESULTS, get_rollout, trials_of
from registry.features.appconfig.store.objects import get_revision
from registry.features.appconfig.store.releases import ABORTED, RELEASES, RUNNING, Release, part_of
from registry.features.appconfig.store.reports import REPORTERS, REPORTS, Report
from registry.features.appconfig.store.revisions import Override, Revision
from registry.features.appconfig.store.rights import folder_of, may_list
from registry.state.hints import Finder, FindHints, HintSource
from registry.storage.store import Reader
from registry.values.catalog import fold
from registry.values.causes import UNDONE, WINDOW_MS, Failure, Hint
from registry.values.times import time_of

#: The releases of an application before a failure that are examined.
_SUSPECTS_MAX: Final = 8
#: Agents batch reports, so a failure that follows at once can be stored before the report.
_REPORT_LAG_MS: Final = 1000


@HintSource
def recent_releases(query: FindHints, permissions: Permissions, reader: Reader) -> Finder:
    return _Releases(permissions, reader).find


class _Releases:
    """Decodes each record once for all failures of a query."""

    def __init__(self, permissions: Permissions, reader: Reader) -> None:
        self._permissions, self._reader = permissions, reader
        self._rollout = cache(partial(get_rollout, reader))
        self._revision = cache(partial(get_revision, reader))
        self._trials = cache(self._read_trials)
        self._changing = cache(lambda app: [it for it in self._newest_first if app in it.changes])

    @cached_property
    def _newest_first(self) -> list[Release]:
        return list(RELEASES.scan(self._reader))[::-1]

    def find(self, failure: Failure) -> Iterator[Hint]:
        for app, report in self._reports(failure):
            earlier = (each for each in self._changing(app) if each.time_ms <= failure.time_ms)
            for release in islice(earlier, _SUSPECTS_MAX):
                if hint := self._hint(release, app, report, failure):
                    yield hint
                    break

    def _hint(self, release: Release, app: str, report: Report, failure: Failure) -> Hint | None:
        received_ms = self._received_ms(release, app, report, failure)
        at_ms = received_ms or self._rolled_back_ms(release, app, report, failure)
        if not at_ms or not (owner := next(self._changed_owners(release, app, report), "")):
            return None
        number, time, key = release.number, time_of(at_ms), folder_of(app).decode()
        if release.rollback_of and (undone := self._previous(release, owner)):
            # Until the instance reports the rollback, the suspect is the release that it undoes.
            if report.release < number or report.time_ms > failure.time_ms + _REPORT_LAG_MS:
                return None
            return Hint("rollback", ABORTED, str(undone.number), time, key)
        if received_ms:
            action = UNDONE if self._is_undone(release, app, report) else release.state
            return Hint("release", action, f"release {number}", time, key, owner, number)
        return Hint("rollback", release.state, str(number), time, key)

    def _is_undone(self, release: Release, app: str, report: Report) -> bool:
        """Whether the instance has reported a rollback of all that the release changed for it."""
        for owner in self._changed_owners(release, app, report):
            rollback = self._last_rollback(app, owner, report)
            if not (rollback and rollback.rollback_of < release.number < rollback.number):
                return False
            # By default, a rollback keeps the secrets.
            before, during, after = (
                self._secrets(it, owner, report)
                for it in (self._previous(release, owner), release, rollback)
            )
            if (before ^ during) & (before ^ after):
                return False
        return True

    def _last_rollback(self, app: str, owner: str, report: Report) -> Release | None:
        reported = (it for it in self._changing(app) if it.number <= report.release)
        rollbacks = (it for it in reported if it.rollback_of and it.is_published)
        return next((it for it in rollbacks if owner in it.changed), None)

    def _secrets(self, release: Release | None, owner: str, report: Report) -> set[str]:
        if release is None or release.is_purged:
            return set()
        inputs = _inputs(self._revision(release.revisions[owner]), report)
        return {it.secret for it in inputs if isinstance(it, Override) and it.secret}

    def _reports(self, failure: Failure) -> Iterator[tuple[str, Report]]:
        """An instance that reports nothing belongs to the application with its service's name."""
        place = fold(failure.node), fold(failure.service_id)
        silent = Report(failure.node, failure.service_id, failure.service)
        reporter = REPORTERS.get(self._reader, *place)
        for app in reporter.applications if reporter else filter(None, [failure.service]):
            report = REPORTS.get(self._reader, app, *place) or silent
            if report.service == failure.service and may_list(self._permissions, app):
                yield app, report

    def _read_trials(self, number: int) -> dict[tuple[str, Place], Trial]:
        result, rollout = RESULTS.get(self._reader, part_of(number)), self._rollout(number)
        trials = result.trials if result else trials_of(self._reader, rollout) if rollout else ()
        return {(each.instance.app, each.instance.place): each for each in trials}

    def _trial(self, release: Release, app: str, report: Report) -> Trial | None:
        return self._trials(release.number).get((app, (fold(report.node), fold(report.instance))))

    def _received_ms(self, release: Release, app: str, report: Report, failure: Failure) -> int:
        """When the instance got the release; 0 unless that was shortly before the failure."""
        rollout = self._rollout(release.number)
        began_ms = rollout.began_ms if rollout else release.time_ms
        last_ms = release.failed_ms or (rollout.phase_ms if rollout else began_ms)
        is_over = release.state != RUNNING and failure.time_ms > last_ms + WINDOW_MS
        is_later = failure.time_ms < began_ms or (
            not rollout and failure.index < release.modify_index
        )
        if is_over or is_later:
            return 0
        if report.release == release.number and report.time_ms <= failure.time_ms:
            return max(began_ms, report.time_ms)
        trial = self._trial(release, app, report)
        return began_ms if _was_served(release, rollout, trial, report, failure) else 0

    def _rolled_back_ms(self, release: Release, app: str, report: Report, failure: Failure) -> int:
        """When the instance lost the release again; 0 unless shortly before the failure."""
        if release.state != ABORTED or not (rollout := self._rollout(release.number)):
            return 0
        # The time of a person's abort is not stored, but the instance has reported its return.
        has_returned = (
            report.release < release.number and 0 <= report.time_ms - rollout.phase_ms <= WINDOW_MS
        )
        at_ms = release.failed_ms or (report.time_ms if has_returned else rollout.phase_ms)
        if not 0 <= failure.time_ms - at_ms <= WINDOW_MS:
            return 0
        had_it = rollout.is_open or self._trial(release, app, report) is not None
        return at_ms if had_it and report.follows else 0

    def _previous(self, release: Release, owner: str) -> Release | None:
        earlier = (it for it in self._newest_first if it.number < release.number)
        return next((it for it in earlier if it.is_published and owner in it.changed), None)

    def _changed_owners(self, release: Release, app: str, report: Report) -> Iterator[str]:
        """The owners whose files have changed for this instance. A first release changes none."""
        rollout = self._rollout(release.number)
        for target in rollout.targets if rollout else ():
            if target.app == app and variant_of(report, target.overridden) in target.unchanged:
                return
        for owner in (each for each in (app, SHARED) if each in release.changed):
            before = self._previous(release, owner)
            is_stored = before and not (before.is_purged or release.is_purged)
            if before and is_stored and may_list(self._permissions, owner):
                old, new = (self._revision(each.revisions[owner]) for each in (before, release))
                if old.content.files and _inputs(old, report) != _inputs(new, report):
                    yield owner


def _was_served(
    release: Release, rollout: Rollout | None, trial: Trial | None, report: Report, failure: Failure
) -> bool:
    """For an instance that has not reported the release before its failure: it may have crashed."""
    if report.rejected == release.number or (trial and trial.is_recovering):
        return False
    if report.release == release.number:
        return True
    takes_it = report.follows or not report.state
    if rollout is None or release.is_published:
        return takes_it or report.release > release.number
    if release.state == ABORTED:
        is_in_time = failure.index <= release.modify_index or failure.time_ms <= release.failed_ms
        if not is_in_time:
            return False
    is_canary = trial is not None and trial.instance.follows
    return rollout.phase != APPROVAL and (is_canary or (rollout.is_open and takes_it))


def _inputs(revision: Revision, report: Report) -> list[object]:
    profiles = ("", *report.profiles)
    whole = (it for it in revision.content.files if it.role == "whole" and it.profile in profiles)
    return [*revision.select(report.profiles, report.instance), *whole]
