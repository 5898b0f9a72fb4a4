"""The query for the release of an application, and for what its instances report."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.rollouts.fleet import health_by_place
from registry.features.appconfig.rollouts.queries import Progress, progress_of
from registry.features.appconfig.rollouts.records import GONE
from registry.features.appconfig.rollouts.storage import TRIALS, get_rollout, rollout_topic
from registry.features.appconfig.store.releases import (
    current_release,
    served_release,
    served_topics,
)
from registry.features.appconfig.store.reports import REPORTS, Report, reports_topic
from registry.features.appconfig.store.revisions import Scope
from registry.features.appconfig.store.rights import folder_of, prefix_of
from registry.state.acl.declarations import unfiltered
from registry.state.base import Query
from registry.state.catalog.records import fold, instances_of, service_topic
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN


class Status(msgspec.Struct, frozen=True):
    release: int  # that the application is served; 0 before the first
    reports: list[Report]
    health: list[str]  # of the instance of each report
    rollout: Progress | None  # the running one
    is_canary: list[bool]  # whether the instance of each report gets its release


class ReleaseStatus(Query, tag="config-status", frozen=True, kw_only=True):
    """The reports about an application, and empty ones for other instances of its service."""

    app: str

    uses_subject_index = True
    filtered_by = ("node", "service")
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", prefix_of(Scope(self.app)), "read")

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Status]:
        silent = (Report(each.node, each.id, each.name) for each in instances_of(reader, self.app))
        found = {
            (fold(each.node), fold(each.instance)): each
            for reports in (silent, REPORTS.scan(reader, self.app))
            for each in reports
            if permissions.allows("service", each.service, "read")
            and permissions.allows("node", each.node, "read")
        }
        # An error may quote a value of any layer, and a digest confirms a guess of one.
        hides_errors = permissions.hides_some("key", folder_of(self.app))
        hides_digests = hides_errors or (
            current_release(reader, SHARED).modify_index
            and permissions.hides_some("key", folder_of(SHARED))
        )
        reports = [
            replace(
                each,
                error=HIDDEN if each.error and hides_errors else each.error,
                digest="" if hides_digests else each.digest,
            )
            for _, each in sorted(found.items())
        ]
        services = sorted({fold(each.service) for each in reports})
        known = {at: it for name in services for at, it in health_by_place(reader, name).items()}
        health = [known.get(place, GONE) for place in sorted(found)]
        served = served_release(reader, self.app)
        rollout = get_rollout(reader, served.rollout)
        progress = None if rollout is None else progress_of(permissions, reader, rollout)
        trials = (rollout and TRIALS.get(reader, *place, self.app) for place in sorted(found))
        is_canary = [served.is_open or bool(each and each.instance.follows) for each in trials]
        return 0, Status(served.number, reports, health, progress, is_canary)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        services = {self.app, *(each.service for each in REPORTS.scan(reader, self.app))}
        rollout = rollout_topic(served_release(reader, self.app).rollout)
        health = map(service_topic, sorted(services))
        return (reports_topic(self.app), rollout, *health, *served_topics(self.app))
