"""The commands that end a canary, and the one that stores its clock."""

from __future__ import annotations

from typing import Annotated

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.canaries.judging import Canary
from registry.features.appconfig.canaries.storage import (
    abort_canary,
    end_canary,
    put_canary,
    running_canary,
)
from registry.features.appconfig.layers.layout import ROOT, folder_of
from registry.features.appconfig.releases.applying import MESSAGE_CHARACTERS_MAX, publish
from registry.features.appconfig.releases.drafts import Draft, draft_of
from registry.features.appconfig.releases.storage import (
    PROMOTED,
    Release,
    get_release,
    last_number,
    packed_tree,
)
from registry.state.acl.declarations import servers_only, validate_stored
from registry.state.base import Command, Refused, Transaction
from registry.state.kv import KeyCommand, KeyWrite
from registry.state.level import CONFIG_LEVEL
from registry.storage.store import Reader
from registry.values.bounds import Bound, TimeMs, Unsigned

_Reason = Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)]

OVERTAKEN = Refused("the canary has changed since it was judged", "conflict")


def _validate_writer(permissions: Permissions, reader: Reader, number: int) -> None:
    release = get_release(reader, number)
    if release is None:
        # The number may belong to another team's canary by the time the command is applied.
        if number > last_number(reader):
            permissions.validate("key", ROOT, "write-tree")
        return
    for app in release.changed:
        validate_stored(permissions, "key", folder_of(app).decode(), "write-tree")


def _to_end(reader: Reader, number: int, phase_index: int) -> Canary | Refused:
    if (canary := running_canary(reader, number)) is not None:
        return canary if phase_index in (0, canary.phase_index) else OVERTAKEN
    if (release := get_release(reader, number)) is None:
        return Refused(f"release {number} is not stored: see the list of releases", "not-found")
    return Refused(f"release {number} is no running canary: it was {release.state}", "conflict")


class PromoteCanary(KeyCommand, tag="canary-promote", frozen=True, kw_only=True):
    """Write the keys of a running canary, so that all readers get it. Returns its release."""

    number: Unsigned
    reason: _Reason = ""
    #: Refuse unless the canary is still in the phase that began at this index; 0 = in any.
    phase_index: Unsigned = 0

    level = CONFIG_LEVEL
    takes_s = 60.0
    is_slow = keys_depend_on_state = True
    is_validated = False  # as a release, when the canary began

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_writer(permissions, reader, self.number)

    def _draft(self, reader: Reader) -> Draft | Refused:
        if isinstance(canary := _to_end(reader, self.number, self.phase_index), Refused):
            return canary
        trees = {app: packed_tree(reader, self.number, app) or b"" for app in canary.applications}
        draft = draft_of(reader, trees, allows_deletes=True)  # its start has checked them
        return draft if isinstance(draft, Refused) else draft.refusal("") or draft

    def key_writes(self, reader: Reader) -> list[KeyWrite]:
        draft = self._draft(reader)
        return [] if isinstance(draft, Refused) else draft.key_writes()

    def apply(self, tx: Transaction) -> Release | Refused:
        if isinstance(draft := self._draft(tx), Refused):
            return draft
        release = end_canary(tx, self.number, PROMOTED, self.reason)
        publish(tx, release, draft)
        return release


class AbortCanary(Command, tag="canary-abort", frozen=True, kw_only=True):
    """Stop serving a running canary. Returns its release. The fields are those of a promotion."""

    number: Unsigned
    reason: _Reason = ""
    phase_index: Unsigned = 0

    level = CONFIG_LEVEL

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        _validate_writer(permissions, reader, self.number)

    def apply(self, tx: Transaction) -> Release | Refused:
        if isinstance(refused := _to_end(tx, self.number, self.phase_index), Refused):
            return refused
        return abort_canary(tx, self.number, self.reason)


class AdvanceCanary(Command, tag="canary-advance", frozen=True, kw_only=True):
    """Store for how long a canary and its phase were watched, so that the next leader continues."""

    number: Unsigned
    age_ms: TimeMs
    phase_index: Unsigned
    phase_ms: TimeMs

    level = CONFIG_LEVEL
    repeatable = True
    authorize = servers_only

    def apply(self, tx: Transaction) -> None:
        if (canary := running_canary(tx, self.number)) is None or self.age_ms < canary.age_ms:
            return
        canary = replace(canary, age_ms=self.age_ms, began_ms=tx.now_ms - self.age_ms)
        if canary.phase_index == self.phase_index:
            began_ms = tx.now_ms - self.phase_ms
            canary = replace(canary, phase_ms=self.phase_ms, phase_began_ms=began_ms)
        put_canary(tx, canary)
