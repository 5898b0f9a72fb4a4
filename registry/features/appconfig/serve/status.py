"""The query for the release of an application, and for what its instances report."""

from collections.abc import Generator
from functools import cache, partial
from typing import Annotated, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.rollouts import RolloutObject
from registry.appconfig.output.unused_profiles import UnusedProfiles
from registry.features.appconfig.rollout.fleet import health_of, instances_of_application
from registry.features.appconfig.rollout.queries import progress_of
from registry.features.appconfig.rollout.records import SERVING, Place
from registry.features.appconfig.rollout.rollback_wait import Excuses, undone_rollouts
from registry.features.appconfig.rollout.storage import (
    activity_of,
    canaries_of,
    pins_topic,
    rollout_topic,
    unfinished_rollout,
)
from registry.features.appconfig.serve.missed_variables import missed_warning
from registry.features.appconfig.serve.sources_query import Choice, choose_release
from registry.features.appconfig.store.application_queries import stays_behind
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.permissions import (
    folder_of,
    may_read_folder,
    prefix_of,
    would_read_profile,
)
from registry.features.appconfig.tables.reports import (
    APPLICATIONS_TOPIC,
    REPORTS,
    Report,
    reported_applications,
    reporter_health_topic,
    reports_topic,
)
from registry.features.appconfig.tables.repositories import head_topic
from registry.features.appconfig.tables.served_releases import (
    ServedRelease,
    named_services,
    revision_of,
    served_release_of,
    served_topics,
)
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Listing, Query, max_index
from registry.state.catalog.records import service_topic
from registry.state.indexes import last_indexes
from registry.state.subjects import topic_index
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN
from registry.values.catalog import fold
from registry.values.fields.levels import Advisory, Since


class Status(msgspec.Struct, frozen=True):
    release: int  # the release that the application is served; 0 before the first
    reports: list[Report]
    health: list[str]  # the health of each report's instance
    rollout: RolloutObject | None  # the unfinished rollout, if any
    served: list[int]  # the release that the instance of each report gets
    repository: str
    is_behind: bool
    #: By position in `reports`: the text that names the instance's unused profiles and variables.
    warnings: Annotated[dict[int, str], Advisory] = {}
    #: The positions in `reports` of the instances that a rollback skips
    #: (`rollout/rollback_wait.py`).
    excused: Annotated[tuple[int, ...], Since(8)] = ()


class ReleaseStatus(Query[Status], tag="config-status", frozen=True, kw_only=True):
    """Returns a report for each instance of an application, empty if the instance has sent none."""

    app: str

    uses_subject_index = True
    filtered_by = ("node", "service")
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", prefix_of(self.app), "read")

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Status]:
        served = served_release_of(reader, self.app)
        found = instances_of_application(reader, served, permissions)
        reports = [
            REPORTS.get(reader, self.app, *place)
            or Report(each.service.node, each.service.id, each.service.name)
            for place, each in sorted(found.items())
        ]
        if permissions.hides_some("key", folder_of(self.app)):
            # Hide errors and digests: an error may name a setting of any profile, and a digest
            # could confirm a guessed value.
            reports = [replace(each, error=each.error and HIDDEN, digest="") for each in reports]
        health = [health_of(found[place].checks) for place in sorted(found)]
        rollout = unfinished_rollout(reader, self.app)
        progress = None if rollout is None else progress_of(permissions, reader, rollout)
        choices = _releases_at(reader, served, sorted(found))
        numbers = [each.number for each in choices]
        warnings = _warnings(permissions, reader, served, reports, choices)
        is_behind = stays_behind(reader, served)
        return 0, Status(
            served.number,
            reports,
            health,
            progress,
            numbers,
            served.repository,
            is_behind,
            warnings,
            _excused(reader, self.app, reports, health),
        )

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        current = served_release_of(reader, self.app)
        served = *served_topics(current), head_topic(current.repository), pins_topic(self.app)
        named = map(service_topic, sorted(named_services(reader, current)))
        health = *named, reporter_health_topic(self.app)
        return (reports_topic(self.app), rollout_topic(self.app), *health, *served)


class ListReportedApplications(
    Listing[str], tag="config-reported-applications", frozen=True, kw_only=True
):
    """Lists the applications that an instance has reported."""

    level = 8
    waits_for = (APPLICATIONS_TOPIC,)
    filtered_by = ("key",)

    authorize = any_token
    visible = unfiltered

    @override
    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[str, None, int]:
        index = max_index(reader, "services")  # a report is deleted only with its service
        for app in reported_applications(reader):
            index = max(index, topic_index(reader, reports_topic(app)))
            if may_read_folder(permissions, app):
                yield app
        return index


def _releases_at(reader: Reader, current: ServedRelease, places: list[Place]) -> list[Choice]:
    """Return the release that is served to each of these instances."""
    activity = activity_of(reader, current.app)
    floor = last_indexes(reader).restore_index
    canaries = canaries_of(reader, current.app)
    pins = {each.instance.place: each.number for each in canaries if each.instance.follows}
    return [choose_release(current, activity, floor, pins.get(at, 0)) for at in places]


def _excused(reader: Reader, app: str, reports: list[Report], health: list[str]) -> tuple[int, ...]:
    suspects = [at for at, it in enumerate(reports) if health[at] not in SERVING or it.has_stopped]
    if not (suspects and (undone := list(undone_rollouts(reader, app)))):
        return ()
    excuses = Excuses(reader, app, undone)
    return tuple(
        at for at in suspects if excuses.of((fold(reports[at].node), fold(reports[at].instance)))
    )


def _warnings(
    permissions: Permissions,
    reader: Reader,
    current: ServedRelease,
    reports: list[Report],
    choices: list[Choice],
) -> dict[int, str]:
    """Name each instance's profiles that select nothing, and the variables that it misses."""

    @cache
    def unused_in(canary: str | None) -> UnusedProfiles:
        revision = revision_of(reader, current) if canary is None else get_revision(reader, canary)
        may_see = partial(would_read_profile, permissions, current.app)
        return UnusedProfiles(current.app, revision, may_see)

    def warning(report: Report, choice: Choice) -> str:
        unused = ""
        if choice.number and report.profiles:
            unused = unused_in(choice.canary_revision).warning(report.profiles)
        return f"{unused} {missed_warning(permissions, reader, current.app, report)}".strip()

    return {
        at: text for at, text in enumerate(map(warning, reports, choices, strict=False)) if text
    }
