"""The command that makes a release."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.releases.proposals import Plan, Proposal
from registry.features.appconfig.rollouts.records import Rollout
from registry.features.appconfig.rollouts.storage import (
    begin_rollout,
    end_rollout,
    forget_rollout,
    running_rollout,
    running_rollouts,
)
from registry.features.appconfig.store.objects import Stored, retain
from registry.features.appconfig.store.releases import (
    ABORTED,
    APPLIED,
    MESSAGE_CHARACTERS_MAX,
    RELEASES,
    RUNNING,
    Release,
    current_release,
    get_release,
    last_number,
    make_room,
    note_release,
    publish,
    put_release,
    shown_release,
)
from registry.features.appconfig.store.rights import validate_any
from registry.state.authors import author_of
from registry.state.base import Command, NeededStep, Refused, Transaction
from registry.storage.store import Reader
from registry.values.bounds import Bound, Unsigned

MOVED: Final = Refused(
    "the configuration has changed since the plan; nothing was released: plan it again",
    "conflict",
)


class Prepared(msgspec.Struct, frozen=True):
    """What the leader has made of a proposal."""

    revisions: dict[str, str]  # the id for each application
    objects: dict[str, Stored]  # those that were not stored
    expected: dict[str, int]  # the `Current.modify_index` of each application that it has judged
    aborts: tuple[int, ...]  # running rollouts
    size_bytes: int
    changes: dict[str, tuple[int, ...]] = {}  # for `Release.changes`
    repeated: tuple[tuple[int, str], ...] = ()  # withdrawn changes that it has again
    rollout: Rollout | None = None


class Outcome(msgspec.Struct, frozen=True):
    release: Release | None = None  # None if nothing differs
    plan: Plan | None = None  # of a dry run


class ApplyRelease(Command, tag="config-release", frozen=True, kw_only=True):
    """Store new revisions as the next release, and serve them or begin their rollout.

    A client sends a `proposal`. The leader checks the permissions, and replaces it by `prepared`.
    A dry run returns the plan, and needs only read access.
    """

    proposal: Proposal | None = None
    prepared: Prepared | None = None
    message: Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    commit: Annotated[str, Bound(max_length=128)] = ""
    rollback_of: Unsigned = 0

    takes_s = 60.0
    is_slow = has_dry_run = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_any(permissions)  # only the files say which applications they are for

    def visible(self, permissions: Permissions, value: Outcome | Refused) -> Outcome | Refused:
        if isinstance(value, Refused) or value.release is None:
            return value
        return Outcome(shown_release(permissions, value.release))

    def apply(self, tx: Transaction) -> Outcome | Refused:
        if (prepared := self.prepared) is None or any(
            current_release(tx, app).modify_index != index
            for app, index in prepared.expected.items()
        ):
            return MOVED
        for number in prepared.aborts:
            if (rollout := running_rollout(tx, number)) is not None:
                end_rollout(tx, rollout, ABORTED, "another configuration was applied meanwhile")
                if rollout.unapproved and (ended := get_release(tx, number)):
                    put_release(tx, replace(ended, withdrawn=()))  # neither tried nor rejected
        release = self._release(tx, prepared)
        if not release.changed:
            return Outcome()
        if any(SHARED in (*release.changed, *each.owners) for each in running_rollouts(tx)):
            return MOVED
        self._note_withdrawals(tx, prepared)
        if not all(retain(tx, each, prepared.objects) for each in release.revisions.values()):
            return MOVED  # the last release with one of its files was removed meanwhile
        for number in make_room(tx, release):
            forget_rollout(tx, number)
        put_release(tx, release)
        note_release(tx, release, release.message)
        if prepared.rollout is not None:
            return begin_rollout(tx, release, prepared.rollout) or Outcome(release)
        publish(tx, release)
        return Outcome(release)

    def _note_withdrawals(self, tx: Transaction, prepared: Prepared) -> None:
        """A rollback withdraws what came after its release. What is released again no longer is."""
        repeated = set(prepared.repeated)
        for old in list(RELEASES.scan(tx)) if repeated or self.rollback_of else ():
            apps = set(old.withdrawn)
            if 0 < self.rollback_of < old.number and old.is_published and not old.rollback_of:
                apps |= old.changes.keys() & prepared.changes.keys()
            withdrawn = tuple(sorted(app for app in apps if (old.number, app) not in repeated))
            if withdrawn != old.withdrawn:
                put_release(tx, replace(old, withdrawn=withdrawn))

    def _release(self, tx: Transaction, prepared: Prepared) -> Release:
        revisions = prepared.revisions
        return Release(
            number=last_number(tx) + 1,
            modify_index=tx.index,
            time_ms=tx.now_ms,
            author=author_of(tx),
            message=self.message,
            commit=self.commit,
            revisions=revisions,
            changed=tuple(
                it for it in revisions if current_release(tx, it).revision != revisions[it]
            ),
            changes=prepared.changes,
            rollback_of=self.rollback_of,
            size_bytes=prepared.size_bytes,
            state=APPLIED if prepared.rollout is None else RUNNING,
        )


PREPARE: Final = NeededStep("prepare release", "appconfig", (ApplyRelease,))
