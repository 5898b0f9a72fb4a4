"""The query for the profiles that an instance reports, for a check or a job beside its program."""

from collections.abc import Iterable
from typing import Annotated, override

from registry.acl.permissions import Permissions
from registry.appconfig.output.requests import NAMES_BYTES_MAX
from registry.appconfig.revisions.revision import Profiles
from registry.features.appconfig.tables.permissions import prefix_of, would_read_profile
from registry.features.appconfig.tables.reports import REPORTS, Report, reports_topic
from registry.state.acl.declarations import unfiltered
from registry.state.base import CachePolicy, Query
from registry.state.catalog.records import fold
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound

_Name = Annotated[str, Bound(max_length=NAMES_BYTES_MAX)]


class ReportedProfiles(Query[list[Profiles]], tag="config-profiles", frozen=True, kw_only=True):
    """Returns the distinct profiles that the instances with this id report; empty if none does.

    A token sees a report if it may read the instance's service, or the reported profiles.
    """

    app: _Name
    instance: _Name
    node: _Name = ""  # "" for any node

    level = 8
    cache_policy = CachePolicy(outlasts_servers=True, is_stored=True)
    uses_subject_index = True
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", prefix_of(self.app), "read")

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, list[Profiles]]:
        def is_visible(report: Report) -> bool:
            return permissions.allows("service", report.service, "read") or (
                bool(report.profiles)
                and all(would_read_profile(permissions, self.app, name) for name in report.profiles)
            )

        return 0, sorted({report.profiles for report in filter(is_visible, self._reports(reader))})

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (reports_topic(self.app),)

    def _reports(self, reader: Reader) -> Iterable[Report]:
        wanted = fold(self.instance)
        if self.node:
            report = REPORTS.get(reader, self.app, fold(self.node), wanted)
            return [report] if report else []
        reports = REPORTS.scan(reader, self.app)
        return (report for report in reports if fold(report.instance) == wanted)
