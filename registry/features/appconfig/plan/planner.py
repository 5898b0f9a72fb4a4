"""Validates each application of a release, and either rejects its change or plans its rollout."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from registry.api_objects.reasons import Reason
from registry.api_objects.release_plans import (
    Action,
    DriftAction,
    ReleaseStepObject,
    StopKind,
    StoppedObject,
)
from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import DEFAULT_STRATEGY, RolloutStrategy
from registry.appconfig.revisions import comparison, needless_overrides
from registry.appconfig.revisions.comparison import Comparison, RevisionPair
from registry.appconfig.revisions.profile_refusals import is_guarded, typo_text, typos_in
from registry.appconfig.revisions.revision import EMPTY, Profiles, Revision
from registry.errors import InvalidInput, OverLimit
from registry.features.appconfig.plan.approval_lockouts import locked_out_entries, lockout_text
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.plan.draft import AppDraft, drift
from registry.features.appconfig.plan.holds import Blocker, blocker_to, update_hold
from registry.features.appconfig.plan.overlaps import coming_revisions, fit_in, overruled
from registry.features.appconfig.proposal import PlannedApplication
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.rollout.last_rollback import last_rollback_of
from registry.features.appconfig.rollout.queries import may_read_instance
from registry.features.appconfig.rollout.records import Instance, Rollout
from registry.features.appconfig.rollout.step_plan import Planned, plan_rollout
from registry.features.appconfig.store.newest_files import newest_files
from registry.features.appconfig.tables.commits import last_commit
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.permissions import may_read_folder
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader

#: The most instances that a plan names per step, and the most errors that it quotes for a stopped
#: application.
_NAMED_MAX, _ERRORS_MAX = 5, 3

_NO_FILES_YET: Final = "nothing is served yet, until you release its first files"
_REMOVAL_WAITS: Final = "its removal needs approval: ask for it when its rollout has ended"


class KeptBack(InvalidInput):
    """Queued files have been held, or have failed in another release, while they waited."""

    def __init__(self, app: str, reason: Reason) -> None:
        super().__init__(reason.text(app))
        self.reason = reason


@dataclass(slots=True)
class Planner:
    attempt: Attempt
    attesting: Collection[str]  # the nodes whose agents can confirm that a health check has run
    judges: tuple[str, ...]  # the names of the rollout judges that plugins provide
    room_bytes: int  # the space left for the changes that the plan lists
    salt: str

    async def plan(self, draft: AppDraft) -> None:
        """Decide whether one application's change is stopped, rolled out, or needs no action.

        The outcome is stored in `draft` and described in the plan.
        """
        if draft.new is not None and draft.new.content.errors:
            self._stop(draft, "broken", draft.new.content.errors)
        elif draft.removal_error:
            self._stop(draft, "invalid", [draft.removal_error])
        elif self.attempt.dequeued and draft.new is not None:
            await self._plan_change(draft, draft.new)
        elif draft.queue and (queued := await self.attempt.read(self._queued_already, draft)):
            self._describe_unfinished(queued, "continues")
        elif draft.pending and self._continues(draft):
            await fit_in(self.attempt, draft)
            self._describe_unfinished(draft.pending, "continues")
        elif draft.new is None or (draft.new == draft.old and not draft.is_removal):
            await self._plan_no_change(draft)
        else:
            try:
                await self._plan_change(draft, draft.new)
            except OverLimit as error:
                self._stop(draft, "invalid", [str(error)])
        await update_hold(self.attempt, draft)
        if self.attempt.proposal.upload and not self.attempt.draft.tree:
            await self.attempt.read(self._record_served_files, draft)

    def _record_served_files(self, draft: AppDraft, reader: Reader) -> None:
        """Make the served files the newest files, if they were applied without a new directory.

        After a revert with `-app`, `resume` would otherwise still find the reverted files.
        """
        current = draft.current
        served = draft.old.content
        has_served_files = draft.edit.has_files and (draft.new or draft.old).content == served
        if draft.rollout or not (has_served_files and current.is_known):
            return
        if (
            last_commit(reader, current.repository)
            or newest_files(current, reader).content == served
        ):
            return
        draft.new = draft.old
        reason = Reason("already-served")
        draft.rollout = Rollout(app=draft.app, former=current.number).in_state(
            State.ABORTED, reason
        )
        if not (draft.ends_pending or draft.overrules_queue):
            self.attempt.plan.applications.append(
                PlannedApplication(
                    application=draft.app,
                    action="releases",
                    state=State.APPLIED,
                    reason=reason.text(draft.app),
                    awaits_recovery=False,
                )
            )

    async def _plan_no_change(self, draft: AppDraft) -> None:
        """The proposal asks for what is served. That may end unfinished releases."""
        draft.ends_pending |= draft.pending is not None and draft.new is not None
        await fit_in(self.attempt, draft)
        if draft.rejected:
            self._describe_unfinished(draft.rejected[0], "ends")
        elif draft.pending and (draft.ends_pending or draft.remainder):
            ended = [edit.number for edit in draft.running_edits if edit not in draft.carried_edits]
            number = ended[0] if draft.remainder and ended else draft.pending.number
            self._describe_unfinished(replace(draft.pending, number=number), "ends")
        elif draft.overrules_queue:
            self._describe_unfinished(overruled(draft)[0], "ends")

    def _queued_already(self, draft: AppDraft, reader: Reader) -> Rollout | None:
        """Return the queued release that makes the same change as the draft."""
        proposal = self.attempt.proposal
        if proposal.is_immediate or proposal.rollback or draft.is_removal or draft.new is None:
            return None
        wanted = _values_of(draft.edit.repeat(draft.new, EMPTY))
        for queued in (
            queued for queued in draft.queue if replace(queued.edits[0], number=0) == draft.edit
        ):
            if (
                _values_of(draft.edit.repeat(get_revision(reader, queued.revision), EMPTY))
                == wanted
            ):
                return None if queued.wait_reason and proposal.resumed else queued
        return None

    def _continues(self, draft: AppDraft) -> bool:
        """Whether an unfinished rollout is already bringing the revision that the draft wants."""
        proposal = self.attempt.proposal
        pending = draft.pending
        new = draft.new
        if pending is None or new is None or proposal.rollback:
            return False
        if proposal.is_immediate and pending.state is State.RUNNING:
            return False
        if proposal.assignments:
            return _values_of(new) == _values_of(draft.pending_revision)
        return new.content == draft.pending_revision.content

    async def _plan_change(self, draft: AppDraft, new: Revision) -> None:
        attempt = self.attempt
        proposal = self.attempt.proposal
        has_files = draft.edit.has_files and not proposal.rollback
        if has_files and not all(override.secret for override in new.overrides):
            pair = replace(await attempt.read(self._pair, draft, new), old=new)
            draft.new = new = await in_sandbox(
                attempt.tenant, needless_overrides.without_contained, pair
            )
        if has_files and attempt.has_level_7 and new.content != draft.old.content:
            # Queued files keep the rule under which they were stored.
            needs_listing = new.needs_listing if attempt.dequeued else attempt.has_level_8
            draft.new = new = replace(new, is_strict=True, needs_listing=needs_listing)
        if typo := await attempt.read(_refused_instance, draft, new):
            if not proposal.rollback:
                self._stop(draft, "invalid", [f"a running instance would be refused: {typo}"])
                return
            draft.new = new = replace(new, is_strict=False)  # nothing may stop a rollback
        if entries := await attempt.read(locked_out_entries, draft, new):
            self._stop(draft, "invalid", [lockout_text(new, entries)])
            return
        if attempt.has_level_8 and not proposal.rollback:
            draft.new = new = replace(new, refuses_gaps=bool(new.content.schemas))
        pair = await attempt.read(self._pair, draft, new)
        is_shown = await attempt.read(attempt.may_show, draft)
        room_bytes = self.room_bytes if is_shown else 0
        compared = await in_sandbox(attempt.tenant, comparison.compare, pair, room_bytes)
        # Nothing stops a rollback, and an old gap stops no release. The instance stays served.
        if (compared.refusals and proposal.rollback) or (
            compared.ends_served_gap and not compared.refusals
        ):
            draft.new = new = replace(new, refuses_gaps=False)
            pair = replace(pair, new=new)
            compared = await in_sandbox(attempt.tenant, comparison.compare, pair, room_bytes)
        if is_shown:
            self._describe_values(draft, new, compared)
        attempt.plan.has_more |= not is_shown
        if self._is_stopped(draft, compared):
            return
        blocker = None
        if has_files or (draft.is_removal and proposal.upload):
            blocker = await blocker_to(attempt, draft, new.content)
        if blocker and not blocker.ends_by_itself:
            await self._keep_back(draft, new, blocker)
            return
        planned = await self._plan_rollout(draft, pair, compared)
        rollout = planned.rollout
        if blocker:
            rollout = replace(
                rollout.in_state(rollout.state, blocker.reason), wait_reason=blocker.text
            )
        if draft.needs_approval and await self._needs_approval(draft, new):
            if draft.is_removal and draft.running_edits:  # a removal cannot be queued
                self._stop(draft, "invalid", [_REMOVAL_WAITS])
                return
            rollout = replace(rollout, state=State.WAITING, after_approval=rollout.state)
        draft.rollout = rollout
        await fit_in(attempt, draft)
        self._describe_rollout(draft, draft.rollout, planned.instances)

    async def _keep_back(self, draft: AppDraft, new: Revision, blocker: Blocker) -> None:
        """Leave the application on its release, and keep the files for `resume`."""
        attempt = self.attempt
        if attempt.dequeued:
            raise KeptBack(draft.app, blocker.reason)
        attempt.plan.stopped.append(
            StoppedObject(draft.app, "withdrawn", blocker.text, blocker.is_hold)
        )
        draft.waits_for_resume = True
        if blocker.failed_release:
            attempt.plan.failed_before[draft.app] = blocker.failed_release
        if attempt.draft.tree or attempt.draft.is_by_hand:
            return
        # No directory is stored, as with `-app`, so only a rollout can store the files.
        if new.content != (await attempt.read(newest_files, draft.current)).content:
            rollout = Rollout(app=draft.app, former=draft.current.number)
            draft.rollout = rollout.in_state(State.ABORTED, blocker.reason)

    def _pair(self, draft: AppDraft, new: Revision, reader: Reader) -> RevisionPair:
        return replace(
            self.attempt.draft.pair(draft.app, draft.old, new, reader),
            reported=reported_profiles(reader, draft.app)[: comparison.REPORTED_MAX],
        )

    def _is_stopped(self, draft: AppDraft, compared: Comparison) -> bool:
        """Whether the application must stay on its present release.

        If so, the reason is added to the plan. A rollback or a removal is never stopped, and an
        invalid override raises `InvalidInput` instead.
        """
        proposal = self.attempt.proposal
        errors = compared.errors + ([] if draft.edit.has_files else compared.override_errors)
        if errors and (proposal.assignments or (self.attempt.dequeued and not proposal.rollback)):
            raise InvalidInput(f"invalid configuration of {draft.app}: {errors[0]}")
        if not (proposal.upload or proposal.resumed) or draft.is_removal:
            return False
        if compared.errors:
            self._stop(draft, "invalid", compared.errors)
        elif compared.emptied and not proposal.prunes:
            remedy = f"if you mean it, run `registry release apply -prune -app={draft.app}`"
            text = f"it would have no values left ({compared.emptied[0]}): {remedy}"
            self._stop(draft, "empty", [text])
        else:
            return False
        return True

    def _stop(self, draft: AppDraft, kind: StopKind, errors: list[str]) -> None:
        if self.attempt.proposal.resumed and not may_read_folder(
            self.attempt.permissions, draft.app
        ):
            errors = [f"its newest files are {kind}: their author has to correct them"]
        if not self.attempt.proposal.upload:
            raise InvalidInput(f"{draft.app}: {errors[0]}")
        self.attempt.plan.stopped.append(
            StoppedObject(draft.app, kind, "; ".join(errors[:_ERRORS_MAX]))
        )

    async def _plan_rollout(
        self, draft: AppDraft, pair: RevisionPair, compared: Comparison
    ) -> Planned:
        attempt = self.attempt
        proposal = self.attempt.proposal
        rollout = Rollout(
            app=draft.app,
            files_number=draft.files_number,
            former=draft.current.number,
            is_removal=draft.is_removal,
            rollback_of=draft.rollback_of,
            is_immediate=proposal.is_immediate,
            unchanged=tuple(compared.unchanged),
        )
        strategy = (
            (proposal.strategy or RolloutStrategy())
            .over(pair.new.content.strategy)
            .over(DEFAULT_STRATEGY)
        )
        if reason := self._reason_to_skip(draft, compared):
            rollout = rollout.in_state(State.APPLIED, reason)
            return Planned(replace(rollout, strategy=replace(strategy, steps=())), [])
        for service in strategy.services:  # the rollout's outcome reveals the service's health
            attempt.permissions.validate("service", service, "read")
        # The same salt chooses the same instances, so a repeated mistake harms no others.
        earlier = draft.pending or await attempt.read(last_rollback_of, draft.app)
        salt = (earlier.salt if earlier else "") or self.salt
        rollout = replace(rollout, strategy=strategy, salt=salt, judges=self.judges)
        return await attempt.read(plan_rollout, rollout, self.attesting)

    def _reason_to_skip(self, draft: AppDraft, compared: Comparison) -> Reason | None:
        """Return why the release is served at once, without a rollout; None if it may need one."""
        if draft.rollback_of:
            return Reason("rollback", str(draft.rollback_of))
        if draft.is_removal:
            return Reason("removal")
        if not (draft.old.content.files or (draft.new and draft.new.content.files)):
            return Reason(detail=_NO_FILES_YET)
        if not draft.old.content.files:
            return Reason("first")
        if not compared.changed:
            return Reason("no-change")
        return Reason("immediate") if self.attempt.proposal.is_immediate else None

    async def _needs_approval(self, draft: AppDraft, new: Revision) -> bool:
        """Whether the change needs approval now, or together with an unfinished release."""
        attempt = self.attempt
        pairs = [(draft.base, new)]
        if draft.pending or draft.queue:
            coming = await attempt.read(coming_revisions, draft)
            pairs += ((revision, draft.edit.repeat(new, revision)) for revision in coming)
        for before, after in pairs:
            if before.content.approval or after.content.approval:
                pair = await attempt.read(attempt.draft.pair, draft.app, before, after)
                guarded = await attempt.read(_guarded_sets, pair)
                if len(guarded) > comparison.REPORTED_MAX or await in_sandbox(
                    attempt.tenant, comparison.needs_approval, replace(pair, reported=guarded)
                ):
                    return True
        return False

    # Describing the outcome in the plan

    def _describe_unfinished(self, rollout: Rollout, action: Action) -> None:
        ending = State.REPLACED if self.attempt.draft.is_by_hand else State.ABORTED
        self.attempt.plan.applications.append(
            PlannedApplication(
                application=rollout.app,
                action=action,
                release=rollout.number,
                state=ending if action == "ends" else rollout.state,
                awaits_recovery=False,
            )
        )

    def _describe_values(self, draft: AppDraft, new: Revision, compared: Comparison) -> None:
        plan = self.attempt.plan
        proposal = self.attempt.proposal
        self.room_bytes = compared.room_bytes
        plan.changes += compared.changes
        plan.warn(draft.app, *compared.gaps, *compared.warnings, *compared.override_errors)
        if proposal.rollback:
            plan.warn(draft.app, *compared.errors)
        has_files = proposal.upload or proposal.resumed
        ending: DriftAction = "contained" if has_files and not draft.is_removal else "dropped"
        for row in drift(draft.app, draft.base, new, ending):
            key = f"{row.profile} {row.name}"
            is_hiding = row.action == "kept" and key in compared.hidden
            plan.overrides.append(
                replace(row, action="hides", file_value=compared.hidden[key]) if is_hiding else row
            )

    def _describe_rollout(
        self, draft: AppDraft, rollout: Rollout, instances: list[list[Instance]]
    ) -> None:
        permissions = self.attempt.permissions
        goes_on = rollout.is_queued or draft.sets_aside or draft.carried_edits

        def names(taken: list[Instance]) -> list[str]:
            shown = (
                instance
                for instance in taken[:_NAMED_MAX]
                if may_read_instance(permissions, instance)
            )
            return [f"{instance.id} ({instance.node})" for instance in shown]

        steps = [
            ReleaseStepObject(step.position + 1, step.name, step.count, names(taken))
            for step, taken in zip(rollout.planned_steps, instances, strict=True)
        ]
        self.attempt.plan.applications.append(
            PlannedApplication(
                application=draft.app,
                action="removes" if draft.is_removal else "releases",
                state=rollout.state,
                reason=rollout.why.text(draft.app),
                awaits_recovery=rollout.awaits_recovery,
                after_approval=rollout.after_approval if rollout.state is State.WAITING else None,
                replaces=draft.pending.number if draft.pending and not goes_on else 0,
                rollback_of=draft.rollback_of,
                steps=steps,
                bake_ms=rollout.strategy.bake_ms if steps else 0,
                gaps=list(rollout.gaps),
            )
        )


def _refused_instance(draft: AppDraft, new: Revision, reader: Reader) -> str:
    """Return why the new revision would refuse a profile that an instance is served now, or ""."""
    running = sorted(
        {name for profiles in reported_profiles(reader, draft.app) for name in profiles}
    )
    typos = dict(typos_in(new, running)).items() - dict(typos_in(draft.old, running)).items()
    return typo_text(draft.app, *min(typos)) if typos else ""


def _guarded_sets(pair: RevisionPair, reader: Reader) -> list[Profiles]:
    """Return the sets of profiles that instances report, and that include an approved set.

    They count only for a revision that serves such a set without listing it.
    """
    if pair.old.needs_listing and pair.new.needs_listing:
        return []
    contents = pair.old.content, pair.new.content
    reported = reported_profiles(reader, pair.app)
    return [
        profiles
        for profiles in reported
        if any(is_guarded(content, profiles) for content in contents)
    ]


def _values_of(revision: Revision) -> object:
    """A revision without the times and the authors of its overrides."""
    return revision.content, [
        (*override.target, override.value, override.secret) for override in revision.overrides
    ]
