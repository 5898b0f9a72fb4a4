"""The applications and repositories that a token may see, and the overrides of one application."""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import cache, partial
from typing import override

from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.api_objects.releases import ApplicationObject, RepositoryObject, UnfinishedObject
from registry.appconfig.revisions.comparison import RevisionPair, needed_objects
from registry.features.appconfig.rollout.queries import is_approvable
from registry.features.appconfig.rollout.queue import queued_rollouts
from registry.features.appconfig.rollout.storage import unfinished_rollout
from registry.features.appconfig.store.newest_files import lacks_files
from registry.features.appconfig.store.release_queries import shown_time
from registry.features.appconfig.tables.objects import get_revision, packed_object
from registry.features.appconfig.tables.permissions import (
    ROOT,
    folder_of,
    may_list,
    may_read,
    may_read_claims,
    prefix_of,
    shown_revision,
    validate_reader,
)
from registry.features.appconfig.tables.releases import TOPIC, get_release, may_see
from registry.features.appconfig.tables.reports import reporter_at
from registry.features.appconfig.tables.repositories import (
    REPOSITORIES,
    claimant_of,
    owned_claims,
)
from registry.features.appconfig.tables.served_releases import (
    SERVED_RELEASES,
    ServedRelease,
    known_applications,
    named_services,
    revision_of,
    served_release_of,
    served_topics,
)
from registry.features.appconfig.tables.spring_permissions import validate_other_names
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Listing, Query
from registry.state.catalog.records import fold, instances_of
from registry.state.lists.kept import pages_of
from registry.state.lists.pages import Pages, encode
from registry.state.lists.query import PagedList, shared_pages
from registry.state.lists.sources import Pair, Source
from registry.state.topics import Topic
from registry.storage.store import Reader


class ListApplications(
    PagedList[ApplicationObject], tag="config-release-applications", frozen=True, kw_only=True
):
    """Lists the known applications (`ServedRelease.is_known`), sorted by name.

    With `app`, returns only that application, even if it is not known.
    """

    app: str = ""
    service: str = ""  # only the applications to which the instances of this service belong

    waits_for = (TOPIC,)
    uses_subject_index = True
    is_slow = True
    rest_factor = 5
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    @override
    def pages_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, Pages[ApplicationObject] | list[ApplicationObject]]:
        if not (self.app or self.service) and permissions.allows_all("key", "read", ROOT):
            source = _Applications(SERVED_RELEASES.prefix)
            return 0, shared_pages(reader, source.decode, source.pieces_for(permissions, reader))
        rows = [served_release_of(reader, self.app)] if self.app else known_applications(reader)
        if self.service:
            service = fold(self.service)
            reported = _reported_by(permissions, reader, service)
            rows = (
                it for it in rows if it.app in reported or service in named_services(reader, it)
            )
        return 0, _applications(permissions, reader, rows)


class _Applications(Source[ApplicationObject], frozen=True):
    """The known applications, for a token that may read all. A note of 1 means a rollout."""

    item = ApplicationObject
    rows_max = 32  # each row decodes a revision

    @override
    def read(self, reader: Reader, pairs: list[Pair]) -> list[ApplicationObject]:
        rows = (SERVED_RELEASES.decode(raw) for _, raw in pairs)
        return _applications(ALL_PERMISSIONS, reader, (it for it in rows if it.is_known))

    @override
    def note(self, pairs: list[Pair], encoded: bytes) -> int:
        return bool(encoded) and any(row.rollout for row in self.decode(encoded))

    def pieces_for(self, permissions: Permissions, reader: Reader) -> Iterator[bytes]:
        """Yield the pages, with the answer whether this token may approve each rollout."""

        def own(row: ApplicationObject) -> ApplicationObject:
            return replace(row, rollout=row.rollout and _unfinished(permissions, reader, row.name))

        for page in pages_of(reader, self):
            for piece in page.pieces:
                yield encode(list(map(own, self.decode(piece)))) if page.note else piece


def _applications(
    permissions: Permissions, reader: Reader, rows: Iterable[ServedRelease]
) -> list[ApplicationObject]:
    # A release lists all its applications, so it must not be read again for each of them.
    origin_of = cache(partial(_time_and_message, reader))
    return list(filter(None, (_application(permissions, reader, it, origin_of) for it in rows)))


def _reported_by(permissions: Permissions, reader: Reader, service: str) -> set[str]:
    """Return the applications that a service's instances report, if the token may read it."""
    return {
        app
        for instance in instances_of(reader, service)
        if permissions.would_allow("service", instance.name, "read")
        for app in reporter_at(reader, instance.node, instance.id).applications
    }


def _time_and_message(reader: Reader, number: int) -> tuple[str, str]:
    release = get_release(reader, number)
    return (shown_time(release.time_ms), release.message) if release else ("", "")


def _application(
    permissions: Permissions,
    reader: Reader,
    current: ServedRelease,
    origin_of: Callable[[int], tuple[str, str]],
) -> ApplicationObject | None:
    """Describe an application, with only the profiles and releases that the token may see."""
    app = current.app
    is_listed = may_list(permissions, current.app)
    if not is_listed and permissions.hides_all("key", folder_of(app)):
        return None
    revision = revision_of(reader, current)
    if not (current.is_known or revision.content.files):
        return None
    has_default = revision.select(()) or not revision.profiles
    names = ["", *revision.profiles] if has_default else revision.profiles
    readable = [name for name in names if may_read(permissions, prefix_of(app, name))]
    if not (is_listed or readable):
        return None
    time, message = origin_of(current.number) if is_listed else ("", "")
    return ApplicationObject(
        name=app,
        profiles=list(filter(None, readable)),
        has_default="" in readable,
        known=current.is_known,
        repository=current.repository if is_listed else "",
        release=current.number if is_listed else 0,
        time=time,
        message=message,
        behind=is_listed and stays_behind(reader, current),
        hold_cause=current.hold_cause if is_listed else "",
        guarded_by=current.guarded_by if is_listed else "",
        unclaimed=is_listed and claimant_of(reader, app) != current.repository,
        overrides=sum(not each.secret for each in revision.overrides) if is_listed else 0,
        rollout=_unfinished(permissions, reader, app) if is_listed else None,
    )


def stays_behind(reader: Reader, current: ServedRelease) -> bool:
    """Whether the repository has newer files for the application than it is served.

    If a rollout is unfinished, the files that it will bring are compared instead.
    """
    queued = (each for each in queued_rollouts(reader, current.app) if each.edits[0].has_files)
    if (rollout := next(queued, None) or unfinished_rollout(reader, current.app)) is None:
        return lacks_files(reader, current, revision_of(reader, current))
    after = replace(current, files_number=rollout.files_number)
    return lacks_files(reader, after, get_revision(reader, rollout.revision))


def _unfinished(permissions: Permissions, reader: Reader, app: str) -> UnfinishedObject | None:
    rollout = unfinished_rollout(reader, app) or next(iter(queued_rollouts(reader, app)), None)
    if rollout is None or (release := get_release(reader, rollout.number)) is None:
        return None
    may_approve = is_approvable(permissions, reader, rollout, release)
    return UnfinishedObject(rollout.number, rollout.state, rollout.is_paused, may_approve)


class ListRepositories(
    Listing[RepositoryObject], tag="config-repositories", frozen=True, kw_only=True
):
    """Lists the repositories by name, with the claimed applications that the token may read."""

    waits_for = (TOPIC,)
    uses_subject_index = True
    is_slow = True
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    @override
    def rows_as(
        self, permissions: Permissions, reader: Reader
    ) -> Generator[RepositoryObject, None, int]:
        for each in REPOSITORIES.scan(reader):
            owned = owned_claims(reader, each)
            claims = [claim for claim in owned if may_read_claims(permissions, [claim])]
            if claims or (not owned and may_read_claims(permissions, each.claims)):
                head = get_release(reader, each.head)
                about = "", "", ""
                if head and may_see(permissions, head):
                    about = shown_time(head.time_ms), head.message, head.commit
                yield RepositoryObject(each.name, claims, each.head, *about)
        return 0


class GetOverrides(Query[RevisionPair], tag="config-overrides", frozen=True, kw_only=True):
    """Returns an application's current revision, which includes its overrides.

    If there are overrides, its documents are returned too, to show the values in the files.
    """

    app: str

    uses_subject_index = True
    is_slow = True
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_reader(permissions, folder_of(self.app))

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, RevisionPair]:
        current = served_release_of(reader, self.app)
        revision = shown_revision(permissions, revision_of(reader, current))
        if revision.overrides:
            validate_other_names(permissions, reader, current, [revision])
        needed = sorted(needed_objects(revision)) if revision.overrides else []
        objects = {each: packed_object(reader, each) for each in needed}
        return 0, RevisionPair(self.app, revision, revision, objects)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return served_topics(served_release_of(reader, self.app))
