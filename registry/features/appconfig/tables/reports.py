"""Stores which configuration each instance reports, until the instance is deregistered.

config-reports    application, node, instance -> Report
config-reporters  node, instance              -> Reporter
"""

import zlib
from collections.abc import Iterator
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects.variables import NAME_CHARACTERS_MAX, NAMES_MAX
from registry.enums import OpenEnum
from registry.state.base import CatalogListener, Transaction
from registry.state.catalog.records import fold
from registry.state.level import state_level
from registry.state.tables import Table, rows_under
from registry.state.topics import Topic, wake_topic
from registry.storage.keys import SEPARATOR
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Check, Service
from registry.values.fields.bounds import Bound
from registry.values.fields.levels import Since

ReportState = OpenEnum[Literal["", "fetched", "applied", "rejected"]]

#: The states of a report. A read implies "fetched"; the client has to report the other two.
FETCHED: Final = "fetched"
APPLIED: Final = "applied"
REJECTED: Final = "rejected"

#: The number of hash buckets for instance ids. All servers must agree on it, since `apply` uses it.
BUCKETS: Final = 1024


#: From this feature level, an instance of any service can report an application, and then takes
#: part in its rollouts.
ANY_SERVICE_LEVEL: Final = 8

#: Touched when an application gets its first report or loses its last.
APPLICATIONS_TOPIC: Final = wake_topic("config-reports")


def bucket_of(instance: str) -> int:
    """Hash an instance's id to a bucket, which can be shown to tokens that may not read the id."""
    return zlib.crc32(fold(instance).encode()) % BUCKETS


class Report(msgspec.Struct, frozen=True, gc=False, array_like=True):
    node: str
    instance: str
    service: str
    release: int = 0
    profiles: tuple[str, ...] = ()
    digest: str = ""  # "" if unknown
    state: ReportState = ""  # "" if the instance has not reported
    error: str = ""  # why the instance has rejected a newer configuration
    #: Whether the instance reports "applied" or "rejected" for each release. If so, a mere fetch
    #: does not show that it runs the release.
    confirms: bool = False
    time_ms: int = 0  # when this report last changed
    follows: bool = False  # whether the instance reloads its configuration while it runs
    rejected: int = 0  # the release that `error` is about; 0 if unknown
    since_ms: int = 0  # when the instance got `release`

    @property
    def has_stopped(self) -> bool:
        """Whether the instance has said that it runs no release, and will not load one."""
        return self.state == APPLIED and not (self.release or self.follows)


_Names = Annotated[
    tuple[Annotated[str, Bound(max_length=NAME_CHARACTERS_MAX)], ...], Bound(max_length=NAMES_MAX)
]


class MissedVariables(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The names of the environment variables that an instance's program does not get."""

    unfilled: _Names = ()  # wanted, but no value fills them
    changes_left_out: _Names = ()  # changed, but not wanted


NONE_MISSED: Final = MissedVariables()


class Reporter(msgspec.Struct, frozen=True):
    applications: tuple[str, ...] = ()
    #: By application. A `Report` is stored as an array, so a further field would change all rows.
    missed: Annotated[dict[str, MissedVariables] | UnsetType, Since(4)] = UNSET

    def missed_of(self, app: str) -> MissedVariables:
        return (self.missed or {}).get(app, NONE_MISSED)


REPORTS: Final = Table("config-reports", Report)
REPORTERS: Final = Table("config-reporters", Reporter)


def reporter_at(reader: Reader, node: str, instance: str) -> Reporter:
    return REPORTERS.get(reader, fold(node), fold(instance)) or Reporter()


def reports_topic(app: str) -> Topic:
    return ("config-reports", app)


def reporter_health_topic(app: str) -> Topic:
    """Touched, from `ANY_SERVICE_LEVEL`, when a check of an instance with a report changes.

    A read that waited for the topics of their services would have to scan all reports on the loop.
    """
    return ("config-reporter-health", app)


def has_reports(reader: Reader, app: str) -> bool:
    return next(rows_under(reader, REPORTS.key(app), limit=1), None) is not None


def touch_applications(tx: Transaction, app: str) -> None:
    """Call this before a report is added, and after one is deleted."""
    if not has_reports(tx, app):
        tx.touch(APPLICATIONS_TOPIC)


def reporting_services(reader: Reader, app: str) -> set[str]:
    """Return the services, in lower case, of the instances that join an application by a report."""
    if state_level(reader) < ANY_SERVICE_LEVEL:
        return set()
    return {fold(report.service) for report in REPORTS.scan(reader, app)}


def reported_applications(reader: Reader) -> Iterator[str]:
    """Yield each application that has reports, reading only one row per application."""
    start = REPORTS.prefix
    stop = prefix_stop(REPORTS.prefix)
    while row := next(reader.scan(start, stop, limit=1), None):
        name = row[0][len(REPORTS.prefix) :].partition(SEPARATOR)[0]
        yield name.decode(errors="replace")
        start = REPORTS.prefix + name + SEPARATOR + b"\xff"


@CatalogListener
def after_command(tx: Transaction) -> None:
    """Remove the reports of instances that are gone, or that belong to another service now."""
    _touch_reporters(tx)
    for old, new in tx.catalog_changes:
        if type(old) is Service and (new is None or new.name != old.name):
            key = fold(old.node), fold(old.id)
            if (reporter := REPORTERS.get(tx, *key)) is not None:
                REPORTERS.delete(tx, *key)
                for app in reporter.applications:
                    REPORTS.delete(tx, app, *key)
                    tx.touch(reports_topic(app))
                    touch_applications(tx, app)


def _touch_reporters(tx: Transaction) -> None:
    checks = (record for change in tx.catalog_changes for record in change if type(record) is Check)
    for node, instance in dict.fromkeys((check.node, check.service_id) for check in checks):
        if instance:
            reporters = [reporter_at(tx, node, instance)]
        else:  # a check of a node counts for all its instances
            reporters = list(REPORTERS.scan(tx, fold(node)))
        apps = sorted({app for reporter in reporters for app in reporter.applications})
        if apps and state_level(tx) >= ANY_SERVICE_LEVEL:
            tx.touch(*map(reporter_health_topic, apps))
