"""Queries for stored releases.

A token sees an application's files only if it may read all of `config/APP/`.
"""

from collections.abc import Generator
from typing import Annotated, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.releases import ReleaseStandingObject
from registry.api_objects.rollouts import State
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.revision import EMPTY, Profiles, Revision
from registry.features.appconfig.rollout.commands import is_second_person
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.rollout.queries import shown_reason
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import carrier_of, get_rollout
from registry.features.appconfig.store.history import revision_as_of, was_head_for
from registry.features.appconfig.store.retention import rollouts_in
from registry.features.appconfig.tables.objects import SECRET, get_tree, packed_object
from registry.features.appconfig.tables.permissions import (
    folder_of,
    may_approve,
    may_list,
    may_read_claims,
    may_read_folder,
    shown_revision,
    validate_reader,
)
from registry.features.appconfig.tables.releases import (
    RELEASES,
    TOPIC,
    Release,
    get_release,
    may_see,
    release_topic,
    unknown_release,
)
from registry.features.appconfig.tables.served_releases import revision_of, served_release_of
from registry.features.appconfig.tables.spring_permissions import (
    may_read_revisions,
    validate_other_names,
)
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.authors import shown_author
from registry.state.base import Listing, Query, Refused
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.levels import Since
from registry.values.text.times import time_text


def shown_time(time_ms: int) -> str:
    return time_text(time_ms, digits_min=3) if time_ms else ""


class Summary(msgspec.Struct, frozen=True):
    """A release's metadata and its state for each application, filtered for one token."""

    # `release.tree` is blanked: it is a hash of the files, so it could confirm a guess of them.
    release: Release
    is_head: bool
    applications: list[ReleaseStandingObject]
    #: The applications whose files wait for a harmed instance.
    awaiting_recovery: Annotated[tuple[str, ...] | None, Since(4)] = msgspec.field(
        default=None, name="held"
    )


def summary_of(
    permissions: Permissions,
    reader: Reader,
    release: Release,
    only: str = "",
    *,
    names_services: bool = False,
) -> Summary:
    """Lists name no services, because a plugin reads them with more than its own permissions."""
    apps = tuple(
        it for it in release.applications if only in ("", it) and may_list(permissions, it)
    )
    is_second = is_second_person(permissions, reader, release)

    def standing(own: Rollout) -> ReleaseStandingObject:
        it = carrier_of(reader, own)
        remark = "" if it is own else f" (as part of release {it.number})"
        reason = shown_reason(permissions, reader, it) if names_services else it.why.text(it.app)
        return ReleaseStandingObject(
            application=it.app,
            state=it.why.shown_state(it.state),
            reason=(reason + remark).strip(),
            time=shown_time(it.state_ms),
            paused=it.is_paused and it.state is State.RUNNING,
            withdrawn=it.is_withdrawn,
            removed=it.is_removal,
            may_approve=it.state is State.WAITING
            and is_second
            and may_approve(permissions, it.app),
            rejected=it.is_rejected,
            approved_by=own.approved_by,
            rejected_by=it.rejected_by,
        )

    shown = replace(
        release,
        author=shown_author(permissions, release.author),
        person="",
        # These are parts of the author.
        source=release.source and replace(release.source, plugin="", requester=""),
        tree="",
        claims=release.claims if may_read_claims(permissions, release.claims) else (),
        applications=apps,
    )
    rollouts = list(filter(None, (get_rollout(reader, app, release.number) for app in apps)))
    waiting = tuple(each.app for each in rollouts if carrier_of(reader, each).awaits_recovery)
    return Summary(shown, bool(release.tree), list(map(standing, rollouts)), waiting)


class ListReleases(Listing[Summary], tag="config-release-list", frozen=True, kw_only=True):
    """The stored releases, the newest first. With `app`, the history of that application."""

    app: str = ""

    waits_for = (TOPIC,)
    uses_subject_index = True
    is_slow = True
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    @override
    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.app) and not may_list(permissions, self.app)

    @override
    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Summary, None, int]:
        current = served_release_of(reader, self.app)
        for each in RELEASES.scan(reader, reverse=True):
            if not self.app:
                is_listed = may_see(permissions, each)
            else:
                is_own = self.app in each.applications or was_head_for(current, each)
                is_listed = is_own and may_list(permissions, self.app)
            if is_listed:
                yield summary_of(permissions, reader, each, self.app)
        return 0


class GetSummary(Query[Summary | Refused], tag="config-release-state", frozen=True, kw_only=True):
    """One release, with the state of each of its applications."""

    number: int

    uses_subject_index = True
    is_slow = True
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Summary | Refused]:
        release = get_release(reader, self.number)
        if release is None or not may_see(permissions, release):
            return 0, unknown_release(self.number)
        return 0, summary_of(permissions, reader, release, names_services=True)

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        release = get_release(reader, self.number)
        rollouts = rollouts_in(reader, release) if release else []
        numbers = {self.number, *(carrier_of(reader, each).number for each in rollouts)}
        return tuple(map(release_topic, sorted(numbers)))


class Side(msgspec.Struct, frozen=True):
    """The revisions and files of a release, as the old or the new side of a diff."""

    revisions: dict[str, Revision] = {}
    tree: Tree = Tree()  # empty unless the whole directory was released and the token may read it

    @property
    def parts(self) -> set[str]:
        return set(self.tree.parts).union(*(each.parts for each in self.revisions.values()))


class StoredRelease(msgspec.Struct, frozen=True):
    summary: Summary
    content: Side
    earlier: Side  # what the same applications were served before, if requested
    objects: dict[str, bytes]  # digest -> compressed file or document, of `content` and `earlier`
    is_partial: bool  # whether parts are left out because the token may not read them
    # Application -> the profile sets that its instances run with. Only set for a diff.
    reported: dict[str, list[Profiles]]


class GetRelease(
    Query[StoredRelease | Refused], tag="config-release-get", frozen=True, kw_only=True
):
    """The content of one release; with `app`, of that application only. It does not block."""

    number: int
    app: str = ""
    is_compared: bool = False  # also return what each application was served before

    is_slow = True
    filtered_by = ("key",)
    visible = unfiltered

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.app:
            validate_reader(permissions, folder_of(self.app))

    @override
    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, StoredRelease | Refused]:
        if isinstance(release := self._readable(permissions, reader), Refused):
            return 0, release
        wanted = (self.app,) if self.app else release.applications
        apps = [app for app in wanted if may_read_folder(permissions, app)]
        new = {
            app: revision_as_of(reader, served_release_of(reader, app), self.number) for app in apps
        }
        old = {app: self._earlier_revision(reader, app) for app in apps if self.is_compared}
        for app in apps:
            current = served_release_of(reader, app)
            revisions = new[app], old.get(app, EMPTY)
            if self.app:
                validate_other_names(permissions, reader, current, revisions)
            elif not may_read_revisions(permissions, current, revisions, reader):
                del new[app]
                old.pop(app, None)
        content = self._side(permissions, reader, new, release)
        earlier = Side()
        if self.is_compared:
            head = self._earlier_head(reader, release) if content.tree.files else None
            earlier = self._side(permissions, reader, old, head)
        parts = sorted(content.parts | earlier.parts)
        lacks_tree = bool(release.tree or release.claims) and not (self.app or content.tree.files)
        return 0, StoredRelease(
            summary=summary_of(permissions, reader, release, self.app),
            content=content,
            earlier=earlier,
            objects={it: packed_object(reader, it) for it in parts if not it.startswith(SECRET)},
            is_partial=len(new) < len(wanted) or lacks_tree,
            reported={app: reported_profiles(reader, app) for app in earlier.revisions},
        )

    def _readable(self, permissions: Permissions, reader: Reader) -> Release | Refused:
        release = get_release(reader, number := self.number)
        was_head = (
            release and self.app and was_head_for(served_release_of(reader, self.app), release)
        )
        if release is None or not (was_head or may_see(permissions, release)):
            return unknown_release(number)
        if release.is_purged:
            return Refused(f"release {number} was purged: its files are gone", "not-found")
        if self.app and not (was_head or self.app in release.applications):
            return Refused(f"release {number} does not concern {self.app}", "not-found")
        return release

    def _side(
        self,
        permissions: Permissions,
        reader: Reader,
        revisions: dict[str, Revision],
        head: Release | None,
    ) -> Side:
        tree = get_tree(reader, head.tree if head and not (self.app or head.is_purged) else "")
        return Side(
            {app: shown_revision(permissions, each) for app, each in revisions.items()},
            tree if may_read_claims(permissions, tree.claims) else Tree(),
        )

    def _earlier_revision(self, reader: Reader, app: str) -> Revision:
        current = served_release_of(reader, app)
        rollout = get_rollout(reader, app, self.number)
        if rollout and rollout.former == current.number:
            # Use the served revision, because the release that it came from may have been removed.
            return revision_of(reader, current)
        return revision_as_of(reader, current, rollout.former if rollout else self.number - 1)

    def _earlier_head(self, reader: Reader, release: Release) -> Release | None:
        heads = (it for it in RELEASES.scan(reader) if it.tree and it.number < self.number)
        own = [each for each in heads if each.repository == release.repository]
        return own[-1] if own else None
