"""The command that erases the files of a stored release, for example with a leaked password."""

from __future__ import annotations

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import NotFound
from registry.features.appconfig.store.releases import (
    RUNNING,
    Release,
    current_release,
    discard_files,
    get_release,
    note_release,
    put_release,
    shown_release,
    unknown_release,
)
from registry.features.appconfig.store.rights import validate_owner
from registry.state.base import Command, Refused, Transaction
from registry.storage.store import Reader
from registry.values.bounds import Unsigned


class PurgeRelease(Command, tag="config-release-purge", frozen=True, kw_only=True):
    """Erase the files of a release, and return it. It stays in the list.

    A file remains for as long as it is served, or another stored release has it.
    """

    number: Unsigned

    is_slow = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if (release := get_release(reader, self.number)) is None:
            # Another team may have made a release with this number by the time of `apply`.
            raise NotFound(unknown_release(self.number).reason)
        validate_owner(permissions, release.applications)

    def visible(self, permissions: Permissions, value: Release | Refused) -> Release | Refused:
        return value if isinstance(value, Refused) else shown_release(permissions, value)

    def apply(self, tx: Transaction) -> Release | Refused:
        if (release := get_release(tx, self.number)) is None:
            return unknown_release(self.number)
        if release.state == RUNNING:
            return Refused(f"release {self.number} has not ended: abort it first", "conflict")
        if not release.is_purged:
            if all(
                current_release(tx, app).revision == it for app, it in release.revisions.items()
            ):
                text = f"the files of release {self.number} are still served: release others first"
                return Refused(text, "conflict")
            discard_files(tx, release)
            release = replace(release, is_purged=True, size_bytes=0, changes={}, withdrawn=())
            put_release(tx, release)
            note_release(tx, release, self.origin.reason if self.origin else "")
        return release
