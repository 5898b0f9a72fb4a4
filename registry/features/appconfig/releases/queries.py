"""Reads of stored releases. A token sees the files of the applications that it may read whole."""

from __future__ import annotations

from collections.abc import Generator

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.releases.comparing import Case
from registry.features.appconfig.rollouts.fleet import reported_variants
from registry.features.appconfig.rollouts.records import Variant
from registry.features.appconfig.rollouts.storage import get_rollout
from registry.features.appconfig.store.objects import SECRET, get_revision, is_stored, packed_object
from registry.features.appconfig.store.releases import (
    RELEASES,
    RUNNING,
    TOPIC,
    Release,
    current_release,
    current_revision,
    get_release,
    shown_release,
    unknown_release,
)
from registry.features.appconfig.store.revisions import Revision
from registry.features.appconfig.store.rights import (
    may_list,
    may_read_folder,
    shown_revision,
    validate_folder,
)
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Listing, Query, Refused
from registry.storage.store import Reader


class ListReleases(Listing, tag="config-release-list", frozen=True, kw_only=True):
    """The stored releases, the newest first; with `app`, those that have this application."""

    app: str = ""

    waits_for = (TOPIC,)
    uses_subject_index = True
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.app) and not may_list(permissions, self.app)

    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Release, None, int]:
        found = (shown_release(permissions, each) for each in RELEASES.scan(reader))
        yield from reversed([each for each in found if self._has_app(each)])
        return 0

    def _has_app(self, release: Release) -> bool:
        return self.app in release.revisions if self.app else bool(release.revisions)


class StoredRelease(msgspec.Struct, frozen=True):
    release: Release
    revisions: dict[str, Revision]
    earlier: dict[str, Revision]  # of the same applications, if they were asked for
    objects: dict[str, bytes]  # the files and documents of both, compressed
    is_partial: bool  # whether the token may not read some of the wanted applications
    variants: dict[str, list[Variant]] = {}  # that instances report now, if it is compared
    lacks_shared: bool = False  # then references to its values cannot be resolved


class GetRelease(Query, tag="config-release-get", frozen=True, kw_only=True):
    """The content of one release; with `app`, of that application only. It does not block."""

    number: int
    app: str = ""
    #: The release to compare with. For an application that it lacks, and with 0, the last one
    #: before counts that all instances got.
    first: int | None = None

    is_slow = True
    filtered_by = ("key",)
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.app:
            validate_folder(permissions, self.app)

    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, StoredRelease | Refused]:
        if isinstance(release := _readable(permissions, reader, self.number), Refused):
            return 0, release
        if self.first and isinstance(first := _readable(permissions, reader, self.first), Refused):
            return 0, first
        if self.app and self.app not in release.revisions:
            return 0, Refused(f"release {self.number} has no application {self.app}", "not-found")
        wanted = (self.app,) if self.app else release.applications
        affected = self._affected(release, reader)
        wanted = tuple(dict.fromkeys((*wanted, *affected)))
        apps = [app for app in wanted if may_read_folder(permissions, app)]
        new, old = (
            {it: shown_revision(permissions, get_revision(reader, ids.get(it, ""))) for it in apps}
            for ids in (affected | release.revisions, affected | self._earlier(release, reader))
        )
        objects = _objects(reader, *new.values(), *old.values())
        shown = shown_release(permissions, release)
        variants = {
            app: reported_variants(reader, app, old[app].instances + new[app].instances)
            for app in apps
            if self.first is not None
        }
        is_partial = len(apps) < len(wanted)
        lacks_shared = SHARED not in apps and current_release(reader, SHARED).number > 0
        return 0, StoredRelease(shown, new, old, objects, is_partial, variants, lacks_shared)

    def _affected(self, release: Release, reader: Reader) -> dict[str, str]:
        """The served revisions of `_shared` and of the applications that have yet to approve."""
        rollout = get_rollout(reader, self.number)
        if self.first != 0 or release.state != RUNNING or rollout is None:
            return {}
        apps = SHARED, *(() if self.app else rollout.unapproved)
        served = {app: current_release(reader, app).revision for app in apps}
        return {app: it for app, it in served.items() if it or app in release.revisions}

    def _earlier(self, release: Release, reader: Reader) -> dict[str, str]:
        if self.first == 0 and release.state == RUNNING:  # the served release may not be stored
            served = {app: current_release(reader, app).revision for app in release.changed}
            return release.revisions | served
        until = self.first or self.number - 1
        return {
            app: revision
            for each in (() if self.first is None else RELEASES.scan(reader))
            if each.number <= until and not each.is_purged
            if each.is_published or each.number == self.first
            for app, revision in each.revisions.items()
        }


class GetServed(Query, tag="config-served-get", frozen=True, kw_only=True):
    """The current revisions of an application and `_shared`, with files. It does not block."""

    app: str

    is_slow = True
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_folder(permissions, self.app)
        if current_release(reader, SHARED).revision:
            validate_folder(permissions, SHARED)

    def run(self, reader: Reader) -> tuple[int, Case]:
        stored = {each: current_revision(reader, each) for each in (SHARED, self.app)}
        revisions = {owner: _without_authors(each) for owner, each in stored.items()}
        variants = reported_variants(reader, self.app, ()) if stored[self.app].overrides else []
        objects = _objects(reader, *revisions.values())
        originals = (each.original for each in stored[self.app].edits if each.original)
        objects |= {it: packed_object(reader, it) for it in originals if is_stored(reader, it)}
        return 0, Case(self.app, revisions, revisions, objects, variants=variants)


def _without_authors(revision: Revision) -> Revision:
    return replace(revision, overrides=tuple(replace(it, author=()) for it in revision.overrides))


def _objects(reader: Reader, *revisions: Revision) -> dict[str, bytes]:
    parts = {part for each in revisions for part in each.parts}
    return {it: packed_object(reader, it) for it in sorted(parts) if not it.startswith(SECRET)}


def _readable(permissions: Permissions, reader: Reader, number: int) -> Release | Refused:
    release = get_release(reader, number)
    if release is None or not any(may_read_folder(permissions, it) for it in release.revisions):
        return unknown_release(number)
    if release.is_purged:
        return Refused(f"release {number} was purged: its files are gone", "not-found")
    return release
