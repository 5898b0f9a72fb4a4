"""Decides what a release does to the unfinished releases of its application, and they to it.

The rules are those of "Concurrent changes" in `registry/docs/rollouts.md`.
"""

from msgspec.structs import replace

from registry.api_objects.reasons import Reason
from registry.api_objects.rollouts import State
from registry.appconfig.revisions import comparison
from registry.appconfig.revisions.comparison import Comparison
from registry.appconfig.revisions.revision import Profiles, Revision
from registry.errors import InvalidInput
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.plan.draft import AppDraft, Remainder
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.rollout.lifecycle import Continuation
from registry.features.appconfig.rollout.queue import (
    QUEUE_MAX,
    must_wait,
    next_in_queue,
    rest_of,
    rollout_with_canaries,
)
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import activity_of, canaries_of
from registry.features.appconfig.tables.edits import Edit, surviving
from registry.features.appconfig.tables.objects import get_revision
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader


async def fit_in(attempt: Attempt, draft: AppDraft) -> None:
    """Adapt a judged draft to the releases that run or wait. Raises `InvalidInput`."""
    if draft.is_removal:
        targets = {target for each in draft.unfinished_edits for target in each.targets}
        draft.edit = Edit(has_files=True, plain=tuple(sorted(targets)))
    draft.overrules_queue = bool(overruled(draft))
    if draft.is_removal or not (draft.rollout or draft.ends_pending):
        return
    if _leaves_waiting(draft):
        draft.ends_pending = False
        draft.sets_aside = draft.rollout is not None
    if draft.rollout:
        draft.rollout = replace(draft.rollout, edits=(draft.edit,))
        await attempt.read(_queue_or_join, attempt, draft, draft.rollout)
    if not draft.running_edits or (draft.rollout and draft.rollout.is_queued):
        return
    if _is_urgent(attempt):
        if draft.carried_edits:
            await _continue_beside(attempt, draft)
    elif draft.rollout:
        await _carry_on(attempt, draft, draft.rollout)


def overruled(draft: AppDraft) -> list[Rollout]:
    """Return the queued releases that the draft ends, or replaces in part."""
    return [
        it
        for it in draft.queue
        if rest_of(it, draft.edit, ends_waiting=draft.ends_waiting) != it.edits
    ]


def coming_revisions(draft: AppDraft, reader: Reader) -> list[Revision]:
    """Return the revisions of the unfinished releases that will go on beside the draft."""
    coming = [each for each in draft.queue if surviving(each.edits, draft.edit)]
    if draft.pending and (draft.carried_edits or _leaves_waiting(draft)):
        coming.append(draft.pending)
    pairs = ((each.edits, get_revision(reader, each.revision)) for each in coming)
    return [edits[0].repeat(it, draft.base) if len(edits) == 1 else it for edits, it in pairs]


def _is_urgent(attempt: Attempt) -> bool:
    return attempt.proposal.is_immediate or bool(attempt.proposal.rollback)


def _leaves_waiting(draft: AppDraft) -> bool:
    """Whether a release waits for approval, and the draft sets nothing of what that one sets."""
    pending = draft.pending
    if pending is None or pending.state is not State.WAITING or draft.ends_waiting:
        return False
    return bool(pending.edits) and surviving(pending.edits, draft.edit) == pending.edits


def _queue_or_join(attempt: Attempt, draft: AppDraft, rollout: Rollout, reader: Reader) -> None:
    app = draft.app
    ahead = rollout_with_canaries(reader, app)
    is_queued = False
    if rollout.state is State.WAITING:
        # In the queue it touches nothing, and the leader plans it afresh once it is approved.
        may_move_hold = draft.current.held_by or rollout.rollback_of
        is_queued = bool(
            ahead or draft.queue or attempt.dequeued or rollout.wait_reason or may_move_hold
        )
    elif rollout.wait_reason:
        is_queued = True
        is_approved = not draft.needs_approval
        rollout = replace(rollout, state=State.RUNNING, is_approved=is_approved)
        attempt.plan.warn(app, rollout.wait_reason)
    elif not (_is_urgent(attempt) or attempt.dequeued):
        is_queued = must_wait(reader, app, draft.edit) or bool(next_in_queue(reader, app))
        if is_queued:
            rollout = rollout.in_state(State.RUNNING, Reason())
        if ahead and is_queued:
            text = f"this waits for the rollout of release {ahead.number}, to protect a secret"
            attempt.plan.warn(app, f"{text}. To skip the wait, use -now")
        elif ahead and draft.edit.secrets and (draft.carried_edits or not draft.running_edits):
            attempt.plan.warn(
                app,
                f"the secret joins the rollout of release {ahead.number}, and is rolled "
                "back if that fails. Keep the old secret valid until this release has succeeded",
            )
        elif ahead and draft.carried_edits:
            text = f"this joins the rollout of release {ahead.number}: a failure rolls both back"
            attempt.plan.warn(app, text)
    if is_queued:
        draft.rollout = replace(rollout, is_queued=True)
        is_waiting = draft.pending is not None and draft.pending.state is State.WAITING
        draft.ends_pending = is_waiting and not draft.sets_aside
    # Files replace queued files, and an urgent release must pass, so only overrides are refused.
    grows = is_queued or (draft.sets_aside and rollout.state is State.WAITING)
    staying = surviving((each.edits[0] for each in draft.queue), draft.edit)
    if grows and attempt.proposal.assignments and len(staying) >= QUEUE_MAX:
        text = "try again later, and set several values with one command"
        raise InvalidInput(f"{QUEUE_MAX} releases of {app} are waiting already: {text}")


async def _carry_on(attempt: Attempt, draft: AppDraft, rollout: Rollout) -> None:
    """Let the new rollout carry the running changes: from the same step, if nothing is new."""
    pending = draft.pending
    assert pending is not None
    assert draft.new is not None
    rollout = replace(rollout, edits=(*draft.carried_edits, draft.edit))
    old, new = ((each.strategy.services, each.strategy.exclude) for each in (pending, rollout))
    if rollout.state is State.RUNNING and old == new:
        found = await _compare(attempt, draft.app, draft.pending_revision, draft.new)
        if set(found.unchanged).issuperset(await attempt.read(_canary_profiles, draft.app)):
            rollout = replace(rollout, keeps_step=True)
            attempt.plan.warn(
                draft.app,
                f"no instance sees a difference from release {pending.number}, "
                "so its rollout goes on at the same step",
            )
    if pending.is_paused and rollout.state is State.RUNNING:
        text = f"the rollout stays paused until `registry release resume {draft.app}`"
        attempt.plan.warn(draft.app, text)
    draft.rollout = replace(rollout, keeps_pause=True)


async def _continue_beside(attempt: Attempt, draft: AppDraft) -> None:
    """Plan how the rest of the running rollout goes on, on top of `-now` or a rollback."""
    pending = draft.pending
    assert pending is not None
    proposal = attempt.proposal
    served = draft.old if draft.new is None else draft.new
    edits = draft.carried_edits
    has_files = any(each.has_files for each in edits)

    def updated(revision: Revision) -> Revision:
        if has_files:  # these may have ended overrides, which no edit names
            return draft.edit.repeat(served, revision)
        result = served
        for each in edits:
            result = each.repeat(revision, result)
        return result

    draft.ends_pending = False
    if draft.rollout is None and edits == draft.running_edits:
        return
    revision = updated(draft.pending_revision)
    found = await _compare(attempt, draft.app, served, revision)
    if found.refusals and not proposal.rollback:
        raise InvalidInput(
            f"invalid configuration of {draft.app} together with release {edits[0].number}, "
            f"which is being rolled out: {found.refusals[0]}"
        )
    if found.refusals or found.ends_served_gap:
        revision = replace(revision, refuses_gaps=False)
    rollout = replace(
        pending,
        files_number=pending.files_number if has_files else 0,
        unchanged=tuple(each for each in found.unchanged if each in pending.unchanged),
        edits=edits,
        first_number=0,
    )
    replaced = await attempt.read(_replaced_revisions, pending)
    pins = {number: new for number, old in replaced.items() if (new := updated(old)) != served}
    continuation = Continuation(
        rollout, {}, is_rollback=bool(proposal.rollback), is_paced=not proposal.is_immediate
    )
    draft.remainder = Remainder(continuation, revision, pins)
    progress = "stays paused" if pending.is_paused else "goes on"
    text = f"the rollout of release {edits[0].number} {progress}, on top of this change"
    if proposal.rollback:
        text += ", because a rollback never changes a secret. To undo a secret, set it again"
    attempt.plan.warn(draft.app, text, *found.errors)


def _replaced_revisions(pending: Rollout, reader: Reader) -> dict[int, Revision]:
    """Return the earlier releases on which instances stay until the rollout reaches them."""
    numbers = {pending.target_of(it) for it in canaries_of(reader, pending.app)} - {pending.number}
    pins = activity_of(reader, pending.app).pins
    return {it.number: get_revision(reader, it.revision) for it in pins if it.number in numbers}


def _canary_profiles(app: str, reader: Reader) -> list[Profiles]:
    """Include the instances that have left the rollout, since they may only be restarting."""
    tried = (each.instance.profiles for each in canaries_of(reader, app))
    return sorted({*reported_profiles(reader, app), *(it for it in tried if it is not None)})


async def _compare(attempt: Attempt, app: str, old: Revision, new: Revision) -> Comparison:
    pair = await attempt.read(attempt.draft.pair, app, old, new)
    reported = (await attempt.read(_canary_profiles, app))[: comparison.REPORTED_MAX]
    pair = replace(pair, reported=reported)
    return await in_sandbox(attempt.tenant, comparison.compare, pair, 0)
