"""Reads of stored releases. A token sees the applications whose whole folder it may read."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import cache
from typing import Self

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.errors import PermissionDenied
from registry.features.appconfig.layers.layout import folder_of
from registry.features.appconfig.releases.storage import (
    RELEASES,
    TOPIC,
    Release,
    get_release,
    packed_tree,
)
from registry.state.acl.declarations import any_token, has_permission, unfiltered
from registry.state.authors import shown_author
from registry.state.base import Listing, Query, Refused
from registry.storage.store import Reader


def may_read_folder(permissions: Permissions, app: str) -> bool:
    folder = folder_of(app)
    return permissions.allows("key", folder, "read") and not permissions.hides_some("key", folder)


def validate_folder(permissions: Permissions, app: str) -> None:
    """Raise `PermissionDenied` unless the token may read all keys of an application."""
    permissions.validate("key", folder_of(app), "read")
    if not may_read_folder(permissions, app):
        raise PermissionDenied(f"Permission denied: the token may not read all keys of {app}")


def _shown(
    permissions: Permissions, release: Release, may_read: Callable[[str], bool]
) -> Release | None:
    """The release with the applications that the token may read. None if there is none."""
    if not (applications := tuple(filter(may_read, release.applications))):
        return None
    changed = tuple(filter(may_read, release.changed))
    author = shown_author(permissions, release.author)
    return replace(release, applications=applications, changed=changed, author=author)


class ListReleases(Listing, tag="release-list", frozen=True, kw_only=True):
    """The stored releases, the newest first; with `app`, those that have this application."""

    app: str = ""

    waits_for = (TOPIC,)
    uses_subject_index = True
    filtered_by = ("key",)
    authorize = any_token
    visible = unfiltered

    def asks_for_hidden(self, permissions: Permissions, *, is_empty: bool) -> bool:
        return bool(self.app) and not may_read_folder(permissions, self.app)

    def rows(self, reader: Reader) -> Generator[Release, None, int]:
        return self.rows_as(ALL_PERMISSIONS, reader)

    def rows_as(self, permissions: Permissions, reader: Reader) -> Generator[Release, None, int]:
        may_read = cache(lambda app: may_read_folder(permissions, app))
        found = (_shown(permissions, each, may_read) for each in RELEASES.scan(reader))
        yield from reversed([each for each in found if each and self._has_app(each)])
        return 0

    def _has_app(self, release: Release) -> bool:
        return not self.app or self.app in release.applications


class StoredRelease(msgspec.Struct, frozen=True):
    release: Release
    trees: dict[str, bytes]  # packed, by application
    is_partial: bool  # whether the token may not read some of the wanted applications


class ReleaseQuery(Query, frozen=True, kw_only=True):
    """A read of the content of one release; with `app`, of that application only.

    It does not block, because the files of a stored release never change.
    """

    number: int
    app: str = ""
    #: Whether an application also needs the permission `list`.
    needs_list: bool = False

    is_slow = True
    filtered_by = ("key",)
    visible = unfiltered

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.app:
            validate_folder(permissions, self.app)

    def under_key_list_policy(self) -> Self:
        return replace(self, needs_list=True)

    def find_release(self, permissions: Permissions, reader: Reader) -> StoredRelease | Refused:
        def may_read(app: str) -> bool:
            may_list = not self.needs_list or has_permission(
                permissions, "key", folder_of(app).decode(), "list"
            )
            return may_read_folder(permissions, app) and (may_list or permissions.observes)

        release = get_release(reader, self.number)
        if release is None or (shown := _shown(permissions, release, may_read)) is None:
            return unknown_release(self.number)
        if release.is_purged:
            return Refused(f"release {self.number} was purged: its files are gone", "not-found")
        wanted = (self.app,) if self.app else release.applications
        packed = {app: packed_tree(reader, self.number, app) for app in filter(may_read, wanted)}
        if not (trees := {app: tree for app, tree in packed.items() if tree is not None}):
            return Refused(f"release {self.number} has no application {self.app}", "not-found")
        return StoredRelease(shown, trees, is_partial=len(trees) < len(wanted))


def unknown_release(number: int) -> Refused:
    text = f"release {number} is not stored, or the token may not read it: see the list of releases"
    return Refused(text, "not-found")


class GetRelease(ReleaseQuery, tag="release-get", frozen=True, kw_only=True):
    """A release with its trees."""

    def run(self, reader: Reader) -> tuple[int, StoredRelease | Refused]:
        return self.run_as(ALL_PERMISSIONS, reader)

    def run_as(
        self, permissions: Permissions, reader: Reader
    ) -> tuple[int, StoredRelease | Refused]:
        return 0, self.find_release(permissions, reader)
