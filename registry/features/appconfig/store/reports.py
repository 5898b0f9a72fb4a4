"""Which configuration each service instance has, by its own report. Reports end with the instance.

config-reports    application, node, instance -> Report
config-reporters  node, instance              -> Reporter
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from typing import Final

import msgspec

from registry.state.base import CatalogListener, Transaction
from registry.state.catalog.records import fold
from registry.state.tables import Table
from registry.state.topics import Topic
from registry.storage.keys import SEPARATOR
from registry.storage.store import Reader, prefix_stop
from registry.values.catalog import Service

#: The states of a report. A read gives the first; only the client knows the others.
FETCHED, APPLIED, REJECTED = "fetched", "applied", "rejected"

#: A part of `apply`.
BUCKETS: Final = 1024


def bucket_of(instance: str) -> int:
    """Stands for an id where a token may not read that."""
    return zlib.crc32(fold(instance).encode()) % BUCKETS


class Report(msgspec.Struct, frozen=True, gc=False, array_like=True):
    node: str
    instance: str
    service: str
    release: int = 0
    profiles: tuple[str, ...] = ()
    digest: str = ""  # "" if unknown
    state: str = ""  # "" if it has not reported
    error: str = ""  # why it has rejected a newer configuration
    #: Whether it says "applied" or "rejected" to each release. Then a fetch is no evidence.
    confirms: bool = False
    time_ms: int = 0  # since when it reports this
    follows: bool = False  # whether it takes a new configuration while it runs
    rejected: int = 0  # the release that `error` is about; 0 if unknown
    since_ms: int = 0  # since when it has `release`


class Reporter(msgspec.Struct, frozen=True):
    applications: tuple[str, ...] = ()


REPORTS: Final = Table("config-reports", Report)
REPORTERS: Final = Table("config-reporters", Reporter)


def reports_topic(app: str) -> Topic:
    return ("config-reports", app)


def reported_applications(reader: Reader) -> Iterator[str]:
    """Yield each name about which an instance reports. It reads one row for each name."""
    start, stop = REPORTS.prefix, prefix_stop(REPORTS.prefix)
    while row := next(reader.scan(start, stop, limit=1), None):
        name = row[0][len(REPORTS.prefix) :].partition(SEPARATOR)[0]
        yield name.decode(errors="replace")
        start = REPORTS.prefix + name + SEPARATOR + b"\xff"


@CatalogListener
def after_command(tx: Transaction) -> None:
    """Remove the reports of instances that are gone, or that belong to another service now."""
    for old, new in tx.catalog_changes:
        if type(old) is Service and (new is None or new.name != old.name):
            key = fold(old.node), fold(old.id)
            if (reporter := REPORTERS.get(tx, *key)) is not None:
                REPORTERS.delete(tx, *key)
                for app in reporter.applications:
                    REPORTS.delete(tx, app, *key)
                    tx.touch(reports_topic(app))
