"""Decides which files wait after a rollback or a failure, and what `resume` releases.

The rules are those of `registry/docs/rollouts.md`: "A bad release is rolled back", "Roll back".
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.api_objects.level_3 import FIELDS_LEVEL
from registry.api_objects.reasons import Reason, failure_text, pause_text
from registry.api_objects.rollouts import State
from registry.features.appconfig.files.content import Content
from registry.features.appconfig.releases.branches import shortened
from registry.features.appconfig.releases.drafting import Attempt, Conflict
from registry.features.appconfig.releases.drafts import AppDraft
from registry.features.appconfig.releases.newest import newest_files
from registry.features.appconfig.releases.rolled_back import Remaining, remaining_in
from registry.features.appconfig.rollouts.records import Rollout
from registry.features.appconfig.rollouts.setbacks import is_harm_lasting, last_setback
from registry.features.appconfig.store.current import is_behind
from registry.features.appconfig.store.edits import Edit
from registry.features.appconfig.store.objects import get_revision
from registry.features.appconfig.store.releases import Release, get_release, may_see
from registry.features.appconfig.store.revisions import Revision
from registry.features.appconfig.store.rights import may_read_folder
from registry.state.level import state_level
from registry.storage.store import Reader

#: The most characters of a rollback's message that a pause shows. A chat message must hold them.
_WHY_MAX: Final = 60


class Obstacle(NamedTuple):
    """Why new files are not tried now."""

    reason: Reason  # what a rollout stores
    text: str  # for the plan, whose reader may also see the names of settings
    is_pause: bool = False
    ends_by_itself: bool = False  # if so, the files wait in the queue
    failed_release: int = 0  # the release that had the same files, and went back by itself


async def obstacle_to(attempt: Attempt, draft: AppDraft, files: Content) -> Obstacle | None:
    """Return what these files have to wait for. A revert or a `resume` waits for nothing."""
    paused_by = draft.current.paused_by
    # Queued files have passed the guard already, perhaps by force.
    guarded_by = "" if attempt.dequeued else draft.current.guarded_by
    setback = await attempt.read(_setback, attempt, draft)
    if attempt.proposal.resumed or not (paused_by or guarded_by or setback):
        return None
    # Serving these would end the guard, while the branch may still have a rolled-back value.
    if guarded_by and attempt.draft.is_by_hand and files != draft.old.content:
        return _pause_obstacle(attempt, draft, await remaining_in(attempt, draft, files))
    if not await _differ(attempt, draft, files, draft.old.content):
        return None
    if paused_by or guarded_by:
        remaining = await remaining_in(attempt, draft, files)
        if paused_by or remaining:
            return _pause_obstacle(attempt, draft, remaining)
    if setback is None or await _is_reverted(attempt, draft, setback):
        return None
    failed = await attempt.read(lambda reader: get_revision(reader, setback.revision))
    if not await _differ(attempt, draft, files, failed.content):
        reason = Reason("failed-before", str(setback.number))
        text = reason.text(draft.app)
        if attempt.draft.is_by_hand:
            remedy = "commit them to the followed branch, and then run `registry release resume`"
            text = f"{failure_text(setback.number)}: {remedy}"
        return Obstacle(reason, text, failed_release=setback.number)
    if not attempt.proposal.is_immediate and await attempt.read(is_harm_lasting, setback):
        reason = Reason("harm-lasts", str(setback.number))
        return Obstacle(reason, reason.text(draft.app), ends_by_itself=True)
    return None


def _pause_obstacle(attempt: Attempt, draft: AppDraft, remaining: Remaining) -> Obstacle:
    app = draft.app
    paused_by = draft.current.paused_by or draft.current.guarded_by
    if not remaining:
        reason = Reason("paused", paused_by)
        text = reason.text(app)
        if attempt.draft.is_by_hand:
            text += ", after you have committed them to the followed branch"
        return Obstacle(reason, text, is_pause=True)
    reason = Reason("paused-with-value", paused_by)
    advice = "Correct or revert that first"
    if not remaining.unchanged:
        reason = Reason("paused-uncertain", paused_by)
        advice = f"If that is corrected, run `registry release resume -force {app}`"
    text = f"{pause_text(app, paused_by)}. The new files {remaining.text(has_names=True)}. {advice}"
    return Obstacle(reason, text, is_pause=True)


async def resumption_refusal(attempt: Attempt) -> str:
    """Return why a drafted `resume` needs `-force`, or "" if it may go on."""
    draft = attempt.draft.apps[app := attempt.proposal.resumed]
    paused_by = draft.current.paused_by or draft.current.guarded_by
    if not paused_by:
        return ""
    remaining = await remaining_in(attempt, draft, (draft.new or draft.old).content)
    if not remaining:
        attempt.plan.warn(app, "the newest files have no rolled-back value")
        return ""
    fact = remaining.text(has_names=may_read_folder(attempt.permissions, app))
    if attempt.proposal.is_forced:
        attempt.plan.warn(app, f"the newest files {fact}, and are released by force")
        return ""
    command = f"`registry release resume -force {app}`"
    advice = f"Correct or revert that first. Only if the value is right after all, run {command}"
    if not remaining.unchanged:
        advice = (
            "The servers cannot tell whether an edit corrects a list, a whole file, or a release "
            f"that is no longer stored. If it is corrected, run {command}"
        )
    return f"{pause_text(app, paused_by)}. The new files {fact}. {advice}"


def _setback(attempt: Attempt, draft: AppDraft, reader: Reader) -> Rollout | None:
    setback = last_setback(draft.app, reader)
    return None if setback and _was_judged_by(attempt, setback, reader) else setback


def _was_judged_by(attempt: Attempt, setback: Rollout, reader: Reader) -> bool:
    """A queued release has been judged by earlier setbacks already, and may have been resumed."""
    queued = get_release(reader, attempt.dequeued)
    return queued is not None and setback.state_ms < queued.time_ms


async def _is_reverted(attempt: Attempt, draft: AppDraft, setback: Rollout) -> bool:
    """Whether the files that went back have been reverted since."""
    newest = await attempt.read(newest_files, draft.current)
    if newest.number <= setback.files_number:
        return False
    return not await _differ(attempt, draft, newest.content, draft.old.content)


async def _differ(attempt: Attempt, draft: AppDraft, first: Content, second: Content) -> bool:
    return await attempt.differs(draft, Revision(first), Revision(second))


async def update_pause(attempt: Attempt, draft: AppDraft) -> None:
    """Pause the files that a judged rollback takes back, or end the pause of reverted files."""
    proposal = attempt.proposal
    is_unapproved = draft.rollout is not None and draft.rollout.state is State.WAITING
    if is_unapproved or draft.is_removal or proposal.resumed or not draft.edit.has_files:
        return
    wanted = (draft.new or draft.old).content
    if proposal.rollback:
        if wanted != draft.old.content or _has_unfinished_files(draft):
            newest = await attempt.read(newest_files, draft.current)
            if await _differ(attempt, draft, newest.content, wanted):
                _pause(attempt, draft)
            else:
                _end_pause(draft)
    elif (draft.current.paused_by or draft.current.guarded_by) and not attempt.draft.is_by_hand:
        if attempt.dequeued:
            wanted = (await attempt.read(newest_files, draft.current)).content
        if not await _differ(attempt, draft, wanted, draft.old.content):
            _end_pause(draft)
            text = "the files match what is served again, so new files are no longer paused"
            attempt.plan.warn(draft.app, text)


def _has_unfinished_files(draft: AppDraft) -> bool:
    is_pending = draft.pending is not None and draft.pending_revision.content != draft.old.content
    return is_pending or any(each.edits[0].has_files for each in draft.queue)


def _pause(attempt: Attempt, draft: AppDraft) -> None:
    draft.paused_by = f"a rollback by {attempt.caller}" if attempt.caller else "a rollback"
    if attempt.message:
        draft.paused_by += f' ("{shortened(" ".join(attempt.message.split()), _WHY_MAX)}")'
    text = (
        "new files are now paused, so that no commit brings the rolled-back values back. "
        "Revert or correct these values in your files, and apply or push that change. A revert "
        "ends the pause; after a correction, the result says how to release the files"
    )
    attempt.plan.warn(draft.app, text)


def _end_pause(draft: AppDraft) -> None:
    if draft.current.paused_by:
        draft.paused_by = ""
    if draft.current.guarded_by:
        draft.guarded_by = ""


def draft_resumption(attempt: Attempt, reader: Reader) -> Release | None:
    """Draft a release of an application's newest files. Return the release that has stored them.

    That release may be another team's, so it is returned without what the token may not see.
    Raises `PermissionDenied`, or `Conflict` if no files wait.
    """
    proposal = attempt.proposal
    attempt.validate_rollback_right(app := proposal.resumed)
    if proposal.is_immediate or proposal.terms or proposal.prunes:
        attempt.validate_right([app])
    draft = attempt.load(app, reader)
    current = draft.current
    newest = newest_files(current, reader)
    is_new = bool(newest.content.files) and newest.content != draft.old.content
    is_left_out = (
        current.guarded_by or last_setback(app, reader) or is_behind(reader, current, draft.old)
    )
    if not (current.paused_by or (current.is_known and is_new and is_left_out)):
        raise Conflict(f"nothing of {app} is paused or waits: see `registry release status {app}`")
    if not is_new:
        _end_pause(draft)
        return None
    if current.paused_by:
        draft.paused_by = ""
        if state_level(reader) >= FIELDS_LEVEL:
            draft.guarded_by = current.paused_by
    draft.edit = Edit(has_files=True)
    draft.new = Revision(newest.content, draft.base.overrides)
    draft.files_number = newest.number
    source = get_release(reader, newest.number)
    text = f"the newest files are those of release {newest.number}"
    if source and not may_see(attempt.permissions, source):
        source = replace(source, message="", commit="", commit_author="")
    if source and source.commit:
        text += f", commit {source.commit[:8]} by {source.commit_author}".removesuffix(" by ")
    attempt.plan.warn(app, f"{text} ({source.message})" if source and source.message else text)
    return source
