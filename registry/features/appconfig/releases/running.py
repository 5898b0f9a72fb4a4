"""Which release each service instance runs, by its own report. Reports end with the instance.

appconfig-reports    application, node, instance -> Report
appconfig-reporters  node, instance              -> Reporter
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.features.appconfig.canaries.evidence import note_report
from registry.features.appconfig.canaries.judging import GONE, health_of
from registry.features.appconfig.canaries.queries import Progress, progress_of
from registry.features.appconfig.canaries.storage import canary_of, canary_topic
from registry.features.appconfig.layers.layout import Layer, folder_of
from registry.features.appconfig.releases.storage import served_release, served_topics
from registry.state.acl.declarations import unfiltered, validate_stored
from registry.state.base import Command, Listener, Query, Refused, Transaction
from registry.state.catalog.health import ServiceHealth
from registry.state.catalog.records import fold, get_service, instances_of, service_topic
from registry.state.level import CONFIG_LEVEL
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.acl import HIDDEN
from registry.values.bounds import Bound, Unsigned
from registry.values.catalog import Service

#: The applications about which one instance may report.
APPLICATIONS_MAX: Final = 16
ERROR_CHARACTERS_MAX: Final = 512
#: Further instances in one command. Applying it takes about 3 ms.
OTHERS_MAX: Final = 31


class Report(msgspec.Struct, frozen=True, gc=False, array_like=True):
    node: str
    instance: str
    service: str
    release: int = 0
    error: str = ""  # why it has rejected a newer configuration
    time_ms: int = 0  # since when it reports this; 0 = it has not reported


class Reporter(msgspec.Struct, frozen=True):
    applications: tuple[str, ...] = ()


REPORTS: Final = Table("appconfig-reports", Report)
REPORTERS: Final = Table("appconfig-reporters", Reporter)


def _topic(app: str) -> Topic:
    return ("appconfig-reports", app)


class ReportRunning(Command, tag="release-running", frozen=True, kw_only=True):
    """Store the release that an instance runs. It needs write access to the instance's service."""

    app: Annotated[str, Bound(max_length=1024)]
    node: str
    service_id: str
    release: Unsigned = 0
    error: Annotated[str, Bound(max_length=ERROR_CHARACTERS_MAX)] = ""
    #: Further instances of the node with the same report. All are stored, or none.
    others: Annotated[tuple[str, ...], Bound(max_length=OTHERS_MAX)] = ()

    level = CONFIG_LEVEL
    repeatable = True
    is_contested = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", Layer(self.app).prefix, "read")
        for service_id in (self.service_id, *self.others):
            if (service := get_service(reader, self.node, service_id)) is not None:
                validate_stored(permissions, "service", service.name, "write")

    def apply(self, tx: Transaction) -> Refused | None:
        for service_id in (self.service_id, *self.others):
            if refused := self._store(tx, service_id):
                return refused
        return None

    def _store(self, tx: Transaction, service_id: str) -> Refused | None:
        if (service := get_service(tx, self.node, service_id)) is None:
            text = f"node {self.node} has no service instance {service_id}: register it first"
            return Refused(text, "not-found")
        key = fold(service.node), fold(service.id)
        old = REPORTS.get(tx, self.app, *key)
        is_known = old is not None and (old.release, old.error) == (self.release, self.error)
        note_report(tx, self.app, service, self.release, "" if is_known else self.error)
        if is_known:
            return None
        applications = (REPORTERS.get(tx, *key) or Reporter()).applications
        if self.app not in applications:
            if len(applications) >= APPLICATIONS_MAX:
                text = f"an instance reports about at most {APPLICATIONS_MAX} applications"
                return Refused(text, "bad-request")
            REPORTERS.put(tx, Reporter((*applications, self.app)), *key)
        report = Report(service.node, service.id, service.name, self.release, self.error, tx.now_ms)
        REPORTS.put(tx, report, self.app, *key)
        tx.touch(_topic(self.app))
        return None


class LacksReport(Query, tag="release-lacks-report", frozen=True, kw_only=True):
    """Whether `ReportRunning` with these fields would store something. It needs the same rights."""

    app: str
    node: str
    service_id: str
    release: int = 0
    error: str = ""

    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        report = ReportRunning(app=self.app, node=self.node, service_id=self.service_id)
        report.authorize(permissions, reader)

    def run(self, reader: Reader) -> tuple[int, bool]:
        if get_service(reader, self.node, self.service_id) is None:
            return 0, False
        old = REPORTS.get(reader, self.app, fold(self.node), fold(self.service_id))
        return 0, old is None or (old.release, old.error) != (self.release, self.error)


@Listener
def after_command(tx: Transaction) -> None:
    """Remove the reports of instances that are gone, or that belong to another service now."""
    for old, new in tx.catalog_changes:
        if type(old) is Service and (new is None or new.name != old.name):
            key = fold(old.node), fold(old.id)
            if (reporter := REPORTERS.get(tx, *key)) is not None:
                REPORTERS.delete(tx, *key)
                for app in reporter.applications:
                    REPORTS.delete(tx, app, *key)
                    tx.touch(_topic(app))


#: The node and the id of an instance, in lower case.
Place = tuple[str, str]


def health_by_place(reader: Reader, service: str) -> dict[Place, str]:
    """The health of each instance of a service."""
    _, found = ServiceHealth(name=service).run(reader)
    return {(fold(it.service.node), fold(it.service.id)): health_of(it.checks) for it in found}


class Status(msgspec.Struct, frozen=True):
    release: int  # that the application is served; 0 before the first
    reports: list[Report]
    health: list[str]  # of the instance of each report
    canary: Progress | None  # the running one


class ReleaseStatus(Query, tag="release-status", frozen=True, kw_only=True):
    """The reports about an application, and empty ones for other instances of its service."""

    app: str

    uses_subject_index = True
    filtered_by = ("node", "service")
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", Layer(self.app).prefix, "read")

    def run(self, reader: Reader) -> tuple[int, Status]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Status]:
        silent = (Report(each.node, each.id, each.name) for each in instances_of(reader, self.app))
        found = {
            (fold(each.node), fold(each.instance)): each
            for reports in (silent, REPORTS.scan(reader, self.app))
            for each in reports
            if permissions.allows("service", each.service, "read")
            and permissions.allows("node", each.node, "read")
        }
        # An error may quote a value of any layer.
        hides_errors = permissions.hides_some("key", folder_of(self.app))
        reports = [
            replace(each, error=HIDDEN) if each.error and hides_errors else each
            for _, each in sorted(found.items())
        ]
        services = sorted({fold(each.service) for each in reports})
        known = {at: it for name in services for at, it in health_by_place(reader, name).items()}
        health = [known.get(place, GONE) for place in sorted(found)]
        canary = canary_of(reader, self.app)
        progress = None if canary is None else progress_of(permissions, reader, canary)
        return 0, Status(served_release(reader, self.app).number, reports, health, progress)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        services = {self.app, *(each.service for each in REPORTS.scan(reader, self.app))}
        canary = canary_topic(served_release(reader, self.app).canary)
        health = map(service_topic, sorted(services))
        return (_topic(self.app), canary, *health, *served_topics(self.app))
