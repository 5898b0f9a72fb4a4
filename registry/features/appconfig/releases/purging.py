"""The command that erases the files of a stored release, for example with a leaked password."""

from __future__ import annotations

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.layers.layout import folder_of
from registry.features.appconfig.releases.queries import unknown_release
from registry.features.appconfig.releases.storage import (
    CANARY,
    TREES,
    Release,
    get_release,
    note_release,
    part_of,
    put_release,
)
from registry.state.acl.declarations import validate_stored
from registry.state.base import Command, Refused, Transaction
from registry.state.level import CONFIG_LEVEL
from registry.storage.store import Reader
from registry.values.bounds import Unsigned


class PurgeRelease(Command, tag="release-purge", frozen=True, kw_only=True):
    """Erase the trees of a release, and return it. It stays in the list, and no key changes."""

    number: Unsigned

    level = CONFIG_LEVEL
    repeatable = True
    is_contested = True  # another team may make a release with this number first

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        release = get_release(reader, self.number)
        for app in release.applications if release else ():
            validate_stored(permissions, "key", folder_of(app).decode(), "write-tree")

    def apply(self, tx: Transaction) -> Release | Refused:
        if (release := get_release(tx, self.number)) is None:
            return unknown_release(self.number)
        if release.state == CANARY:
            return Refused(f"release {self.number} is a running canary: abort it first", "conflict")
        if not release.is_purged:
            for app in release.applications:
                TREES.delete(tx, part_of(self.number), app)
            release = replace(release, is_purged=True, size_bytes=0)
            put_release(tx, release)
            note_release(tx, release, self.origin.reason if self.origin else "")
        return release
