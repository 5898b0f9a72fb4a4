"""Validates each application of a release, and either rejects its change or plans its rollout."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from registry.errors import InvalidInput, OverLimit
from registry.features.appconfig.files.policy import DEFAULT_TERMS, Terms
from registry.features.appconfig.releases import comparing
from registry.features.appconfig.releases.comparing import Case, Comparison
from registry.features.appconfig.releases.drafting import Attempt
from registry.features.appconfig.releases.drafts import AppDraft, drift
from registry.features.appconfig.releases.proposals import (
    Action,
    DriftAction,
    PlannedApplication,
    ReleaseStepObject,
    StopKind,
    StoppedObject,
)
from registry.features.appconfig.rollouts.fleet import reported_profiles
from registry.features.appconfig.rollouts.planning import Planned, plan_rollout
from registry.features.appconfig.rollouts.queries import may_read_instance
from registry.features.appconfig.rollouts.records import Instance, Rollout, State
from registry.features.appconfig.rollouts.storage import rollouts_of
from registry.features.appconfig.store.revisions import Revision
from registry.features.appconfig.store.rights import may_read_folder
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader

#: The most instances that a plan names per step, and the most errors that it quotes for a stopped
#: application.
_NAMED_MAX, _ERRORS_MAX = 5, 3

_IMMEDIATE: Final = "it was asked for without a rollout"


@dataclass(slots=True)
class Judge:
    attempt: Attempt
    attesting: Collection[str]  # the nodes whose agents can confirm that a health check has run
    judges: tuple[str, ...]  # the names of the rollout judges that plugins provide
    room_bytes: int  # the space left for the changes that the plan lists
    salt: str

    async def judge(self, draft: AppDraft) -> None:
        """Decide whether one application's change is stopped, rolled out, or needs no action.

        The outcome is stored in `draft` and described in the plan.
        """
        if draft.new is not None and draft.new.content.errors:
            self._stop(draft, "broken", draft.new.content.errors)
        elif self._continues(draft):
            self._describe_pending(draft, "continues")
        elif draft.new is None or (draft.new == draft.old and not draft.is_removal):
            if draft.pending and (draft.ends_pending or draft.new is not None):
                draft.ends_pending = True
                self._describe_pending(draft, "ends")
        else:
            try:
                await self._judge_change(draft, draft.new)
            except OverLimit as error:
                self._stop(draft, "invalid", [str(error)])

    def _continues(self, draft: AppDraft) -> bool:
        """Whether an unfinished rollout is already bringing the revision that the draft wants."""
        proposal, pending, new = self.attempt.proposal, draft.pending, draft.new
        if pending is None or new is None or proposal.rollback:
            return False
        if proposal.is_immediate and pending.state is State.RUNNING:
            return False
        if proposal.assignments:
            return _values_of(new) == _values_of(draft.pending_revision)
        return new.content == draft.pending_revision.content

    async def _judge_change(self, draft: AppDraft, new: Revision) -> None:
        attempt, proposal = self.attempt, self.attempt.proposal
        if proposal.upload and not all(each.secret for each in new.overrides):
            case = await attempt.read(attempt.draft.case, draft.app, new, new)
            draft.new = new = await in_sandbox(attempt.team, comparing.without_contained, case)
        case = await attempt.read(self._case, draft, new)
        is_shown = may_read_folder(attempt.permissions, draft.app)
        room_bytes = self.room_bytes if is_shown else 0
        found = await in_sandbox(attempt.team, comparing.compare, case, room_bytes)
        if is_shown:
            self._describe_values(draft, new, found)
        attempt.plan.has_more |= not is_shown
        if self._is_stopped(draft, found):
            return
        planned = await self._plan(draft, case, found)
        draft.rollout, draft.repeated = planned.rollout, found.repeated
        if draft.needs_approval and await self._needs_approval(draft, new):
            state = planned.rollout.state
            draft.rollout = replace(planned.rollout, state=State.WAITING, after_approval=state)
        self._describe_rollout(draft, draft.rollout, planned.instances)

    def _case(self, draft: AppDraft, new: Revision, reader: Reader) -> Case:
        withdrawn = {
            each.number: each.changes
            for each in rollouts_of(reader, draft.app)
            if each.changes
            and (each.is_withdrawn or (each.rollback_of and each.state.is_published))
        }
        return replace(
            self.attempt.draft.case(draft.app, draft.old, new, reader),
            reported=reported_profiles(reader, draft.app)[: comparing.REPORTED_MAX],
            withdrawn=withdrawn,
        )

    def _is_stopped(self, draft: AppDraft, found: Comparison) -> bool:
        """Whether the application must stay on its present release.

        If so, the reason is added to the plan. A rollback or a removal is never stopped, and an
        invalid override raises `InvalidInput` instead.
        """
        proposal = self.attempt.proposal
        if proposal.assignments and (errors := found.errors + found.override_errors):
            raise InvalidInput(f"invalid configuration of {draft.app}: {errors[0]}")
        if not proposal.upload or draft.is_removal:
            return False
        if found.errors:
            self._stop(draft, "invalid", found.errors)
        elif found.emptied and not proposal.prunes:
            text = f"it would have no values left ({found.emptied[0]}): if you mean it, use -prune"
            self._stop(draft, "empty", [text])
        elif found.repeated and not proposal.is_retry:
            text = (
                "the files repeat changes that were rolled back (see release "
                f"{min(found.repeated)}): revert them, or use -retry if you have fixed the cause"
            )
            self._stop(draft, "withdrawn", [text])
        else:
            return False
        return True

    def _stop(self, draft: AppDraft, kind: StopKind, errors: list[str]) -> None:
        if not self.attempt.proposal.upload:
            raise InvalidInput(f"{draft.app}: {errors[0]}")
        self.attempt.plan.stopped.append(
            StoppedObject(draft.app, kind, "; ".join(errors[:_ERRORS_MAX]))
        )

    async def _plan(self, draft: AppDraft, case: Case, found: Comparison) -> Planned:
        attempt, proposal = self.attempt, self.attempt.proposal
        rollout = Rollout(
            app=draft.app,
            files_number=draft.files_number,
            former=draft.current.number,
            is_removal=draft.is_removal,
            rollback_of=draft.rollback_of,
            changes=found.undone if draft.rollback_of else found.fingerprints,
            is_immediate=proposal.is_immediate,
            unchanged=tuple(found.unchanged),
        )
        terms = (proposal.terms or Terms()).over(case.new.content.terms).over(DEFAULT_TERMS)
        if reason := self._reason_to_skip(draft, found):
            return Planned(replace(rollout, reason=reason, terms=replace(terms, steps=())), [])
        for service in terms.services:  # the rollout's outcome reveals the service's health
            attempt.permissions.validate("service", service, "read")
        rollout = replace(rollout, terms=terms, salt=self.salt, judges=self.judges)
        return await attempt.read(plan_rollout, rollout, self.attesting)

    def _reason_to_skip(self, draft: AppDraft, found: Comparison) -> str:
        """Return why the release is served at once, without a rollout; "" if it may need one."""
        if draft.rollback_of:
            return f"it returns to release {draft.rollback_of}"
        if draft.is_removal:
            return "the application is removed"
        if not draft.old.content.files:
            return "there is no earlier release to go back to"
        if not found.changed:
            return "no result changes"
        return _IMMEDIATE if self.attempt.proposal.is_immediate else ""

    async def _needs_approval(self, draft: AppDraft, new: Revision) -> bool:
        if not (draft.base.content.approval or new.content.approval):
            return False
        case = await self.attempt.read(self.attempt.draft.case, draft.app, draft.base, new)
        return await in_sandbox(self.attempt.team, comparing.needs_approval, case)

    # Describing the outcome in the plan

    def _describe_pending(self, draft: AppDraft, action: Action) -> None:
        assert draft.pending is not None
        self.attempt.plan.applications.append(
            PlannedApplication(
                application=draft.app,
                action=action,
                release=draft.pending.number,
                state=State.ABORTED if draft.ends_pending else draft.pending.state,
            )
        )

    def _describe_values(self, draft: AppDraft, new: Revision, found: Comparison) -> None:
        plan, proposal = self.attempt.plan, self.attempt.proposal
        self.room_bytes = found.room_bytes
        plan.changes += found.changes
        plan.warnings += (f"{draft.app}: {each}" for each in found.warnings + found.override_errors)
        if proposal.rollback:
            plan.warnings += (f"{draft.app}: {each}" for each in found.errors)
        ending: DriftAction = "contained" if proposal.upload and not draft.is_removal else "dropped"
        for each in drift(draft.app, draft.base, new, ending):
            key = f"{each.profile} {each.name}"
            is_hiding = each.action == "kept" and key in found.hidden
            plan.overrides.append(
                replace(each, action="hides", file_value=found.hidden[key]) if is_hiding else each
            )

    def _describe_rollout(
        self, draft: AppDraft, rollout: Rollout, instances: list[list[Instance]]
    ) -> None:
        permissions = self.attempt.permissions

        def names(taken: list[Instance]) -> list[str]:
            shown = (each for each in taken[:_NAMED_MAX] if may_read_instance(permissions, each))
            return [f"{each.id} ({each.node})" for each in shown]

        steps = [
            ReleaseStepObject(step.position + 1, step.name, step.count, names(taken))
            for step, taken in zip(rollout.planned_steps, instances, strict=True)
        ]
        self.attempt.plan.applications.append(
            PlannedApplication(
                application=draft.app,
                action="removes" if draft.is_removal else "releases",
                state=rollout.state,
                reason=rollout.reason,
                after_approval=rollout.after_approval if rollout.state is State.WAITING else None,
                replaces=draft.pending.number if draft.pending else 0,
                rollback_of=draft.rollback_of,
                steps=steps,
                bake_ms=rollout.terms.bake_ms if steps else 0,
                gaps=list(rollout.gaps),
            )
        )


def _values_of(revision: Revision) -> object:
    """A revision without the times and the authors of its overrides."""
    return revision.content, [(*it.target, it.value, it.secret) for it in revision.overrides]
