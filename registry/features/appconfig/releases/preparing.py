"""The leader's step for a release: it turns a proposal into revisions, and judges them.

It holds no lock, so a slow release delays no other. It works on one snapshot, and `apply` refuses
the result if an application that was judged has changed since. Then the step begins again.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from itertools import groupby
from typing import Any, Final, TypeVar

from msgspec.structs import astuple, replace

from registry.acl.permissions import ALL_PERMISSIONS
from registry.errors import InvalidInput, NotFound, OverLimit, PermissionDenied, SecretUnavailable
from registry.features.appconfig.files.content import (
    DEFAULT,
    MANIFEST,
    SHARED,
    Content,
    validate_name,
)
from registry.features.appconfig.files.policy import EACH_PROFILE, is_looser
from registry.features.appconfig.releases import comparing, editing, patches, uploads
from registry.features.appconfig.releases.applying import (
    MOVED,
    PREPARE,
    ApplyRelease,
    Outcome,
    Prepared,
)
from registry.features.appconfig.releases.drafts import (
    Draft,
    current_until,
    neighbours,
    served_at,
    shared_paths,
    stored_files,
    with_profiles,
)
from registry.features.appconfig.releases.proposals import Assignment, Edit, Plan, Proposal
from registry.features.appconfig.releases.queries import GetServed
from registry.features.appconfig.releases.rolling import RolloutPlanner
from registry.features.appconfig.rollouts.fleet import attesting_nodes
from registry.features.appconfig.rollouts.records import Variant
from registry.features.appconfig.store.objects import OBJECTS, SECRET, Stored, get_revision
from registry.features.appconfig.store.releases import (
    current_release,
    get_release,
    shown_release,
    unknown_release,
)
from registry.features.appconfig.store.revisions import EMPTY, Override, Revision, Scope
from registry.features.appconfig.store.rights import (
    ROOT,
    folder_of,
    may_read,
    prefix_of,
    secret_key,
    validate_folder,
    validate_owner,
    validate_rollback,
)
from registry.runtime.background import in_background
from registry.runtime.sandbox import in_sandbox
from registry.runtime.wall_clock import now_ms
from registry.server.extensions import ServerParts
from registry.server.secrets.keeper import SecretKeeper
from registry.server.writing.steps import Proceed, Write, WriteStep
from registry.state.authors import author_of
from registry.state.base import ReadOptions, Refused, Transaction
from registry.storage.store import Reader, Snapshot
from registry.storage.throttled import ThrottledReader
from registry.values.quote import first_few

T = TypeVar("T")

#: Each release of the same application in between costs one. A rollback has to get through.
_ATTEMPTS: Final = range(10)
_NAMED_MAX: Final = 5
#: The limit for the JSON of an override or a secret.
VALUE_BYTES_MAX: Final = 32 << 10

_TOO_SLOW: Final = Refused(
    "the release could not be checked in time: release fewer applications at a time", "bad-request"
)


def steps(server: ServerParts) -> list[WriteStep]:
    return [WriteStep(PREPARE.name, PREPARE.commands, partial(_release, server))]


async def _release(server: ServerParts, write: Write, proceed: Proceed) -> Any:
    deadline_s = asyncio.get_running_loop().time() + ApplyRelease.takes_s
    for _ in _ATTEMPTS:
        await server.state.admit(ReadOptions())  # a new leader first applies what others wrote
        encryptor = server.secrets and server.secrets.encryptor
        try:
            async with asyncio.timeout_at(deadline_s):
                with closing(server.state.machine.snapshot()) as snapshot:
                    found = await _Planner(server, write, snapshot).run()
        except TimeoutError:
            return _TOO_SLOW
        if not isinstance(found, ApplyRelease):
            return found
        if server.secrets and server.secrets.encryptor is not encryptor:
            continue  # a rotation may be about to remove the key of its secrets
        commit = partial(_commit, write, proceed)
        if (result := await server.authorize.run(replace(write, command=found), commit)) != MOVED:
            return result
    return MOVED


async def _commit(judged: Write, proceed: Proceed, write: Write) -> Any:
    """The token may have lost a right while its jobs waited for the sandbox."""
    if write.permissions.rules != judged.permissions.rules:
        return Refused("the token's rules have just changed: try again", "conflict")
    return await proceed(write)


def _keeper(server: ServerParts) -> SecretKeeper:
    if server.secrets is None:
        raise InvalidInput("secrets need access control: set acl.enabled")
    return server.secrets


class _Planner:
    """One attempt at one proposal. It raises `InvalidInput`, `NotFound` and `PermissionDenied`."""

    def __init__(self, server: ServerParts, write: Write, snapshot: Snapshot) -> None:
        assert isinstance(write.command, ApplyRelease)
        self._server, self._snapshot, self._command = server, snapshot, write.command
        self._proposal = write.command.proposal or Proposal()
        self._is_dry_run, self._permissions = write.is_dry_run, write.permissions
        self._writer = ALL_PERMISSIONS if write.is_dry_run else write.permissions
        self._team = write.team
        self._draft, self._plan = Draft(), Plan()
        self._rolling = RolloutPlanner(self._proposal, self._draft, self._plan, write.permissions)

    async def run(self) -> ApplyRelease | Outcome | Refused:
        """Return the command to propose, or else the answer."""
        draft, plan, proposal = self._draft, self._plan, self._proposal
        if proposal.terms:
            proposal.terms.validate()
        await self._make_draft()
        if plan.missing:
            text = f"the servers do not have {plan.missing[0]}: send the file, not its digest"
            return Outcome(plan=plan) if self._is_dry_run else Refused(text, "conflict")
        await self._read(self._rolling.meet_running, self._writer)
        await self._read(draft.describe, plan, self._permissions)
        if not self._is_dry_run and proposal.base not in ("", plan.base):
            return MOVED
        dependents = await self._read(draft.dependents)
        expected = () if proposal.is_forced else dependents
        prepared = await self._read(draft.prepared, expected, plan.aborts)
        invalid = await self._judge(dependents)
        for app in plan.changed:
            await self._try_secrets(app)
        prepared = await self._with_rollout(prepared)
        command = replace(
            self._command, proposal=None, prepared=prepared, rollback_of=proposal.rollback
        )
        if self._is_dry_run:
            plan.errors += invalid
            return Outcome(plan=plan)
        if invalid:
            return Refused(f"invalid configuration: {'; '.join(invalid[:3])}", "bad-request")
        if plan.errors:
            return Refused(plan.errors[0], "conflict")
        return command if plan.changed or plan.aborts else Outcome()

    async def _read(self, read: Callable[..., T], *args: Any) -> T:
        """Call `read(*args, reader)` in the background."""
        return await in_background(lambda it: read(*args, ThrottledReader(self._snapshot, it)))

    def _transaction(self, reader: Reader) -> Transaction:
        tx = Transaction(reader, self._server.state.machine.index + 1, now_ms())
        tx.origin = self._command.origin
        return tx

    async def _with_rollout(self, prepared: Prepared) -> Prepared:
        rolling, attesting = self._rolling, attesting_nodes(self._server.members.pool.members())
        self._plan.errors += rolling.withdrawn_errors()
        rollout = await self._read(rolling.rollout, attesting)
        if rollout is not None:
            rollout = replace(
                rollout, judges=tuple(it.name for it in self._server.plugins().judges)
            )
        return replace(
            prepared, changes=rolling.changes, repeated=tuple(rolling.repeated), rollout=rollout
        )

    # The kinds of proposals

    async def _make_draft(self) -> None:
        proposal = self._proposal
        if proposal.rollback:
            for app, former in (await self._read(self._roll_back)).items():
                await self._end_committed_edits(app, former)
        elif proposal.removed:
            await self._load(set(proposal.removed))
            validate_owner(self._writer, proposal.removed)
            for app in self._draft.new:
                self._validate_known(app)
            self._draft.new = dict.fromkeys(self._draft.new, EMPTY)
        else:
            if proposal.edit:
                await self._take_edit(proposal.edit)
            elif proposal.upload:
                await self._take_files(proposal.upload)
            if not self._plan.missing:
                await self._assign(proposal.assignments)

    async def _load(self, apps: set[str]) -> None:
        for app in sorted(apps):
            validate_name(app)
            validate_folder(self._permissions, app)
        await self._read(self._draft.load, apps)
        if self._draft.old[SHARED] != EMPTY:  # a plan shows merged values
            validate_folder(self._permissions, SHARED)

    def _validate_known(self, app: str) -> None:
        if self._draft.new[app] == EMPTY:
            raise NotFound(f"there is no configuration for {app}: release its files first")

    async def _take_files(self, upload: bytes) -> None:
        draft, drops = self._draft, self._proposal.drops_overrides
        unsent = await in_sandbox(self._team, uploads.unsent, upload)
        stored = await self._read(stored_files, self._permissions, set(unsent.values()))
        self._plan.missing = [path for path, digest in unsent.items() if digest not in stored]
        if self._plan.missing:
            return
        parsed = await in_sandbox(self._team, uploads.parse, upload, stored)
        if unknown := set(self._proposal.only) - parsed.contents.keys():
            raise InvalidInput(f"the directory has no application {min(unknown)}")
        await self._load(set(self._proposal.only or parsed.contents))
        draft.objects = {digest: Stored(packed) for digest, packed in parsed.objects.items()}
        draft.meanings, self._plan.warnings = parsed.meanings, parsed.warnings
        contents = await in_background(lambda _: self._contents(parsed.contents))
        for app, content in contents.items():
            old = draft.old[app]
            kept = tuple(each for each in old.overrides if each.secret or not drops)
            edits = editing.remaining(old, content, parsed.contents[app])
            draft.new[app] = Revision(content, kept, edits)
        await self._settle_files()
        for app, content in contents.items():
            if draft.old[app].edits and draft.old[app].content != content:
                await self._protect_edits(app, draft.old[app], content)

    async def _undone(self, app: str, old: Revision, new: Content) -> list[str]:
        parts = (part for each in (old.content, new) for part in Revision(each).parts)
        objects = await self._read(self._draft.packed, {*parts, *old.directory_digests.values()})
        try:
            return await in_sandbox(self._team, editing.undone, app, old, new, objects)
        except OverLimit:  # it must stop neither a rollback nor -drop-overrides
            return sorted(editing.replaced(old, new))

    async def _end_committed_edits(self, app: str, former: Revision) -> None:
        old, new = self._draft.old[app], self._draft.new[app]
        is_from_git = old.content.files and not old.edits
        if new.edits and is_from_git and not await self._undone(app, former, old.content):
            self._draft.new[app] = replace(new, edits=())

    async def _protect_edits(self, app: str, old: Revision, new: Content) -> None:
        if (paths := await self._undone(app, old, new)) and old.overrides:
            _, case = await self._read(GetServed(app=app).run)
            with suppress(InvalidInput, OverLimit):  # then there is no patch either
                patched = await in_sandbox(self._team, patches.folded_into, case, new)
                paths = [each for each in paths if each not in patched]
        if not paths:
            if old.overrides and (lost := await self._undone(app, replace(old, overrides=()), new)):
                names = first_few(lost, _NAMED_MAX)
                self._plan.warnings.append(f"the value of an override replaces an edit of {names}")
            return
        edit = f"an edit of {first_few(paths, _NAMED_MAX)} that was made in the web UI"
        if self._proposal.drops_overrides:
            self._plan.warnings.append(f"this undoes {edit} for {app}")
        else:
            self._plan.errors.append(
                f"this would undo {edit}: commit the patch from the Files tab of {app}, "
                f"or discard its edits (and any overrides) with -drop-overrides -app={app}"
            )

    async def _take_edit(self, edit: Edit) -> None:
        app, only = edit.application, self._proposal.only
        await self._load({app})
        self._validate_known(app)
        served = self._draft.old[app].content.digests
        if moved := [path for path, it in edit.before.items() if served.get(path, "") != it]:
            self._plan.errors.append(f"another release has changed {min(moved)}: edit that version")
            return
        others = await self._read(neighbours, self._permissions, app)
        parsed = await self._edit(app, set(edit.before), list(others))
        self._draft.meanings, self._plan.warnings = parsed.meanings, parsed.warnings
        shared = sorted(parsed.shared & edit.before.keys())
        if shared and (only or not may_read(self._permissions, ROOT)):
            self._plan.warnings.append(
                f"applications outside this release may read {first_few(shared, _NAMED_MAX)} too: "
                "they get the change only once it is released from git"
            )
        for other, revision in others.items():
            if not only or other in only:
                await self._share_edit(edit, other, revision, parsed.contents[other])
            await asyncio.sleep(0)
        try:
            await self._settle_files()
        except PermissionDenied as error:
            text = f"Permission denied: the token lacks write on {error.name}"
            if not error.name.startswith(folder_of(app).decode()):
                text += f", which shares an edited file: change only {app}"
            raise PermissionDenied(text, error.decision) from error

    async def _share_edit(self, edit: Edit, app: str, old: Revision, parsed: Content) -> None:
        """Give a neighbour the edited files that it has too, and the new ones that it reads."""
        paths, digests = shared_paths(self._draft.old[edit.application], old), old.content.digests
        if paths != {MANIFEST}:  # unrelated directories often have equal manifests
            paths |= {path for path in parsed.digests if not edit.before.get(path)}
        paths &= edit.before.keys()
        if forked := {path for path in paths if digests.get(path, "") != edit.before[path]}:
            names = first_few(sorted(forked), _NAMED_MAX)
            self._plan.warnings.append(f"{app} keeps its own version of {names}")
        if paths - forked:
            await self._load({app})
            await self._edit(app, paths - forked, [])

    async def _edit(self, app: str, paths: set[str], others: list[str]) -> uploads.Parsed:
        draft, old = self._draft, self._draft.old[app]
        stored = await self._read(draft.packed, old.content.digests.values())
        job = editing.Job(app, old.content, stored, others, self._proposal.upload, paths)
        parsed = await in_sandbox(self._team, editing.parse, job)
        draft.objects |= {digest: Stored(packed) for digest, packed in parsed.objects.items()}
        draft.new[app] = editing.edited(old, parsed.contents[app])
        return parsed

    async def _settle_files(self) -> None:
        """Check the right to the new files, and end the overrides whose values they have."""
        draft = self._draft
        if not self._server.settings.acl and any(it.content.approval for it in draft.new.values()):
            raise InvalidInput("approval needs access control, to tell people apart")
        policies = ((it, draft.old[it].content, draft.new[it].content) for it in draft.new)
        if apps := [app for app, old, new in policies if is_looser(old.approval, new.approval)]:
            names = first_few(apps, _NAMED_MAX)
            self._plan.warnings.append(
                f"the new approval policy of {names} applies only to later releases"
            )
        await self._read(draft.validate_writer, self._writer)
        for app in draft.changed:
            if not all(each.secret for each in draft.new[app].overrides):
                case = await self._read(draft.case, app)
                draft.new[app] = await in_sandbox(self._team, comparing.without_contained, case)
                draft.contained.add(app)

    def _contents(self, parsed: dict[str, Content]) -> dict[str, Content]:
        """The part of the directory that the proposal wants."""
        old, profiles = self._draft.old, set(self._proposal.profiles)
        wanted = {app: parsed[app] for app in self._draft.new}
        guarded = {name for each in wanted.values() for name in each.approval}
        guarded -= {
            EACH_PROFILE,
            DEFAULT,
            *(name for each in parsed.values() for name in each.profiles),
        }
        self._plan.warnings += (
            f"approval names the profile {it}, which has no file" for it in sorted(guarded)
        )
        if not profiles:
            return wanted
        known = {name for app, it in wanted.items() for name in (*it.profiles, *old[app].profiles)}
        if unknown := profiles - known:
            raise InvalidInput(f"the directory has no files for the profile {min(unknown)}")
        found = {
            app: with_profiles(old[app].content, it, profiles)
            for app, it in wanted.items()
            if old[app].content.files
        }
        for app in wanted:
            if found.get(app) != wanted[app]:
                self._plan.warnings.append(f"{app} has changes in other files, which are left out")
        return found

    def _roll_back(self, reader: Reader) -> dict[str, Revision]:
        """Approval is never loosened. Secrets stay, by default: old ones may be revoked."""
        number, only, draft = self._proposal.rollback, self._proposal.only, self._draft
        release = get_release(reader, number)
        if release is None or not (shown := shown_release(self._permissions, release).revisions):
            raise NotFound(unknown_release(number).reason)
        if release.is_purged:
            raise NotFound(f"release {number} was purged: its files are gone")
        if unknown := set(only) - shown.keys():
            raise NotFound(f"release {number} has no application {min(unknown)}")
        apps, draft.was_published = only or release.applications, release.is_published
        validate_rollback(self._writer if shown.keys() >= set(apps) else self._permissions, apps)
        if not (release.is_published or self._proposal.is_retry):
            raise InvalidInput(f"release {number} was never rolled out: use -retry to try it again")
        draft.load(apps, reader)
        draft.former_ids = served_at(current_until(number, set(apps), reader), reader)
        formers = {app: get_revision(reader, release.revisions[app]) for app in apps}
        if kept := draft.return_to(formers, restores_secrets=self._proposal.restores_secrets):
            text = f"the secrets of {kept[0]} were different in release {number}"
            text += ": `registry release rollback -secrets` restores those too"
            is_useful = draft.changed or any(current_release(reader, app).rollout for app in apps)
            (self._plan.warnings if is_useful else self._plan.errors).append(text)
        if not release.is_published:
            draft.validate_writer(self._writer, reader)
        return formers

    async def _assign(self, assignments: tuple[Assignment, ...]) -> None:
        draft = self._draft
        for each in assignments:
            _validate_assignment(each)
            self._writer.validate("key", prefix_of(each.scope), "write-tree")
        await self._load({each.application for each in assignments})
        by_application = sorted(assignments, key=lambda each: each.application)
        for app, group in groupby(by_application, lambda each: each.application):
            own, case = list(group), await self._read(draft.case, app)
            for profile in sorted({each.profile for each in own}):
                for name in draft.new[app].content.activators(profile):
                    self._writer.validate("key", prefix_of(Scope(app, name)), "write-tree")
            if not all(each.is_secret for each in own):  # the first files may refer to a secret
                self._validate_known(app)
            overrides = {each.target: each for each in draft.new[app].overrides}
            values = await in_sandbox(self._team, comparing.typed, case, own)
            for each, value in zip(own, values, strict=True):
                await self._change(overrides, each, value)
            draft.new[app] = replace(draft.new[app], overrides=tuple(overrides.values()))
            known = {"", *(name for each in case.new.values() for name in each.profiles)}
            for name in sorted({each.profile for each in own} - known):
                self._plan.warnings.append(f"{app} has no file for the profile {name}")

    async def _change(
        self, overrides: dict[tuple[str, str, str], Override], wanted: Assignment, value: str
    ) -> None:
        target = wanted.profile, wanted.instance, wanted.name
        old, key = overrides.get(target), secret_key(wanted.scope, wanted.name)
        where = f"{wanted.name} in {wanted.application} ({wanted.scope.label})"
        if wanted.value is None:
            if overrides.pop(target, None) is None:
                raise NotFound(f"there is no override of {where}: see `registry release status`")
            return
        if len(value.encode()) > VALUE_BYTES_MAX:
            raise InvalidInput(f"the value of {where} has over {VALUE_BYTES_MAX >> 10} KiB")
        if old and old.secret and not wanted.is_secret:
            raise InvalidInput(f"{where} is a secret: use -secret")
        if wanted.is_secret or old is None or old.value != value:
            overrides.pop(target, None)
            overrides[target] = await self._override(wanted, key, value)

    async def _override(self, wanted: Assignment, key: bytes, value: str) -> Override:
        tx, secret_id = self._transaction(self._server.state.machine.reader), ""
        if wanted.is_secret:
            secret_id = SECRET + uuid.uuid4().hex
            sealed = await _keeper(self._server).encryptor.encrypt(key, value.encode())
            self._draft.objects[secret_id] = Stored(sealed, key)
            self._draft.secrets[secret_id] = value
        return Override(
            name=wanted.name,
            profile=wanted.profile,
            instance=wanted.instance,
            value="" if secret_id else value,
            secret=secret_id,
            time_ms=tx.now_ms,
            author=astuple(author) if (author := author_of(tx)) else (),
            message=self._command.message[:200],
        )

    # Judging

    async def _judge(self, dependents: list[str]) -> list[str]:
        """Add the changes to the plan. Returns why configurations would be invalid."""
        plan, proposal, invalid = self._plan, self._proposal, list[str]()
        room_bytes = comparing.CHANGES_BYTES_MAX if self._is_dry_run else 0
        if self._is_dry_run and dependents:
            judged = await self._read(self._draft.judged, self._permissions, dependents)
            plan.has_more, dependents = judged != dependents, judged
        for app in (*plan.changed, *dependents):
            is_shown, is_own = self._draft.shows(self._permissions, app), app in self._draft.new
            found = await self._compare(app, room_bytes if is_shown else 0)
            room_bytes = found.room_bytes if is_shown else room_bytes
            plan.changes += found.changes
            plan.has_more |= room_bytes < 0 or not is_shown
            if proposal.upload and not proposal.allows_deletes:
                plan.errors += found.deletions
            hidden = ["it would break a configuration that the token may not read"]
            errors = found.errors if is_shown else hidden[: len(found.errors)]
            if is_own and not self._draft.was_published:
                invalid += errors
            elif proposal.is_forced:
                plan.warnings += errors if is_own else errors[:1]
            else:
                remedy = (
                    "`registry release rollback -force` proceeds"
                    if proposal.rollback
                    else f"-force changes {SHARED}"
                )
                invalid += (f"{each} ({remedy} anyway)" for each in errors)
            if len(invalid) >= comparing.ERRORS_MAX:
                plan.has_more = True
                break
        return invalid[: comparing.ERRORS_MAX]

    async def _try_secrets(self, app: str) -> None:
        """Each read fails if one cannot be decrypted. Only a step of the repair may keep it."""
        draft, reader = self._draft, self._server.state.machine.reader
        for each in draft.new[app].overrides if self._server.secrets else ():
            if each.secret and (stored := OBJECTS.get(reader, each.secret)):
                try:
                    await _keeper(self._server).encryptor.decrypt(stored.key, stored.packed)
                except SecretUnavailable:
                    is_repair = each in draft.old[app].overrides and not self._proposal.upload
                    name = each.name if draft.shows(self._permissions, app) else "of the release"
                    (self._plan.warnings if is_repair else self._plan.errors).append(
                        f"{app} cannot be read, since the leader cannot decrypt the secret {name}: "
                        "give the servers its key, or set it again"
                    )
                    return
                await asyncio.sleep(0)

    async def _compare(self, app: str, room_bytes: int) -> comparing.Comparison:
        case = await self._read(self._rolling.case, app)
        try:
            found = await in_sandbox(self._team, comparing.compare, case, room_bytes, True)
        except OverLimit as error:
            if app in self._draft.new:
                raise OverLimit(f"{app}: {error}") from error
            changed = [Variant(case.old[app].content.approval)]  # in doubt, all of it
            found = comparing.Comparison(
                room_bytes, errors=[f"{app}: {error}"], changed=changed, uncovered=changed
            )
        await self._read(self._rolling.note, case, found)
        return found


def _validate_assignment(each: Assignment) -> None:
    if each.profile:
        validate_name(each.profile)
    if each.profile and each.instance:
        raise InvalidInput("an override is for a profile or for an instance, not for both")
    if each.instance and each.application == SHARED:
        raise InvalidInput(f"{SHARED} has no instances: name their application")
    if not (each.name and f"{each.name}{each.instance}".isprintable()):
        raise InvalidInput("an override needs a name, without control characters")
    if each.is_secret and not each.value:
        raise InvalidInput(f"the secret {each.name} is empty")
