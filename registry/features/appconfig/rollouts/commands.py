"""The commands that move a rollout on: the leader's decisions, and those of people."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import NotFound, PermissionDenied
from registry.features.appconfig.rollouts.choosing import grouped
from registry.features.appconfig.rollouts.evidence import asked_again, new_trial
from registry.features.appconfig.rollouts.records import (
    APPROVAL,
    BAKING,
    CONFIRMING,
    STARTING,
    Gap,
    Instance,
    Rollout,
)
from registry.features.appconfig.rollouts.storage import (
    TAKEN,
    Taken,
    end_rollout,
    get_rollout,
    in_phase,
    note_rollout,
    place_hash,
    put_rollout,
    put_trial,
    running_rollout,
    taken_of,
    taken_topic,
    trials_of,
)
from registry.features.appconfig.store.releases import (
    ABORTED,
    APPLIED,
    MESSAGE_CHARACTERS_MAX,
    PROMOTED,
    get_release,
    open_rollout,
    unknown_release,
)
from registry.features.appconfig.store.rights import (
    may_list,
    may_roll_back,
    validate_approver,
    validate_rollback,
)
from registry.state.acl.declarations import servers_only, validate_stored
from registry.state.base import Command, Refused, Transaction
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR
from registry.values.bounds import Bound, Unsigned

_Reason = Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)]

OVERTAKEN: Final = Refused("the rollout has changed since it was judged", "conflict")


class RolloutCommand(Command, frozen=True, kw_only=True):
    """A change of a running rollout."""

    number: Unsigned
    reason: _Reason = ""
    #: The `modify_index` of the rollout as the leader has judged it; 0 for any.
    judged_index: Unsigned = 0

    is_slow = True  # it may change the trials of thousands of instances

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        rollout = get_rollout(reader, self.number)
        # An unknown number may belong to another team's rollout by the time of `apply`.
        if rollout is None or not may_see(permissions, rollout):
            raise NotFound(unknown_release(self.number).reason)
        self.validate_right(permissions, rollout)

    def validate_right(self, permissions: Permissions, rollout: Rollout) -> None:
        validate_stopper(permissions, rollout)

    def apply(self, tx: Transaction) -> Refused | None:
        if (rollout := running_rollout(tx, self.number)) is not None:
            is_current = self.judged_index in (0, rollout.modify_index)
            return self.change(tx, rollout) if is_current else OVERTAKEN
        if (release := get_release(tx, self.number)) is None:
            return unknown_release(self.number)
        advice = ": `registry release rollback` returns to an earlier one" * release.is_published
        return Refused(f"release {self.number} was already {release.state}{advice}", "conflict")

    def change(self, tx: Transaction, rollout: Rollout) -> Refused | None:
        raise NotImplementedError


def applications_of(rollout: Rollout) -> list[str]:
    """Those that it changes, also by way of `_shared`."""
    return sorted({*rollout.owners, *rollout.unapproved, *(each.app for each in rollout.targets)})


def may_see(permissions: Permissions, rollout: Rollout) -> bool:
    return any(may_list(permissions, app) for app in applications_of(rollout))


def may_promote(permissions: Permissions, rollout: Rollout) -> bool:
    return all(
        permissions.enforced.would_allow("key", each, "write-tree") for each in rollout.prefixes
    )


def validate_stopper(permissions: Permissions, rollout: Rollout) -> None:
    """A token may stop what it could have released, and what changes an application that it may
    roll back."""
    if not may_promote(permissions, rollout):
        own = [app for app in applications_of(rollout) if may_roll_back(permissions, app)]
        validate_rollback(permissions, own[:1] or rollout.owners)


def _validate_writer(permissions: Permissions, rollout: Rollout) -> None:
    for prefix in rollout.prefixes:
        validate_stored(permissions, "key", prefix, "write-tree")


class AbortRollout(RolloutCommand, tag="config-rollout-abort", frozen=True, kw_only=True):
    """Serve the former release to all instances again."""

    culprit: Annotated[str, Bound(max_length=128)] = ""

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        end_rollout(tx, rollout, ABORTED, self.reason, self.culprit)


class PromoteRollout(RolloutCommand, tag="config-rollout-promote", frozen=True, kw_only=True):
    """Serve the release to all instances, and stop watching them."""

    def validate_right(self, permissions: Permissions, rollout: Rollout) -> None:
        _validate_writer(permissions, rollout)

    def change(self, tx: Transaction, rollout: Rollout) -> Refused | None:
        if rollout.unapproved:
            return Refused(f"release {self.number} needs approval first", "conflict")
        end_rollout(tx, rollout, PROMOTED, self.reason)
        return None


class PauseRollout(RolloutCommand, tag="config-rollout-pause", frozen=True, kw_only=True):
    """Take no further instance. A failure still rolls the release back."""

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if not rollout.is_paused:
            put_rollout(tx, replace(rollout, is_paused=True))
            note_rollout(tx, self.number, "paused", self.reason)


class ResumeRollout(RolloutCommand, tag="config-rollout-resume", frozen=True, kw_only=True):
    """Continue after a pause, with new confirmations of the checks."""

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if rollout.is_paused:
            rollout = in_phase(tx, rollout, BAKING) if rollout.phase == CONFIRMING else rollout
            put_rollout(tx, rollout := replace(rollout, is_paused=False))
            note_rollout(tx, self.number, "resumed", self.reason)
            _apply_if_due(tx, rollout)


class ApproveRollout(RolloutCommand, tag="config-rollout-approve", frozen=True, kw_only=True):
    """Approve a release for these applications. It starts once it has the approval of all."""

    applications: tuple[str, ...] = ()

    def validate_right(self, permissions: Permissions, rollout: Rollout) -> None:
        validate_approver(permissions.enforced, self.applications or rollout.unapproved)
        if permissions.accessor in (rollout.accessor, ANONYMOUS_ACCESSOR):
            raise PermissionDenied("Permission denied: approval needs the token of somebody else")

    def change(self, tx: Transaction, rollout: Rollout) -> Refused | None:
        left = tuple(
            it for it in rollout.unapproved if self.applications and it not in self.applications
        )
        if left == rollout.unapproved:
            return Refused(f"release {self.number} is not waiting for this approval", "conflict")
        note_rollout(tx, self.number, "approved", self.reason)
        rollout = replace(rollout, unapproved=left, began_ms=tx.now_ms)
        put_rollout(tx, rollout := in_phase(tx, rollout, APPROVAL if left else STARTING))
        _apply_if_due(tx, rollout)
        return None


def _apply_if_due(tx: Transaction, rollout: Rollout) -> None:
    """A release without steps is applied as soon as it is approved and not paused."""
    if not (rollout.targets or rollout.unapproved or rollout.is_paused):
        end_rollout(tx, rollout, APPLIED, "it was approved")


class AdvanceRollout(RolloutCommand, tag="config-rollout-advance", frozen=True, kw_only=True):
    """Store a decision of the leader. With a `reason`, the rollout is held."""

    step: Unsigned
    phase: str
    taken: tuple[Instance, ...] = ()
    gaps: tuple[Gap, ...] | None = None

    authorize = servers_only

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        gaps = rollout.gaps if self.gaps is None else self.gaps
        new = replace(rollout, step=self.step, held=self.reason, gaps=gaps)
        if (rollout.step, rollout.phase) != (self.step, self.phase):
            new = _begin_phase(tx, in_phase(tx, new, self.phase))
        if bool(new.held) != bool(rollout.held):
            note_rollout(tx, self.number, "held" if new.held else "resumed", new.held)
        if self.taken and all(each.step < new.step for each in trials_of(tx, new)):
            note_rollout(tx, self.number, "step", f"step {new.step + 1} of {new.steps} begins")
        by_application = grouped(self.taken, lambda each: each.app)
        for target in new.targets:
            if instances := by_application.get(target.app):
                _take(tx, new, instances, tx.now_ms + target.terms.grace_ms)
        put_rollout(tx, new)


def _begin_phase(tx: Transaction, rollout: Rollout) -> Rollout:
    if rollout.phase == CONFIRMING:
        for trial in trials_of(tx, rollout):
            put_trial(tx, trial, asked_again(tx, trial))
    if rollout.phase != BAKING or rollout.is_open or not rollout.is_last_step:
        return rollout
    for owner in rollout.owners:
        open_rollout(tx, owner)
    note_rollout(tx, rollout.number, "step", "released to all instances; watching their health")
    return replace(rollout, is_open=True)


def _take(tx: Transaction, rollout: Rollout, instances: list[Instance], until_ms: int) -> None:
    """Begin the trials of some instances of one application."""
    for each in instances:
        put_trial(tx, None, replace(new_trial(tx, rollout, each), restart_until_ms=until_ms))
    old = taken_of(tx, app := instances[0].app)
    hashes = {place_hash(node, it.id) for it in instances if it.follows for node in (it.node, "")}
    places = (*old.places, *(each.place for each in instances))
    TAKEN.put(tx, Taken(places, tuple(sorted(hashes.union(old.hashes))), tx.index), app)
    tx.touch(taken_topic(app))
