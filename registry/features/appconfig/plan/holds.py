"""Decides which files wait after a rollback or a failure, and what `resume` releases.

The rules are those of `registry/docs/rollouts.md`: "A bad release is rolled back", "Roll back".
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.api_objects.reasons import Reason, failure_text, hold_text, still_held_text
from registry.api_objects.rollouts import State
from registry.appconfig.files.profile_selection import Content
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.plan.attempt import Attempt, Conflict
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.plan.rolled_back_values import remaining_in
from registry.features.appconfig.rollout.last_rollback import (
    FAILURES,
    is_harm_lasting,
    last_rollback_of,
)
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.store.branch_heads import shortened
from registry.features.appconfig.store.newest_files import newest_files
from registry.features.appconfig.tables.edits import Edit
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.permissions import may_read_folder
from registry.features.appconfig.tables.releases import Release, get_release, may_see
from registry.features.appconfig.tables.served_releases import is_behind
from registry.storage.store import Reader

#: The most characters of a rollback's message that a hold shows, to fit in a chat message.
_WHY_MAX: Final = 60

_NO_FILES: Final = (
    "Its newest files are missing: restore them, or end the hold with "
    "`registry release resume -force {app}`"
)

_FAILED_BEFORE: Final = (
    "release {number} was rolled back automatically. If its change is still in the newest files, "
    "correct or revert it. Try them again only if the cause lay elsewhere"
)


class Blocker(NamedTuple):
    """Why new files are not tried now."""

    reason: Reason  # what a rollout stores
    text: str  # for the plan, whose reader may also see the names of settings
    is_hold: bool = False
    ends_by_itself: bool = False  # if so, the files wait in the queue
    failed_release: int = 0  # the release that had the same files, and went back by itself


async def blocker_to(attempt: Attempt, draft: AppDraft, files: Content) -> Blocker | None:
    """Return what these files have to wait for. A `resume` and the served files never wait."""
    if attempt.proposal.resumed or files == draft.old.content:
        return None
    # Resumed files leave the queue, unless the hold has been renewed meanwhile.
    if draft.current.hold_cause if attempt.dequeued else draft.current.held_by:
        return await _hold_blocker(attempt, draft, files)
    withdrawn = await attempt.read(_last_rollback, attempt, draft)
    if (
        withdrawn is None
        or draft.is_removal
        or not await _differ(attempt, draft, files, draft.old.content)
        or await _is_reverted(attempt, draft, withdrawn)
    ):
        return None
    failed = await attempt.read(lambda reader: get_revision(reader, withdrawn.revision))
    if not await _differ(attempt, draft, files, failed.content):
        reason = Reason("failed-before", str(withdrawn.number))
        text = reason.text(draft.app)
        if attempt.draft.is_by_hand:
            remedy = "commit them to the followed branch, and then run `registry release resume`"
            text = f"{failure_text(withdrawn.number)}: {remedy}"
        return Blocker(reason, text, failed_release=withdrawn.number)
    if not attempt.proposal.is_immediate and await attempt.read(is_harm_lasting, withdrawn):
        reason = Reason("harm-lasts", str(withdrawn.number))
        return Blocker(reason, reason.text(draft.app), ends_by_itself=True)
    return None


async def _hold_blocker(attempt: Attempt, draft: AppDraft, files: Content) -> Blocker:
    app = draft.app
    held_by = draft.current.held_by
    if draft.is_removal:
        text = f"{hold_text(app, held_by)}. {_NO_FILES.format(app=app)}"
        return Blocker(Reason("paused", held_by), text, is_hold=True)
    remaining = await remaining_in(attempt, draft, files)
    if not remaining:
        reason = Reason("paused", held_by)
        text = reason.text(app)
        if attempt.draft.is_by_hand:
            text += ", after you have committed them to the followed branch"
        return Blocker(reason, text, is_hold=True)
    reason = Reason("paused-with-value", held_by)
    advice = "Correct or revert that first"
    if not remaining.unchanged:
        reason = Reason("paused-uncertain", held_by)
        advice = f"If that is corrected, run `registry release resume -force {app}`"
    text = f"{hold_text(app, held_by)}. The new files {remaining.text(has_names=True)}. {advice}"
    return Blocker(reason, text, is_hold=True)


async def resumption_refusal(attempt: Attempt) -> str:
    """Return why a drafted `resume` needs `-force`, or "" if it may go on."""
    draft = attempt.draft.apps[app := attempt.proposal.resumed]
    held_by = draft.current.held_by
    if not held_by or draft.new is None:
        return ""
    remaining = await remaining_in(attempt, draft, draft.new.content)
    if not remaining:
        return ""
    fact = remaining.text(has_names=may_read_folder(attempt.permissions, app))
    if attempt.proposal.is_forced:
        attempt.plan.warn(app, f"the newest files {fact}, and are released by force")
        return ""
    command = f"`registry release resume -force {app}`"
    advice = (
        "Correct or revert that first, and wait until the registry has stored that commit. Only "
        f"if the value is right after all, run {command}"
    )
    if not remaining.unchanged:
        advice = (
            "The servers cannot compare them with every rolled-back release, for example after a "
            f"purge. If the mistake is corrected, run {command}"
        )
    return f"{hold_text(app, held_by)}. The new files {fact}. {advice}"


def _last_rollback(attempt: Attempt, draft: AppDraft, reader: Reader) -> Rollout | None:
    withdrawn = last_rollback_of(draft.app, reader)
    return None if withdrawn and _was_judged_by(attempt, withdrawn, reader) else withdrawn


def _was_judged_by(attempt: Attempt, withdrawn: Rollout, reader: Reader) -> bool:
    """A queued release has been judged by earlier rollbacks already, and may have been resumed."""
    queued = get_release(reader, attempt.dequeued)
    return queued is not None and withdrawn.state_ms < queued.time_ms


async def _is_reverted(attempt: Attempt, draft: AppDraft, withdrawn: Rollout) -> bool:
    """Whether the files that went back have been reverted since."""
    newest = await attempt.read(newest_files, draft.current)
    if newest.number <= withdrawn.files_number:
        return False
    return not await _differ(attempt, draft, newest.content, draft.old.content)


async def _differ(attempt: Attempt, draft: AppDraft, first: Content, second: Content) -> bool:
    return await attempt.differs(draft, Revision(first), Revision(second))


async def update_hold(attempt: Attempt, draft: AppDraft) -> None:
    """Hold the files that a judged rollback takes back, and keep a hold through any push."""
    if attempt.proposal.rollback:
        if draft.rollout and draft.rollout.state is State.WAITING:
            return
        if (draft.new or draft.old).content != draft.old.content or _ends_files(draft):
            _hold(attempt, draft)
        elif not draft.rejected:
            _renew_hold(draft)
    elif attempt.proposal.upload and draft.current.held_by:
        pushed = (draft.new or draft.old).content if draft.edit.has_files else Content()
        if pushed != (await attempt.read(newest_files, draft.current)).content:
            _renew_hold(draft)
        if not draft.waits_for_resume and may_read_folder(attempt.permissions, draft.app):
            text = f"its files are still held after {draft.current.held_by}"
            if pushed == draft.old.content:
                text = still_held_text(draft.app, draft.current.held_by)
            attempt.plan.warn(draft.app, text)


def _renew_hold(draft: AppDraft) -> None:
    """Let a hold outlast the files that have been resumed so far."""
    if draft.current.guarded_by and not draft.current.hold_cause:
        draft.hold_cause = draft.current.guarded_by


def _ends_files(draft: AppDraft) -> bool:
    """Whether a rollback ends an unfinished release that has other files than those served."""

    def has_files(rollout: Rollout) -> bool:
        if rollout is draft.pending:
            return draft.pending_revision.content != draft.old.content
        return rollout.edits[0].has_files

    unfinished = filter(None, (draft.pending, *draft.queue)) if draft.edit.has_files else ()
    return any(map(has_files, draft.rejected or unfinished))


def _hold(attempt: Attempt, draft: AppDraft) -> None:
    draft.hold_cause = f"a rollback by {attempt.caller}" if attempt.caller else "a rollback"
    if attempt.message:
        draft.hold_cause += f' ("{shortened(" ".join(attempt.message.split()), _WHY_MAX)}")'
    text = (
        "its files are now held, so that no commit brings the rolled-back values back. "
        "Revert or correct these values, apply or push that change, and then resume the application"
    )
    attempt.plan.warn(draft.app, text)


def draft_resumption(attempt: Attempt, reader: Reader) -> Release | None:
    """Draft a release of an application's newest files. Return the release that has stored them.

    That release may be another team's, so it is returned without what the token may not see.
    Raises `PermissionDenied`, or `Conflict` if no files wait.
    """
    proposal = attempt.proposal
    attempt.validate_rollback_right(app := proposal.resumed)
    if proposal.is_immediate or proposal.strategy or proposal.prunes:
        attempt.validate_right([app])
    draft = attempt.load(app, reader)
    current = draft.current
    newest = newest_files(current, reader)
    is_new = bool(newest.content.files) and newest.content != draft.old.content
    withdrawn = last_rollback_of(app, reader)
    is_left_out = withdrawn or is_behind(reader, current, draft.old)
    if not (current.held_by or (current.is_known and is_new and is_left_out)):
        raise Conflict(f"nothing of {app} is held or waits: see `registry release status {app}`")
    if not (newest.content.files or proposal.is_forced):
        raise Conflict(f"{hold_text(app, current.held_by)}. {_NO_FILES.format(app=app)}")
    if is_new:
        draft.edit = Edit(has_files=True)
        draft.new = replace(draft.old, content=newest.content, overrides=draft.base.overrides)
        draft.files_number = newest.number
        if withdrawn and withdrawn.state in FAILURES:
            attempt.plan.warn(app, _FAILED_BEFORE.format(number=withdrawn.number))
    if current.held_by:
        draft.hold_cause = ""
        draft.guarded_by = current.held_by if is_new else ""
        # Only a higher number ends the hold, and a branch may be older than files applied by hand.
        if newest.number <= current.files_number:
            draft.files_number = 0
    source = get_release(reader, newest.number)
    text = f"the newest files are those of release {newest.number}"
    if source and not may_see(attempt.permissions, source):
        source = replace(source, message="", commit="", commit_author="")
    if source and source.commit:
        text += f", commit {source.commit[:8]} by {source.commit_author}".removesuffix(" by ")
    attempt.plan.warn(app, f"{text} ({source.message})" if source and source.message else text)
    return source
