"""Drafts a rollback: decides which release it undoes, and lists what else ends with that."""

import hashlib
from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec.structs import replace

from registry.api_objects.reasons import choices_text
from registry.api_objects.release_plans import RollbackChoiceObject
from registry.api_objects.rollouts import State
from registry.appconfig.revisions.profile_refusals import is_unlisted
from registry.appconfig.revisions.revision import Revision, label_of
from registry.errors import NotFound
from registry.features.appconfig.plan.approval_lockouts import locked_out_entries
from registry.features.appconfig.plan.attempt import Attempt, Conflict
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.plan.overlaps import overruled
from registry.features.appconfig.rollout.fleet import read_fleet, reported_profiles
from registry.features.appconfig.rollout.queries import may_read_instance
from registry.features.appconfig.rollout.records import Instance, Rollout
from registry.features.appconfig.rollout.rollback_wait import Excuses
from registry.features.appconfig.rollout.storage import rollouts_of
from registry.features.appconfig.store.history import rollback_target, served_before
from registry.features.appconfig.store.ownership import named_in
from registry.features.appconfig.tables.edits import Edit, surviving
from registry.features.appconfig.tables.objects import (
    get_tree,
)
from registry.features.appconfig.tables.permissions import may_read, prefix_of, would_read_profile
from registry.features.appconfig.tables.releases import get_release
from registry.features.appconfig.tables.reports import REPORTS
from registry.features.appconfig.tables.repositories import head_of
from registry.features.appconfig.tables.served_releases import (
    ServedRelease,
)
from registry.storage.store import Reader

#: The most instances that a plan names as needing a restart.
_RESTARTS_MAX: Final = 20


async def draft_rollback(attempt: Attempt) -> None:
    """Draft a rollback. Raises `Conflict` if the release that it names is not the one to undo.

    It keeps the current approval policy, and also the current secrets, since the old secrets may
    have been revoked. An approver may only reject a waiting release, or see which ones wait.
    """
    proposal = attempt.proposal
    attempt.validate_rollback_right(proposal.rollback, admits_approver=True)
    draft = await attempt.read(attempt.load, proposal.rollback)
    attempt.plan.undoes = undone = _undone_release(attempt, draft)
    if draft.waiting and undone == proposal.rollback_to == draft.current.number:
        attempt.plan.undoes = undone = draft.waiting[0].number  # the served release stays
    is_rejection = any(each.number == undone for each in draft.waiting)
    # Below level 7, `apply` lets a rollback end all releases that wait for approval, or none.
    draft.ends_waiting = not attempt.has_level_7 or proposal.rollback_to == draft.current.number > 0
    if is_rejection and not draft.ends_waiting:
        draft.rejected = [each for each in draft.waiting if each.number == undone]
        return
    lists_choices = attempt.is_dry_run and bool(attempt.plan.choices)
    attempt.validate_rollback_right(proposal.rollback, admits_approver=lists_choices)
    draft.ends_pending = draft.pending is not None
    unfinished = draft.unfinished_edits if draft.ends_waiting else _begun_edits(draft)
    plain = {target for each in unfinished for target in each.plain}
    has_files = draft.ends_waiting or any(each.has_files for each in unfinished)
    ends_change = is_rejection or not all(each.has_only_secrets for each in unfinished)
    if proposal.rollback_to != draft.current.number if proposal.rollback_to else not ends_change:
        new = await _draft_return(attempt, draft)
        has_files |= new.content != draft.old.content
        plain.update(Edit.between(draft.old, new).plain)
        plain.difference_update(target for each in unfinished for target in each.secrets)
    draft.edit = Edit(has_files=has_files, plain=tuple(sorted(plain)))


def _begun_edits(draft: AppDraft) -> list[Edit]:
    """Return the unfinished changes that do not wait for approval."""
    queued = (each.edits[0] for each in draft.queue if each.state is not State.WAITING)
    return [*draft.running_edits, *queued]


def _current_choice(draft: AppDraft) -> RollbackChoiceObject:
    """Return the release that a rollback undoes if none waits for approval."""
    for edits in draft.running_edits, _begun_edits(draft):
        if numbers := [each.number for each in edits if not each.has_only_secrets]:
            return RollbackChoiceObject(max(numbers), "running")
    return RollbackChoiceObject(draft.current.number, "served")


def _undone_release(attempt: Attempt, draft: AppDraft) -> int:
    """Return the release that the rollback is about. List the choices if the client must choose."""
    proposal = attempt.proposal
    app = draft.app
    current = _current_choice(draft)
    waiting = [each.number for each in draft.waiting]
    choices = [current] * bool(current.release)
    choices += (RollbackChoiceObject(each, "waiting") for each in waiting)
    if proposal.undone is None and waiting and not proposal.rollback_to:
        attempt.plan.choices = choices
        return current.release if current.state == "running" else waiting[0]
    allowed = {current.release, *(() if proposal.rollback_to else waiting)}
    # A change that goes on after `-now` or a rollback has a second number, that of its rollout.
    numbers = {each.number for each in draft.running_edits}
    if (
        current.state == "running"
        and numbers
        and proposal.undone in {draft.current.rollout} - numbers
    ):
        return current.release
    if proposal.undone and proposal.undone not in allowed:
        raise Conflict(
            f"release {proposal.undone} is not the release of {app} that a rollback would undo, "
            f"so nothing was rolled back. {choices_text(app, choices)}"
        )
    return proposal.undone or current.release


async def _draft_return(attempt: Attempt, draft: AppDraft) -> Revision:
    """Draft the return to an earlier release, and return the new revision."""
    number = attempt.proposal.rollback_to
    current = draft.current
    old = draft.old
    before = await attempt.read(served_before, current, None)
    while before and not await attempt.differs(draft, old, before.revision):
        before = await attempt.read(served_before, current, before)
    target = await attempt.read(lambda reader: rollback_target(reader, current, number, before))
    if not current.is_known:
        await attempt.read(_validate_own_file, current, target.number)
    plain = {each.target: each for each in target.revision.overrides if not each.secret}
    secrets = {each.target: each for each in old.overrides if each.secret}
    content = replace(target.revision.content, approval=old.content.approval)
    draft.new = replace(
        target.revision, content=content, overrides=tuple((plain | secrets).values())
    )
    draft.needs_approval = before is None or before.number != target.number
    # The earlier files may give a running instance a combination that the policy does not list.
    if entries := await attempt.read(locked_out_entries, draft, draft.new):
        approval = tuple(sorted({*content.approval, *entries.values()}))
        draft.new = replace(draft.new, content=replace(content, approval=approval))
        draft.needs_approval |= any(is_unlisted(target.revision, names) for names in entries)
    draft.rollback_of = target.rollback_of or target.number
    draft.files_number = target.files_number
    return draft.new


def _validate_own_file(current: ServedRelease, number: int, reader: Reader) -> None:
    """Raise `NotFound` if no file is named after the application, which suggests a typo.

    A Spring repository serves its shared files under any name.
    """
    release = get_release(reader, number)
    trees = head_of(reader, current.repository), get_tree(reader, release.tree if release else "")
    if not any(current.app in named_in(each) for each in trees):
        raise NotFound(
            f"{current.app} is not a known application, and has no file of its own: see `registry "
            "release status`. To roll back a whole repository, revert the commit and apply it"
        )


def describe_rollback(attempt: Attempt, reader: Reader) -> None:
    """List the further releases that a judged rollback ends, and make the plan's `base` of them.

    So a rollback is refused if it would end other releases than its plan has shown, and for no
    other concurrent change.
    """
    plan = attempt.plan
    draft = attempt.draft.apps[attempt.proposal.rollback]
    ended = {each.number for each in (*overruled(draft), *draft.rejected)}
    if (pending := draft.pending) and pending.state is State.WAITING:
        ended.update([pending.number] * draft.ends_pending)
    elif draft.ends_pending or draft.remainder:
        ended.update(it.number for it in draft.running_edits if not surviving([it], draft.edit))
    if attempt.has_level_7:
        draft.rejected = [each for each in draft.waiting if each.number in ended]
    for each in rollouts_of(reader, draft.app) if draft.rollback_of else ():
        is_served = each.state.is_published and not each.is_withdrawn
        if is_served and (each.rollback_of or each.number) > draft.rollback_of:
            ended.update(it.number for it in each.edits if not it.has_only_secrets)
    plan.also_ends = sorted(ended - {plan.undoes})
    shown = draft.app, plan.undoes, plan.also_ends, draft.rollback_of
    plan.base = hashlib.sha256(repr(shown).encode()).hexdigest()[:16]
    if draft.rollout and draft.rollout.state is State.WAITING:
        return
    stale = list(_stale_instances(reader, draft, ended | {plan.undoes}))
    names = (f"{it.id} ({it.node})" for it in stale if may_read_instance(attempt.permissions, it))
    plan.restart_count, plan.restarts = len(stale), list(islice(names, _RESTARTS_MAX))
    if draft.rollout and may_read(attempt.permissions, prefix_of(draft.app)):
        changed = set(reported_profiles(reader, draft.app)).difference(draft.rollout.unchanged)
        plan.changed_profiles = sorted(
            label_of(*profiles)
            for profiles in changed
            if all(would_read_profile(attempt.permissions, draft.app, name) for name in profiles)
        )


def _stale_instances(reader: Reader, draft: AppDraft, ended: set[int]) -> Iterator[Instance]:
    """Yield the instances that may run what a rollback undoes, and are not known to reload."""
    rollouts = {rollout.number: rollout for rollout in rollouts_of(reader, draft.app)}
    changes: list[tuple[Rollout, set[int], bool]] = []  # with its releases, and if all got them
    if draft.rollout and (target := draft.rollback_of):
        later = {
            number for number, it in rollouts.items() if target not in (number, it.rollback_of)
        }
        changes.append((draft.rollout, {it for it in later | ended if it > target}, True))
    pending = draft.pending
    if pending and pending.state is State.RUNNING and (draft.ends_pending or draft.remainder):
        changes.append((pending, ended | {pending.number}, pending.is_open))
    excuses = Excuses(reader, draft.app, (rollouts[it] for it in ended if it in rollouts))
    stale = {}
    for rollout, numbers, is_served_to_all in changes:
        for instance in (it.instance for it in read_fleet(reader, rollout)):
            report = REPORTS.get(reader, draft.app, *instance.place)
            may_have = report.release in numbers if report else is_served_to_all
            if may_have and not (instance.follows or excuses.of(instance.place)):
                stale[instance.place] = instance
    yield from stale.values()


def validate_choice(attempt: Attempt) -> None:
    """Raise `Conflict` unless the client has said or seen which releases the rollback ends."""
    proposal = attempt.proposal
    plan = attempt.plan
    app = proposal.rollback
    if proposal.base not in ("", plan.base):
        raise Conflict(
            f"the releases of {app} have changed since the plan, so nothing was rolled back: see "
            f"`registry release list -app={app}`, and plan it again"
        )
    if plan.choices and not proposal.base:
        raise Conflict(f"a release of {app} waits for approval. {choices_text(app, plan.choices)}")
