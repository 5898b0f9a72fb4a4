"""The command that makes a release."""

from __future__ import annotations

from typing import Annotated, Final

from registry.acl.permissions import Permissions
from registry.features.appconfig.canaries.starting import CanaryRequest, obstacle, start_canary
from registry.features.appconfig.canaries.storage import abort_canary, forget_canary, running_scopes
from registry.features.appconfig.layers.layout import SHARED, folder_of
from registry.features.appconfig.releases.drafts import Draft, draft_of
from registry.features.appconfig.releases.storage import (
    APPLIED,
    CANARY,
    Release,
    last_number,
    make_current,
    note_release,
    store_release,
)
from registry.state.authors import author_of
from registry.state.base import Refused, Transaction
from registry.state.kv import KeyCommand, KeyWrite, delete_key, set_key
from registry.state.level import CONFIG_LEVEL, has_level
from registry.storage.store import Reader
from registry.values.bounds import Bound, Unsigned

MESSAGE_CHARACTERS_MAX: Final = 1024

#: The leader raises the level of the state some seconds after all servers have it.
_NOT_YET: Final = Refused(
    f"releases begin within 30 s after all servers have feature level {CONFIG_LEVEL}: try again",
    "conflict",
)


class ApplyRelease(KeyCommand, tag="release-apply", frozen=True, kw_only=True):
    """Replace the layers of some applications, and store them as the next release.

    Returns the release, or None if it would change nothing. With the `base` of a plan, it is
    refused if the keys have changed since. With `canary`, it writes no keys yet.
    """

    trees: dict[str, bytes]  # packed, by application
    message: Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    base: str = ""
    allows_deletes: bool = False
    rollback_of: Unsigned = 0
    canary: CanaryRequest | None = None

    level = CONFIG_LEVEL
    takes_s = 60.0
    is_slow = keys_depend_on_state = has_dry_run = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        for app in self.trees:
            permissions.validate("key", folder_of(app), "write-tree")
        for service in self.canary.services if self.canary else ():
            permissions.validate("service", service, "read")  # the verdict shows its health

    def draft(self, reader: Reader) -> Draft | Refused:
        """What `apply` would do to this state."""
        draft = draft_of(reader, self.trees, allows_deletes=self.allows_deletes)
        if isinstance(draft, Refused):
            return draft
        if text := obstacle(reader, draft.changed, is_canary=self.canary is not None):
            return Refused(text, "conflict")
        return draft.refusal(self.base) or draft

    def key_writes(self, reader: Reader) -> list[KeyWrite]:
        draft = self.draft(reader)
        return [] if isinstance(draft, Refused) else draft.key_writes()

    def apply(self, tx: Transaction) -> Release | Refused | None:
        if not has_level(tx, CONFIG_LEVEL):
            return _NOT_YET
        if isinstance(draft := self.draft(tx), Refused):
            return draft
        if not draft.changed:
            return None
        release = Release(
            number=last_number(tx) + 1,
            modify_index=tx.index,
            time_ms=tx.now_ms,
            author=author_of(tx),
            message=self.message,
            applications=tuple(draft.trees),
            changed=tuple(draft.changed),
            written=draft.written,
            deleted=draft.deleted,
            rollback_of=self.rollback_of,
            size_bytes=sum(len(app) + len(packed) for app, packed in self.trees.items()),
            state=APPLIED if self.canary is None else CANARY,
        )
        for number in store_release(tx, release, self.trees):
            forget_canary(tx, number)
        note_release(tx, release, release.message)
        if self.canary is not None:
            return start_canary(tx, release, self.canary, draft.changes) or release
        for scope in running_scopes(tx):
            if SHARED in (*release.changed, *scope.applications):
                reason = f"release {release.number} has changed the same configuration"
                abort_canary(tx, scope.number, reason)
        publish(tx, release, draft)
        return release


def publish(tx: Transaction, release: Release, draft: Draft) -> None:
    """Write the keys of a stored release, and make it the current one."""
    for key, new in sorted(draft.changes.keys.items()):
        if new is None:
            delete_key(tx, key)
        else:
            written = set_key(tx, key, new.value, new.flags)
            assert type(written) is not Refused, "a draft refuses to replace a secret"
    for app in release.changed:
        make_current(tx, release.number, app, draft.trees[app])
