"""The commands that advance or end a rollout, from the leader or from an operator."""

from typing import Annotated, Final, override

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.reasons import Reason, other_rollout_text
from registry.api_objects.rollouts import State
from registry.errors import NotFound, PermissionDenied
from registry.features.appconfig.rollout.lifecycle import (
    begin_rollout,
    end_activity,
    end_rollout,
    end_switching,
    opened,
    take,
)
from registry.features.appconfig.rollout.queue import end_queued, enqueue, queued_rollouts
from registry.features.appconfig.rollout.records import (
    BAKING,
    CONFIRMING,
    RETURNING,
    STARTING,
    Canary,
    Gap,
    Instance,
    Phase,
    Place,
    Rollout,
    Step,
)
from registry.features.appconfig.rollout.step_plan import with_first_state
from registry.features.appconfig.rollout.storage import (
    CANARIES,
    attended_rollout,
    canaries_of,
    get_rollout,
    in_phase,
    note_rollout,
    put_canary,
    put_rollout,
    unfinished_rollout,
)
from registry.features.appconfig.tables.permissions import (
    person_of,
    signature_of,
    validate_approver,
    validate_rollback,
    validate_writer,
)
from registry.features.appconfig.tables.releases import (
    MESSAGE_CHARACTERS_MAX,
    Release,
    get_release,
    may_see,
    touch_release,
    unknown_release,
)
from registry.features.appconfig.tables.served_releases import put_served_release, served_release_of
from registry.state.acl.declarations import servers_only
from registry.state.base import Command, Refused, Transaction
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR
from registry.values.fields.bounds import Bound, Unsigned
from registry.values.fields.levels import Since

_App = Annotated[str, Bound(max_length=128)]
_Reason = Annotated[str, Bound(max_length=MESSAGE_CHARACTERS_MAX)]

#: From this feature level, a rollout records who has approved it.
_APPROVER_LEVEL: Final = 7
#: From this feature level on, the timeline counts only the steps that have instances.
_PLANNED_STEPS_LEVEL: Final = 7

OVERTAKEN: Final = Refused("the rollout has changed since it was judged", "conflict")

# Commands from operators


class _Steering(Command[None], frozen=True, kw_only=True):
    """The base of the operator commands that promote, pause or resume a running rollout."""

    app: _App
    reason: _Reason = ""
    number: Annotated[Unsigned, Since(7)] = 0  # the release that must be running; 0 for any

    is_slow = True  # it may update the rows of thousands of instances

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_rollback(permissions, self.app)

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        if (rollout := unfinished_rollout(tx, self.app)) is None:
            return Refused(f"no release of {self.app} is being rolled out", "conflict")
        if rollout.state is State.WAITING:
            return Refused(f"release {rollout.number} needs approval first", "conflict")
        if self.number not in (0, rollout.number):
            return Refused(other_rollout_text(self.app, self.number, rollout.number), "conflict")
        self.change(tx, rollout)
        touch_release(tx, rollout.number)
        return None

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        raise NotImplementedError


class PromoteRollout(_Steering, tag="config-rollout-promote", frozen=True, kw_only=True):
    """Serve the release to all instances, and stop watching them."""

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        validate_writer(permissions, [self.app])

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        end_rollout(tx, rollout, State.PROMOTED, Reason(detail=self.reason))


class PauseRollout(_Steering, tag="config-rollout-pause", frozen=True, kw_only=True):
    """Stop giving the release to further instances. A failure still rolls it back."""

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if not rollout.is_paused:
            put_rollout(tx, replace(rollout, is_paused=True))
            note_rollout(tx, rollout, "paused", self.reason)


class ResumeRollout(_Steering, tag="config-rollout-resume", frozen=True, kw_only=True):
    """Continue a paused rollout. Its instances have to pass their checks again."""

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if rollout.is_paused:
            rollout = _afresh(tx, rollout)
            put_rollout(tx, replace(rollout, is_paused=False))
            note_rollout(tx, rollout, "resumed", self.reason)


def _afresh(tx: Transaction, rollout: Rollout) -> Rollout:
    """Restart the phase of a resumed rollout, so that time limits and check results are fresh.

    A confirming step goes back to baking. A step that is already baking is left as it is.
    """
    if rollout.phase in (BAKING, RETURNING):
        return rollout
    return in_phase(tx, rollout, STARTING if rollout.phase == STARTING else BAKING)


def is_second_person(permissions: Permissions, reader: Reader, release: Release) -> bool:
    accessor = permissions.accessor
    return accessor != ANONYMOUS_ACCESSOR and person_of(reader, accessor) != release.person


class ApproveRelease(Command[None], tag="config-release-approve", frozen=True, kw_only=True):
    """Approve a release for these applications, and begin the rollouts that waited for approval."""

    number: Unsigned
    applications: tuple[_App, ...]
    reason: _Reason = ""

    is_slow = True

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        release = get_release(reader, self.number)
        # Refuse a release that does not exist yet. Before `apply` runs, the approver could create a
        # release with that number, and so approve their own release.
        if release is None or not may_see(permissions, release):
            raise NotFound(unknown_release(self.number).reason)
        for app in self.applications:
            validate_approver(permissions, app)
        if not is_second_person(permissions, reader, release):
            raise PermissionDenied("Permission denied: a release is approved by a second person")

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        found = (get_rollout(tx, app, self.number) for app in dict.fromkeys(self.applications))
        waiting = [each for each in found if each and each.state is State.WAITING]
        if not waiting:
            return Refused(f"release {self.number} is not waiting for this approval", "conflict")
        is_recorded = state_level(tx) >= _APPROVER_LEVEL
        name = signature_of(tx, tx.origin.accessor) if is_recorded and tx.origin else ""
        for rollout in (replace(each, approved_by=name) for each in waiting):
            note_rollout(tx, rollout, "approved", self.reason)
            if rollout.is_queued:
                enqueue(tx, replace(rollout, state=State.RUNNING, is_approved=True))
                continue
            approved = replace(rollout, state=State.APPLIED)
            # Decide again whether a gradual rollout is possible, because the instances may have
            # changed while the release waited for approval.
            begin_rollout(tx, with_first_state(tx, approved) if rollout.steps else approved)
        return None


# Commands from the leader


class LeaderCommand(Command[None], frozen=True, kw_only=True):
    app: _App
    number: Unsigned
    reason: _Reason = ""
    #: The rollout's `modify_index` when the leader made this decision. The command is refused if
    #: the index has changed since; 0 skips that check.
    judged_index: Unsigned = 0

    is_slow = True
    authorize = servers_only

    @override
    def apply(self, tx: Transaction) -> Refused | None:
        rollout = attended_rollout(tx, self.app)
        if rollout is None or rollout.number != self.number or not self.fits(rollout):
            return OVERTAKEN
        if self.judged_index not in (0, rollout.modify_index):
            return OVERTAKEN
        self.change(tx, rollout)
        return None

    def fits(self, rollout: Rollout) -> bool:
        return True

    def change(self, tx: Transaction, rollout: Rollout) -> None:
        raise NotImplementedError


class EndRollout(LeaderCommand, tag="config-rollout-end", frozen=True, kw_only=True):
    """End a rollout, either by serving its release to all instances or by rolling it back."""

    state: State

    @override
    def fits(self, rollout: Rollout) -> bool:
        return rollout.phase != RETURNING

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        withdraws = self.state in (State.FAILED, State.UNCONFIRMED)
        end_rollout(tx, rollout, self.state, Reason(detail=self.reason), withdraws=withdraws)


class AbandonRollout(LeaderCommand, tag="config-rollout-abandon", frozen=True, kw_only=True):
    """Serve the current release to all instances at once, and abort a running rollout."""

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        running = unfinished_rollout(tx, self.app)
        if running is not None and running.state is State.RUNNING:
            end_rollout(tx, running, State.ABORTED, Reason(detail=self.reason))
        for queued in queued_rollouts(tx, self.app):
            end_queued(tx, queued, State.ABORTED, Reason(detail=self.reason))
        end_activity(tx, self.app)


class AdvanceRollout(LeaderCommand, tag="config-rollout-advance", frozen=True, kw_only=True):
    """Move a rollout to another step or phase, or switch instances to another release.

    `decisions.Advance` describes the fields. A non-empty `reason` makes the rollout wait.
    """

    step: Unsigned
    phase: Phase
    taken: tuple[Instance, ...] = ()
    baked: tuple[Place, ...] = ()
    freed: tuple[Place, ...] = ()
    steps: tuple[Step, ...] = ()  # the updated plan of steps, if any
    gaps: tuple[Gap, ...] = ()

    @override
    def fits(self, rollout: Rollout) -> bool:
        """Whether the rollout may enter `self.phase`.

        A rollout that has ended can only keep or finish its present phase.
        """
        if rollout.state is State.RUNNING:
            return self.phase in (STARTING, BAKING, CONFIRMING, rollout.phase)
        return self.phase in (rollout.phase, "")

    @override
    def change(self, tx: Transaction, rollout: Rollout) -> None:
        if not self.phase:
            end_activity(tx, self.app)
            return
        new = replace(rollout, step=self.step, wait_reason=self.reason)
        if self.steps:
            new = replace(new, planned_steps=self.steps, gaps=self.gaps)
        if rollout.phase == RETURNING != self.phase:
            new = replace(new, switches={})
            end_switching(tx, self.app)
            touch_release(tx, self.number)  # a queued release may begin now
        if new.step != rollout.step:
            _forget_departures(tx, self.app)
        if (rollout.step, rollout.phase) != (self.step, self.phase):
            new = _begin_phase(tx, in_phase(tx, new, self.phase))
        if bool(new.wait_reason) != bool(rollout.wait_reason):
            note_rollout(tx, new, "held" if new.wait_reason else "resumed", new.wait_reason)
        if self.taken or self.freed:
            self._take(tx, new)
        for canary in filter(None, [CANARIES.get(tx, *place, self.app) for place in self.baked]):
            put_canary(tx, canary, _asked_again(tx, new, canary))
        put_rollout(tx, new)

    def _take(self, tx: Transaction, rollout: Rollout) -> None:
        freed = set(self.freed)
        canaries = [each for each in canaries_of(tx, self.app) if each.instance.place not in freed]
        is_first = all(it.step < rollout.step for it in canaries if it.number == rollout.number)
        if self.taken and is_first and rollout.phase == STARTING:
            number, count = rollout.step_number, max(1, len(rollout.planned_steps))
            if state_level(tx) < _PLANNED_STEPS_LEVEL:
                number, count = rollout.step + 1, rollout.steps
            note_rollout(tx, rollout, "step", f"step {number} of {count} begins")
        take(tx, rollout, list(self.taken), canaries)


def _forget_departures(tx: Transaction, app: str) -> None:
    for canary in canaries_of(tx, app):
        if canary.has_left and canary.has_served:
            put_canary(tx, canary, replace(canary, has_served=False))


def _asked_again(tx: Transaction, rollout: Rollout, canary: Canary) -> Canary:
    asked_index = tx.index if canary.instance.is_attested else 0
    return replace(canary, baked_index=rollout.phase_index, asked_index=asked_index)


def _begin_phase(tx: Transaction, rollout: Rollout) -> Rollout:
    if rollout.phase != BAKING or rollout.is_open or not rollout.is_last_step:
        return rollout
    put_served_release(tx, replace(served_release_of(tx, rollout.app), is_open=True))
    note_rollout(tx, rollout, "step", "released to all instances; watching their health")
    return opened(tx, rollout)
