"""Prepares a release on the leader: works out the changes, validates them, and proposes them.

No lock is held meanwhile, so a slow release delays no other. The work is based on one snapshot. If
an affected application has changed since, `apply` refuses the result and the work is repeated.
"""

import asyncio
from contextlib import AsyncExitStack, closing
from functools import partial
from typing import Any, Final

from msgspec.structs import astuple, replace

from registry.api_objects.release_plans import StoppedObject
from registry.appconfig.revisions import file_diffs
from registry.appconfig.revisions.comparison import CHANGES_BYTES_MAX
from registry.appconfig.revisions.plan_objects import digests_of, file_changes
from registry.appconfig.revisions.revision import Override
from registry.appconfig.validation import approval_warnings
from registry.errors import InvalidInput
from registry.features.appconfig.plan import draft_files, draft_rollback
from registry.features.appconfig.plan.attempt import Attempt, Conflict
from registry.features.appconfig.plan.commit_notices import without_repeated_stops
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.plan.draft_overrides import draft_assignments
from registry.features.appconfig.plan.holds import draft_resumption, resumption_refusal
from registry.features.appconfig.plan.planner import Planner
from registry.features.appconfig.plan.release_splitter import ChunkSender
from registry.features.appconfig.proposal import Proposal
from registry.features.appconfig.rollout.fleet import attesting_nodes
from registry.features.appconfig.store.apply_release import MOVED, PREPARE, ApplyRelease, Outcome
from registry.features.appconfig.store.branch_heads import RecordCommit
from registry.features.appconfig.store.newest_files import lacks_files
from registry.features.appconfig.tables.edits import surviving
from registry.features.appconfig.tables.permissions import (
    may_read_claims,
    name_of,
    person_of,
)
from registry.features.appconfig.tables.releases import MESSAGE_CHARACTERS_MAX
from registry.runtime.sandbox import in_sandbox
from registry.runtime.wall_clock import now_ms
from registry.server.extensions import ServerParts
from registry.server.long_reads import read_on_snapshot
from registry.server.writes.steps import Proceed, Write, WriteStep, preparation
from registry.state.acl.tables import LOGIN_NAMES_LEVEL
from registry.state.authors import Author, author_of
from registry.state.base import ReadOptions, Refused, Transaction
from registry.state.level import state_level
from registry.storage.store import Reader, Snapshot

#: An attempt fails if another release of the same application commits first. Ten attempts let a
#: rollback succeed even among concurrent releases.
_ATTEMPTS: Final = range(10)

_TOO_SLOW: Final = Refused(
    "the release could not be checked in time: release fewer applications at a time", "bad-request"
)


def steps(server: ServerParts, sender: ChunkSender) -> list[WriteStep]:
    return [
        WriteStep(PREPARE.name, PREPARE.commands, partial(_release, server, sender)),
        preparation("prepare commit", RecordCommit, partial(_prepare_commit, server)),
    ]


async def _prepare_commit(server: ServerParts, command: RecordCommit) -> RecordCommit:
    read = partial(without_repeated_stops, command.commit)
    return replace(command, commit=await read_on_snapshot(server.state.machine.snapshot(), read))


async def _release(server: ServerParts, sender: ChunkSender, write: Write, proceed: Proceed) -> Any:
    command = write.command
    assert isinstance(command, ApplyRelease)
    deadline_s = asyncio.get_running_loop().time() + ApplyRelease.takes_s
    for _ in _ATTEMPTS:
        # A new leader must first apply the earlier writes.
        await server.state.read_barrier(ReadOptions())
        encryptor = server.secrets and server.secrets.encryptor
        async with AsyncExitStack() as turn:
            try:
                async with asyncio.timeout_at(deadline_s):
                    with closing(server.state.machine.snapshot()) as snapshot:
                        attempt = _attempt_of(write, command, snapshot)
                        found = await prepare_release(server, attempt, command)
                    if not isinstance(found, ApplyRelease):
                        return found
                    await turn.enter_async_context(sender.sent(attempt.chunks))
            except TimeoutError:
                return _TOO_SLOW
            except Conflict as conflict:
                return Refused(str(conflict), "conflict")
            if server.secrets and server.secrets.encryptor is not encryptor:
                # Encrypt the secrets again: a key rotation may be about to remove the key that was
                # used.
                continue
            commit = partial(_commit, write, proceed)
            result = await server.authorize.run(replace(write, command=found), commit)
        if result != MOVED:
            return replace(result, plan=attempt.plan) if isinstance(result, Outcome) else result
    return MOVED


def _attempt_of(write: Write, command: ApplyRelease, snapshot: Snapshot) -> Attempt:
    return Attempt(
        command.proposal or Proposal(),
        snapshot,
        write.tenant,
        write.permissions,
        write.is_dry_run,
        sender=command.origin.identity if command.origin else "",
        caller=name_of(snapshot, write.permissions.accessor),
        message=command.message,
    )


async def _commit(judged: Write, proceed: Proceed, write: Write) -> Any:
    """Propose the release, unless the token's rules have changed while it was being prepared."""
    if write.permissions.rules != judged.permissions.rules:
        return Refused("the token's rules have just changed: try again", "conflict")
    # Drafting has checked the permission for each application; `authorize` cannot know them.
    return await proceed(replace(write, has_write_permission=True))


async def prepare_release(
    server: ServerParts, attempt: Attempt, command: ApplyRelease
) -> ApplyRelease | Outcome | Refused:
    """Return the command to propose, or the answer if there is nothing to propose."""
    draft = attempt.draft
    plan = attempt.plan
    proposal = attempt.proposal
    meanings = await _draft(server, attempt, command)
    if plan.missing:
        text = f"the servers do not have {plan.missing[0]}: send the file, not its digest"
        return Outcome(plan=plan) if attempt.is_dry_run else Refused(text, "conflict")
    plan.base = draft.base
    if not (attempt.is_dry_run or proposal.rollback) and proposal.base not in ("", plan.base):
        return MOVED
    refusal = await resumption_refusal(attempt) if proposal.resumed else ""
    if refusal and not attempt.is_dry_run:
        return Refused(refusal, "conflict")
    planner = Planner(
        attempt,
        attesting=attesting_nodes(server.members.pool.members()),
        judges=tuple(each.name for each in server.plugins().judges),
        room_bytes=CHANGES_BYTES_MAX if attempt.is_dry_run else 0,
        salt=plan.base,
    )
    for app_draft in draft.apps.values():
        await planner.plan(app_draft)
        if app_draft.rollout:
            _check_approval(server, attempt, app_draft)
    if proposal.rollback:
        await attempt.read(draft_rollback.describe_rollback, attempt)
        if not attempt.is_dry_run:
            draft_rollback.validate_choice(attempt)
    await attempt.read(_describe, attempt, meanings)
    prepared, attempt.chunks = await attempt.read(draft.prepared)
    if attempt.is_dry_run:
        await _describe_file_values(attempt, planner.room_bytes)
    if refusal:  # the plan still shows the changes, so that the user can decide
        plan.stopped.append(StoppedObject(proposal.resumed, "withdrawn", refusal, paused=True))
        plan.applications.clear()
        plan.has_changes = False
    if attempt.is_dry_run or not plan.has_changes:
        return Outcome(plan=plan)
    prepared = replace(
        prepared,
        name=plan.repository,
        is_rollback=bool(proposal.rollback),
        person=person_of(attempt.snapshot, attempt.permissions.accessor),
        requester=_requester(server, command),
        is_immediate=proposal.is_immediate,
        rejection=attempt.rejection(),
    )
    if source := draft.source:  # its author must not approve it, whoever has resumed it
        prepared = replace(prepared, person=source.person, requester=source.requester)
        command = replace(command, commit=source.commit, commit_author=source.commit_author)
    if proposal.rollback and prepared.makes_release and not command.message:
        command = replace(command, message=f"Roll back {proposal.rollback}")
    if proposal.is_forced:
        message = f"(with -force) {command.message}".strip()
        command = replace(command, message=message[:MESSAGE_CHARACTERS_MAX])
    return replace(command, proposal=None, prepared=prepared)


async def _draft(server: ServerParts, attempt: Attempt, command: ApplyRelease) -> dict[str, str]:
    """Fill `attempt.draft` from the proposal. Return a description of each uploaded file's role."""
    proposal = attempt.proposal
    if proposal.strategy:
        proposal.strategy.validate()
    if proposal.upload or proposal.removes:
        draft_files.validate_repository(proposal.repository)
        attempt.plan.repository = proposal.repository
    kinds = proposal.upload, proposal.removes, proposal.rollback, proposal.assignments
    if sum(map(bool, (*kinds, proposal.resumed))) != 1:
        raise InvalidInput("send either files, or Set and Unset, or Rollback, or Resume, or Remove")
    if proposal.upload:
        return await draft_files.draft_files(attempt)
    if proposal.removes:
        await attempt.read(draft_files.draft_removal, attempt)
    elif proposal.rollback:
        await draft_rollback.draft_rollback(attempt)
    elif proposal.resumed:
        attempt.draft.source = await attempt.read(draft_resumption, attempt)
    else:
        stamp = _stamp(server, command)
        cipher = server.secrets.encryptor if server.secrets else None
        await draft_assignments(attempt, stamp, cipher, is_from_plugin=bool(command.secrets))
    return {}


def _author(server: ServerParts, command: ApplyRelease) -> Author | None:
    machine = server.state.machine
    tx = Transaction(machine.reader, machine.index + 1, now_ms())
    tx.origin = command.origin
    return author_of(tx)


def _requester(server: ServerParts, command: ApplyRelease) -> str:
    is_stored = state_level(server.state.machine.reader) >= LOGIN_NAMES_LEVEL
    return author.description if is_stored and (author := _author(server, command)) else ""


def _stamp(server: ServerParts, command: ApplyRelease) -> Override:
    author = astuple(found) if (found := _author(server, command)) else ()
    return Override(name="", time_ms=now_ms(), author=author, message=command.message[:200])


def _check_approval(server: ServerParts, attempt: Attempt, draft: AppDraft) -> None:
    """Refuse an approval policy that cannot work, and warn if the policy looks mistyped."""
    assert draft.new is not None
    app = draft.app
    content = draft.new.content
    has_files = attempt.proposal.upload or attempt.proposal.resumed
    if content.approval and has_files and not server.settings.acl:
        raise InvalidInput("approval needs access control, to tell people apart")
    if content.approval and attempt.proposal.upload:
        attempt.plan.warn(app, *approval_warnings(draft.new))


def _describe(attempt: Attempt, meanings: dict[str, str], reader: Reader) -> None:
    """Fill in the plan's summary: the repository, changed files, and applications left behind."""
    draft = attempt.draft
    plan = attempt.plan
    permissions = attempt.permissions
    plan.has_changes = draft.has_changes
    if len(names := {each.current.repository for each in draft.apps.values()}) == 1:
        plan.repository = plan.repository or names.pop()
    shown = [each for each in draft.apps.values() if attempt.may_show(each, reader)]
    pairs = [(it.old.content.digests, it.new.content.digests) for it in shown if it.new is not None]
    if draft.tree and may_read_claims(permissions, draft.old_tree.claims):
        pairs.append((digests_of(draft.old_tree), digests_of(draft.tree)))
    plan.files = file_changes(pairs, meanings)
    if attempt.proposal.upload and not attempt.proposal.only:
        plan.behind = [it.application for it in plan.stopped if draft.apps[it.application].row]
        if attempt.is_dry_run and not attempt.proposal.lists_earlier_stops:
            _excuse_earlier_stops(attempt)
    elif not attempt.proposal.upload:
        plan.behind = [each.app for each in shown if _stays_behind(reader, each)]


def _excuse_earlier_stops(attempt: Attempt) -> None:
    """Turn an application's error into a warning if the last full release had the same files.

    One team's plan must not fail because of files that another team has already merged.
    """
    draft = attempt.draft
    plan = attempt.plan
    stopped, plan.stopped = plan.stopped, []
    for each in stopped:
        app = each.application
        new = draft.apps[each.application].new
        if new and new.content.files and new.content == draft.old_tree.content_of(app):
            plan.warnings.append(f"{app} is already stopped: {each.reason}")
        else:
            plan.stopped.append(each)


def _stays_behind(reader: Reader, draft: AppDraft) -> bool:
    if draft.sets_aside or any(
        it.has_files for it in surviving(draft.unfinished_edits, draft.edit)
    ):
        return False
    after = replace(draft.current, files_number=draft.files_number)
    revision = draft.old if draft.new is None else draft.new
    return not draft.is_removal and lacks_files(reader, after, revision)


async def _describe_file_values(attempt: Attempt, room_bytes: int) -> None:
    """Add the changed settings of each file of a Spring repository to the plan.

    Most applications of such a repository have no revision of their own to compare, so the plan
    would otherwise not show their changes.
    """
    old = attempt.draft.old_tree
    new = attempt.draft.tree
    plan = attempt.plan
    if new and new.is_spring and may_read_claims(attempt.permissions, old.claims):
        files = file_diffs.changed_files(old, new)
        objects = await attempt.read(attempt.draft.packed, file_diffs.documents_of(files))
        changes, room_bytes = await in_sandbox(
            attempt.tenant, file_diffs.changed_values, files, objects, room_bytes
        )
        plan.changes += changes
    plan.has_more |= room_bytes < 0
