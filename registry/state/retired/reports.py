"""Stores the reports of 1.0's clients exactly as 1.0 does, until no such server is left.

An operator can pause releases for an upgrade, but not reports. Nothing here reads them. But they
raise indexes that other reads share (`registry.state.subjects`), so a server that ignored them
would differ from the others for good.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.declarations import validate_stored
from registry.state.base import Command, Listener, Refused, Transaction
from registry.state.catalog.records import fold, get_service
from registry.state.level import CONFIG_LEVEL, RELEASE_LEVEL, has_level
from registry.state.retired.names import REPORT
from registry.state.tables import Table
from registry.storage.store import Reader
from registry.values.bounds import Unsigned
from registry.values.catalog import Service

_APPLICATIONS_MAX: Final = 16
_REFUSED: Final = Refused("this report of version 1.0 was not stored", "bad-request")


class _Report(msgspec.Struct, frozen=True, array_like=True):
    node: str
    instance: str
    service: str
    release: int = 0
    error: str = ""
    time_ms: int = 0


class _Reporter(msgspec.Struct, frozen=True):
    applications: tuple[str, ...] = ()


_REPORTS: Final = Table("appconfig-reports", _Report)
_REPORTERS: Final = Table("appconfig-reporters", _Reporter)


class FormerReport(Command, tag=REPORT, frozen=True, kw_only=True):
    """A report that a leader of 1.0 has put into the log."""

    app: str
    node: str
    service_id: str
    release: Unsigned = 0
    error: str = ""
    others: tuple[str, ...] = ()

    level = CONFIG_LEVEL
    is_contested = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        # This keeps ordinary tokens from sending it. `Rechecked` asks only for the services.
        permissions.validate("key", b"", "write-tree")
        for service_id in (self.service_id, *self.others):
            if (service := get_service(reader, self.node, service_id)) is not None:
                validate_stored(permissions, "service", service.name, "write")

    def apply(self, tx: Transaction) -> Refused | None:
        stored = (self._store(tx, each) for each in (self.service_id, *self.others))
        return _REFUSED if has_level(tx, RELEASE_LEVEL) or not all(stored) else None

    def _store(self, tx: Transaction, service_id: str) -> bool:
        if (service := get_service(tx, self.node, service_id)) is None:
            return False
        key = fold(service.node), fold(service.id)
        old = _REPORTS.get(tx, self.app, *key)
        if old is not None and (old.release, old.error) == (self.release, self.error):
            return True
        applications = (_REPORTERS.get(tx, *key) or _Reporter()).applications
        if self.app not in applications:
            if len(applications) >= _APPLICATIONS_MAX:
                return False
            _REPORTERS.put(tx, _Reporter((*applications, self.app)), *key)
        new = _Report(service.node, service.id, service.name, self.release, self.error, tx.now_ms)
        _REPORTS.put(tx, new, self.app, *key)
        tx.touch(("appconfig-reports", self.app))
        return True


@Listener
def after_command(tx: Transaction) -> None:
    """Remove the reports of instances that are gone, or that belong to another service now."""
    if not tx.catalog_changes or has_level(tx, RELEASE_LEVEL):
        return
    for old, new in tx.catalog_changes:
        if type(old) is Service and (new is None or new.name != old.name):
            key = fold(old.node), fold(old.id)
            if (reporter := _REPORTERS.get(tx, *key)) is not None:
                _REPORTERS.delete(tx, *key)
                for app in reporter.applications:
                    _REPORTS.delete(tx, app, *key)
                    tx.touch(("appconfig-reports", app))
