"""The commands that move a rollout on: the leader's decisions, and those of people."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import NotFound, PermissionDenied
from registry.features.appconfig.rollouts.evidence import asked_again, new_trial
from registry.features.appconfig.rollouts.records import (
    BAKING,
    CONFIRMING,
    Gap,
    Instance,
    Rollout,
    State,
)
from registry.features.appconfig.rollouts.storage import (
    TAKEN,
    Taken,
    begin_rollout,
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
    unfinished_rollout,
)
from registry.features.appconfig.store.current import current_of, put_current
from registry.features.appconfig.store.releases import (
    MESSAGE_CHARACTERS_MAX,
    Release,
    get_release,
    may_see,
    touch_release,
    unknown_release,
)
from registry.features.appconfig.store.rights import (
    person_of,
    validate_approver,
    validate_rollback,
    validate_writer,
)
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Refused, Transaction
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR
from registry.values.bounds import Bound, Unsigned

_App = Annotated[str, Bound(max_length=128)]
_Reason = Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)]

OVERTAKEN: Final = Refused("the rollout has changed since it was judged", "conflict")

# The decisions of people


class _Steering(Command, frozen=True, kw_only=True):
    """A change of the running rollout of an application."""

    app: _App
    reason: _Reason = ""

    is_slow = True  # it may change the trials of thousands of instances

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_rollback(permissions, self.app)

    def apply(self, tx: Transaction) -> Refused | None:
        if (rollout := unfinished_rollout(tx, self.app)) is None:
            return Refused(f"no release of {self.app} is being rolled out", "conflict")
        if rollout.state is State.WAITING:
            return Refused(f"release {rollout.number} needs approval first", "conflict")
        self.change(tx, rollout)
        touch_release(tx, rollout.number)
        return None

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        raise NotImplementedError


class PromoteRollout(_Steering, tag="config-rollout-promote", frozen=True, kw_only=True):
    """Serve the release to all instances, and stop watching them."""

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_writer(permissions, [self.app])

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        end_rollout(tx, rollout, State.PROMOTED, self.reason)


class PauseRollout(_Steering, tag="config-rollout-pause", frozen=True, kw_only=True):
    """Take no further instance. A failure still rolls the release back."""

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if not rollout.is_paused:
            put_rollout(tx, replace(rollout, is_paused=True))
            note_rollout(tx, rollout, "paused", self.reason)


class ResumeRollout(_Steering, tag="config-rollout-resume", frozen=True, kw_only=True):
    """Continue after a pause, with new confirmations of the checks."""

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if rollout.is_paused:
            rollout = in_phase(tx, rollout, BAKING) if rollout.phase == CONFIRMING else rollout
            put_rollout(tx, replace(rollout, is_paused=False))
            note_rollout(tx, rollout, "resumed", self.reason)


def is_second_person(permissions: Permissions, reader: Reader, release: Release) -> bool:
    accessor = permissions.accessor
    return accessor != ANONYMOUS_ACCESSOR and person_of(reader, accessor) != release.person


class ApproveRelease(Command, tag="config-release-approve", frozen=True, kw_only=True):
    """Begin the rollouts of a release for those of these applications that wait for approval."""

    number: Unsigned
    applications: tuple[_App, ...]
    reason: _Reason = ""

    is_slow = True

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        release = get_release(reader, self.number)
        # An unknown number may belong to a release of the same person by the time of `apply`.
        if release is None or not may_see(permissions, release):
            raise NotFound(unknown_release(self.number).reason)
        for app in self.applications:
            validate_approver(permissions, app)
        if not is_second_person(permissions, reader, release):
            raise PermissionDenied("Permission denied: a release is approved by a second person")

    def apply(self, tx: Transaction) -> Refused | None:
        found = (get_rollout(tx, app, self.number) for app in dict.fromkeys(self.applications))
        waiting = [each for each in found if each and each.state is State.WAITING]
        if not waiting:
            return Refused(f"release {self.number} is not waiting for this approval", "conflict")
        for rollout in waiting:
            note_rollout(tx, rollout, "approved", self.reason)
            begin_rollout(tx, replace(rollout, state=rollout.after_approval))
        return None


# The decisions of the leader


class LeaderCommand(Command, frozen=True, kw_only=True):
    app: _App
    number: Unsigned
    reason: _Reason = ""
    #: The `modify_index` of the rollout as the leader has judged it; 0 for any.
    judged_index: Unsigned = 0

    is_slow = True
    authorize = servers_only

    def apply(self, tx: Transaction) -> Refused | None:
        rollout = running_rollout(tx, self.app, self.number)
        if rollout is None or self.judged_index not in (0, rollout.modify_index):
            return OVERTAKEN
        self.change(tx, rollout)
        return None

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        raise NotImplementedError


class EndRollout(LeaderCommand, tag="config-rollout-end", frozen=True, kw_only=True):
    """Serve the release to all instances, or the former release again."""

    state: State

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        withdraws = self.state in (State.FAILED, State.UNCONFIRMED)
        end_rollout(tx, rollout, self.state, self.reason, withdraws=withdraws)


class AdvanceRollout(LeaderCommand, tag="config-rollout-advance", frozen=True, kw_only=True):
    """Go to a step or a phase, or take instances. With a `reason`, the rollout is held."""

    step: Unsigned
    phase: str
    taken: tuple[Instance, ...] = ()
    gaps: tuple[Gap, ...] | None = None

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        gaps = rollout.gaps if self.gaps is None else self.gaps
        new = replace(rollout, step=self.step, held=self.reason, gaps=gaps)
        if (rollout.step, rollout.phase) != (self.step, self.phase):
            new = _begin_phase(tx, in_phase(tx, new, self.phase))
        if bool(new.held) != bool(rollout.held):
            note_rollout(tx, new, "held" if new.held else "resumed", new.held)
        if self.taken:
            if all(each.step < new.step for each in trials_of(tx, new.app)):
                note_rollout(tx, new, "step", f"step {new.step + 1} of {new.steps} begins")
            _take(tx, new, self.taken)
        put_rollout(tx, new)


def _begin_phase(tx: Transaction, rollout: Rollout) -> Rollout:
    if rollout.phase == CONFIRMING:
        for trial in trials_of(tx, rollout.app):
            put_trial(tx, trial, asked_again(tx, trial))
    if rollout.phase != BAKING or rollout.is_open or not rollout.is_last_step:
        return rollout
    put_current(tx, replace(current_of(tx, rollout.app), is_open=True))
    note_rollout(tx, rollout, "step", "released to all instances; watching their health")
    return replace(rollout, is_open=True)


def _take(tx: Transaction, rollout: Rollout, instances: tuple[Instance, ...]) -> None:
    """Begin the trials of some instances."""
    app, until_ms = rollout.app, tx.now_ms + rollout.terms.grace_ms
    for each in instances:
        put_trial(tx, None, replace(new_trial(tx, rollout, each), restart_until_ms=until_ms))
    old = taken_of(tx, app)
    hashes = {place_hash(node, it.id) for it in instances if it.follows for node in (it.node, "")}
    places = (*old.places, *(each.place for each in instances))
    TAKEN.put(tx, Taken(places, tuple(sorted(hashes.union(old.hashes))), tx.index), app)
    tx.touch(taken_topic(app))
