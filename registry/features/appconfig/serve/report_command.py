"""The command that stores instances' reports, and the query that tells which need storing."""

import enum
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, islice, repeat
from typing import Annotated, Final, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.appconfig.output.requests import NAMES_BYTES_MAX
from registry.features.appconfig.rollout.evidence import note_report
from registry.features.appconfig.serve.instance_lookup import (
    bucket_indexes,
    is_on_other_host,
    with_ids,
)
from registry.features.appconfig.tables.permissions import prefix_of
from registry.features.appconfig.tables.reports import (
    ANY_SERVICE_LEVEL,
    APPLIED,
    FETCHED,
    NONE_MISSED,
    REJECTED,
    REPORTERS,
    REPORTS,
    MissedVariables,
    Report,
    ReportState,
    bucket_of,
    reporter_at,
    reports_topic,
    touch_applications,
)
from registry.features.appconfig.tables.served_releases import named_services, served_release_of
from registry.state.acl.declarations import unfiltered, validate_stored
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.catalog.records import fold, get_service
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.catalog import Service
from registry.values.fields.bounds import Bound, TimeMs, Unsigned
from registry.values.fields.levels import Since

#: The most applications about which one instance may report.
APPLICATIONS_MAX: Final = 16
ERROR_CHARACTERS_MAX: Final = 512
DIGEST_CHARACTERS_MAX: Final = 128
#: The most reports in one `StoreReports` command. Applying that many takes about 3 ms.
STORED_AT_ONCE: Final = 32
#: The most reports in one `CheckReports` query.
CHECKED_AT_ONCE: Final = 256

_Name = Annotated[str, Bound(max_length=NAMES_BYTES_MAX)]


class Notice(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """An instance's report of the release that it runs, as an agent sends it to the servers."""

    instance: _Name
    profiles: _Name = ""  # separated by commas
    release: Unsigned = 0
    digest: Annotated[str, Bound(max_length=DIGEST_CHARACTERS_MAX)] = ""
    is_fetch: bool = False
    error: Annotated[str, Bound(max_length=ERROR_CHARACTERS_MAX)] = ""
    node: str = ""
    is_loopback: bool = False  # whether the client is on the host of its agent
    #: For a resent notice, its age. This keeps an old notice from replacing a newer report.
    age_ms: TimeMs = 0
    #: Whether the instance reloads its configuration. A fetch without this flag is a one-time read,
    #: which never replaces the report of an instance that reloads.
    follows: bool = True
    follows_meta: _Name = ""  # if the service's metadata has this key, `follows` counts as True
    rejected: Unsigned = 0

    def after(
        self, old: Report | None, service: Service, *, is_unapplied: bool = False
    ) -> Report | None:
        """Apply this notice to the stored report `old`. Return the result; None if unchanged."""
        old = old or Report(service.node, service.id, service.name)
        follows = self.follows or self.follows_meta in (service.meta or ())
        if self.is_fetch and (old.state == REJECTED or (old.follows and not follows)):
            return None
        profiles = tuple(self.profiles.split(",")) if self.profiles else ()
        digest = self.digest
        is_same_release = self.release == old.release
        # If the notice omits the digest or the profiles, keep the stored values.
        if not (digest or profiles or self.is_fetch):
            profiles = old.profiles
        if not digest and is_same_release and profiles == old.profiles:
            digest = old.digest
        state: ReportState
        if not self.is_fetch:
            state = REJECTED if self.error else FETCHED if is_unapplied else APPLIED
        else:
            is_applied = old.state == APPLIED and is_same_release and old.digest in ("", digest)
            state = APPLIED if is_applied else FETCHED
        rejected = self.rejected or (old.rejected if self.error == old.error else 0)
        new = replace(
            old,
            release=self.release,
            profiles=profiles,
            digest=digest,
            state=state,
            error=self.error,
            confirms=old.confirms if self.is_fetch else self.follows,
            follows=follows,
            rejected=rejected if self.error else 0,
        )
        return None if new == old else new


class StoreReports(Command[None], tag="config-report", frozen=True, kw_only=True):
    """Store all of these reports, or none. Each needs write on the service of its instance."""

    app: _Name
    notices: Annotated[tuple[Notice, ...], Bound(max_length=STORED_AT_ONCE)]
    #: The ids of further instances that report the same as the first notice. This is common after a
    #: release.
    others: Annotated[tuple[str, ...], Bound(max_length=STORED_AT_ONCE)] = ()
    #: For each of `all_notices`; empty if no instance misses a variable.
    missed: Annotated[tuple[MissedVariables, ...], Bound(max_length=STORED_AT_ONCE), Since(4)] = ()
    #: The positions in `all_notices` of instances that have accepted their release, but have not
    #: seen it take effect. A `Notice` is sent as an array, so it cannot get a further field.
    unapplied: Annotated[tuple[Unsigned, ...], Bound(max_length=STORED_AT_ONCE), Since(5)] = ()

    repeatable = True
    is_contested = True

    @classmethod
    def of(cls, app: str, first: Notice, *rest: Notice) -> StoreReports:
        if all(replace(each, instance=first.instance) == first for each in rest):
            return cls(app=app, notices=(first,), others=tuple(each.instance for each in rest))
        return cls(app=app, notices=(first, *rest))

    @property
    def all_notices(self) -> list[Notice]:
        copies = [replace(first, instance=it) for first in self.notices[:1] for it in self.others]
        return [*self.notices, *copies]

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", prefix_of(self.app), "read")
        found = (get_service(reader, each.node, each.instance) for each in self.all_notices)
        for name in dict.fromkeys(each.name for each in found if each):
            validate_stored(permissions, "service", name, "write")

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        takes_any = state_level(tx) >= ANY_SERVICE_LEVEL
        members = None if takes_any else named_services(tx, served_release_of(tx, self.app))
        for at, (notice, missed) in enumerate(_paired(self.all_notices, self.missed)):
            if refused := self._store(
                tx, notice, missed, members, is_unapplied=at in self.unapplied
            ):
                return refused
        return None

    def _store(
        self,
        tx: Transaction,
        notice: Notice,
        missed: MissedVariables,
        members: set[str] | None,
        *,
        is_unapplied: bool,
    ) -> Refused | None:
        key = fold(notice.node), fold(notice.instance)
        if (service := _member_at(tx, members, *key)) is None:
            return Refused(f"{self.app} has no such instance: {notice.instance}", "not-found")
        old = REPORTS.get(tx, self.app, *key)
        time_ms = max(0, tx.now_ms - notice.age_ms)
        is_overtaken = old and notice.age_ms and old.time_ms > time_ms
        if is_overtaken:
            return None
        new = notice.after(old, service, is_unapplied=is_unapplied)
        before = reporter = reporter_at(tx, *key)
        if new and not old:
            if len(reporter.applications) >= APPLICATIONS_MAX:
                return Refused(Outcome.FULL.value, "bad-request")
            reporter = replace(reporter, applications=(*reporter.applications, self.app))
            touch_applications(tx, self.app)
        if not notice.is_fetch:
            by_app = (reporter.missed or {}) | {self.app: missed}
            kept = {app: each for app, each in by_app.items() if each != NONE_MISSED}
            reporter = replace(reporter, missed=kept or msgspec.UNSET)
        if reporter != before:
            REPORTERS.put(tx, reporter, *key)
            tx.touch(reports_topic(self.app))
        if new is None:
            return None
        since_ms = old.since_ms if old and old.release == new.release else time_ms
        REPORTS.put(tx, replace(new, time_ms=time_ms, since_ms=since_ms), self.app, *key)
        tx.touch(reports_topic(self.app))
        if not (notice.is_fetch and new.confirms):
            is_known = old and (old.release, old.error) == (new.release, new.error)
            note_report(tx, self.app, new, is_repeated=bool(is_known))
        return None


def _member_at(
    reader: Reader, members: set[str] | None, node: str, instance: str
) -> Service | None:
    """Return an instance if it is of one of these services. None stands for all services."""
    service = get_service(reader, node, instance)
    return service if service and (members is None or fold(service.name) in members) else None


def _paired(
    notices: Sequence[Notice], missed: Sequence[MissedVariables]
) -> Iterator[tuple[Notice, MissedVariables]]:
    return zip(notices, chain(missed, repeat(NONE_MISSED)), strict=False)


class Outcome(enum.Enum):
    NEW = "new"  # the report has to be written
    STORED = "stored"
    WAITING = "waiting"  # the application has no such instance yet
    DENIED = "denied"
    AMBIGUOUS = "ambiguous"
    FULL = "too many applications"


class CheckReports(
    Query[list[tuple[Outcome, str]]], tag="config-check-reports", frozen=True, kw_only=True
):
    """Returns for each report whether it needs to be stored, and the node of its instance.

    A report without a node refers to the application's instance with that id on the agent's `node`,
    or else to the only such instance that the token may write. If the application's named services
    have no such instance, the same goes for all services. The result's index is comparable with the
    indexes of `WatchInstances`.
    """

    app: _Name
    node: str
    notices: Annotated[tuple[Notice, ...], Bound(max_length=CHECKED_AT_ONCE)]
    missed: Annotated[tuple[MissedVariables, ...], Bound(max_length=CHECKED_AT_ONCE), Since(4)] = ()
    unapplied: Annotated[tuple[Unsigned, ...], Bound(max_length=CHECKED_AT_ONCE), Since(5)] = ()
    only_named: Annotated[bool, Since(8)] = False  # look only into the named services

    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate("key", prefix_of(self.app), "read")

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, list[tuple[Outcome, str]]]:
        index = max(bucket_indexes(reader, {bucket_of(it.instance) for it in self.notices}) or [0])
        if not _writes_any_service(permissions):
            return index, [(Outcome.DENIED, "")] * len(self.notices)
        named = named_services(reader, served_release_of(reader, self.app))
        instances = self._find(permissions, reader, self.notices, named)
        if state_level(reader) >= ANY_SERVICE_LEVEL and not self.only_named:
            rest = [notice for notice in self.notices if not instances[notice]]
            instances |= self._find(permissions, reader, rest, None)
        outcomes = []
        unapplied = set(self.unapplied)
        for position, (notice, missed) in enumerate(_paired(self.notices, self.missed)):
            if len(instances[notice]) > 1:
                outcomes.append((Outcome.AMBIGUOUS, ""))
            else:
                own = next(iter(instances[notice]), None)
                outcomes.append(
                    self._judge(
                        permissions, reader, notice, missed, own, is_unapplied=position in unapplied
                    )
                )
        return index, outcomes

    def _find(
        self,
        permissions: Permissions,
        reader: Reader,
        notices: Sequence[Notice],
        members: set[str] | None,
    ) -> dict[Notice, list[Service]]:
        """Return up to two instances of these services that each notice could be about."""
        near = {
            it: _member_at(reader, members, it.node or self.node, it.instance) for it in notices
        }
        lost = {
            fold(notice.instance)
            for notice, service in near.items()
            if not (notice.node or _owns(permissions, service))
        }
        far = defaultdict[str, list[Service]](list)
        for name in [None] if members is None else sorted(members):
            if name is None or permissions.would_allow("service", name, "write"):
                for service in filter(partial(_owns, permissions), with_ids(reader, lost, name)):
                    far[fold(service.id)].append(service)

        def meant(notice: Notice, service: Service | None) -> list[Service]:
            others = (
                other
                for other in ([] if notice.node else far.get(fold(notice.instance), []))
                if not (notice.is_loopback and is_on_other_host(reader, other, self.node))
            )
            # A token must not learn of another team's instance that merely has the same id.
            is_own = members is not None or _owns(permissions, service)
            return list(islice(others, 2)) or ([service] if service and is_own else [])

        return {notice: meant(notice, service) for notice, service in near.items()}

    def _judge(
        self,
        permissions: Permissions,
        reader: Reader,
        notice: Notice,
        missed: MissedVariables,
        service: Service | None,
        *,
        is_unapplied: bool,
    ) -> tuple[Outcome, str]:
        if service is None:
            return Outcome.WAITING, ""
        if not _owns(permissions, service):
            return Outcome.DENIED, ""
        key = fold(service.node), fold(service.id)
        old = REPORTS.get(reader, self.app, *key)
        reporter = reporter_at(reader, *key)
        if old is None and len(reporter.applications) >= APPLICATIONS_MAX:
            return Outcome.FULL, ""
        misses_others = not notice.is_fetch and missed != reporter.missed_of(self.app)
        is_new = misses_others or notice.after(old, service, is_unapplied=is_unapplied)
        return Outcome.NEW if is_new else Outcome.STORED, service.node


def _owns(permissions: Permissions, service: Service | None) -> bool:
    return service is not None and permissions.would_allow("service", service.name, "write")


def _writes_any_service(permissions: Permissions) -> bool:
    """Whether the token may write any service. If not, it must not learn which instances exist."""
    return permissions.would_allow("service", "\0", "write") or any(
        each.resource == "service" and each.access == "write" for each in permissions.rules
    )
