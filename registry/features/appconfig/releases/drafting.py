"""Works out what a release request would change (a `Draft`), and checks its permissions."""

import uuid
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePosixPath
from typing import Any, Final

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.api_objects.rollouts import State
from registry.characters import is_printable
from registry.errors import InvalidInput, NotFound, PermissionDenied
from registry.features.appconfig.files.content import (
    MANIFEST,
    Content,
    is_name,
    validate_name,
)
from registry.features.appconfig.files.tree import ANY, Released, Tree
from registry.features.appconfig.releases import comparing, uploads
from registry.features.appconfig.releases.claims import Ownership, has_service, named_in
from registry.features.appconfig.releases.drafts import AppDraft, Draft
from registry.features.appconfig.releases.history import rollback_target, served_before
from registry.features.appconfig.releases.proposals import Assignment, Plan, Proposal
from registry.features.appconfig.rollouts.choosing import grouped
from registry.features.appconfig.rollouts.fleet import profiles_in_use
from registry.features.appconfig.rollouts.setbacks import last_setback, trials_in
from registry.features.appconfig.store.ambiguity import may_read_revisions
from registry.features.appconfig.store.commits import last_commit
from registry.features.appconfig.store.current import (
    Current,
    current_of,
    known_applications,
    member_services,
)
from registry.features.appconfig.store.edits import Edit
from registry.features.appconfig.store.objects import (
    SECRET,
    Stored,
    get_revision,
    get_tree,
    packed_object,
)
from registry.features.appconfig.store.releases import get_release
from registry.features.appconfig.store.repositories import get_repository, head_of, owned_claims
from registry.features.appconfig.store.revisions import EMPTY, Override, Revision, label_of
from registry.features.appconfig.store.rights import (
    claim_prefix,
    may_list,
    may_read_claims,
    may_read_folder,
    secret_key,
    validate_reader,
    validate_rollback,
)
from registry.runtime.background import in_background
from registry.runtime.sandbox import in_sandbox
from registry.state.acl.declarations import validate_stored
from registry.storage.store import Reader, Snapshot
from registry.storage.throttled import ThrottledReader

#: The limit for the JSON of an override or a secret.
VALUE_BYTES_MAX: Final = 32 << 10
REPOSITORY_CHARACTERS_MAX: Final = 256
#: The default repository name, for a directory without a given name or a git remote.
UNNAMED: Final = "default"


class Conflict(Exception):
    """The proposal claims an application that belongs to another repository."""


@dataclass(slots=True)
class Attempt:
    """One attempt to prepare a proposal, based on one snapshot of the state."""

    proposal: Proposal
    snapshot: Snapshot
    tenant: str  # the caller whose quota in the sandbox is used
    permissions: Permissions
    is_dry_run: bool  # a dry run needs only read access
    draft: Draft = field(default_factory=Draft)
    plan: Plan = field(default_factory=Plan)
    sender: str = ""  # such as "plugin:git"
    caller: str = ""  # the name that a hold shows, if the token has one
    message: str = ""  # the reason that the caller has given
    dequeued: int = 0  # the number of the queued release that the leader plans afresh

    async def read[T](self, read: Callable[..., T], *args: Any) -> T:
        """Call `read(*args, reader)` in the background."""
        return await in_background(lambda it: read(*args, ThrottledReader(self.snapshot, it)))

    def validate_right(self, claims: Collection[str]) -> None:
        """Raise `PermissionDenied` unless the token may release these applications or claims."""
        for prefix in map(claim_prefix, claims):
            if not self.is_dry_run:
                self.permissions.validate("key", prefix, "write-tree")
            validate_reader(self.permissions, prefix)

    def validate_stored_right(self, claims: Collection[str]) -> None:
        """Like `validate_right`, for names that come from the state and not from the request.

        The error does not reveal a name that the token may not read.
        """
        for each in claims:
            validate_stored(self.permissions, "key", claim_prefix(each).decode(), "read")
        self.validate_right(claims)

    async def differs(self, draft: AppDraft, old: Revision, new: Revision) -> bool:
        """Whether two revisions differ for the profiles that the application's instances use."""
        if old == new or old.content.errors or new.content.errors:
            return old != new
        case = await self.read(self.case_in_use, draft, old, new)
        return await in_sandbox(self.tenant, comparing.differs, case)

    def case_in_use(
        self, draft: AppDraft, old: Revision, new: Revision, reader: Reader
    ) -> comparing.Case:
        """Return the two revisions with the profiles that the application's instances use."""
        used = profiles_in_use(draft.app, member_services(reader, draft.current), reader)
        if used:  # bad files may have made the only instance of a profile deregister
            tried = (it.instance for it in trials_in(last_setback(draft.app, reader), reader))
            used = sorted({*used, *(it.profiles for it in tried if it.profiles is not None)})
        reported = used if len(used) <= comparing.REPORTED_MAX else []
        return replace(self.draft.case(draft.app, old, new, reader), reported=reported)

    def may_show(self, draft: AppDraft, reader: Reader) -> bool:
        """Whether the plan may show the application's files and values."""
        revisions = draft.old, draft.base, draft.new or draft.old
        return may_read_revisions(self.permissions, draft.current, revisions, reader)

    def validate_rollback_right(self, app: str) -> None:
        """Raise unless the token may roll this application back, and name it in the plan."""
        validate_name(app)
        if not (self.is_dry_run and may_read_folder(self.permissions, app)):
            validate_rollback(self.permissions, app)
        self.plan.claims = [app]

    def load(self, app: str, reader: Reader) -> AppDraft:
        is_immediate = self.proposal.is_immediate or bool(self.proposal.rollback)
        self.draft.apps[app] = AppDraft.of(reader, app, is_immediate=is_immediate)
        return self.draft.apps[app]


# Files


async def draft_files(attempt: Attempt) -> dict[str, str]:
    """Fill `attempt.draft` from uploaded files. Return a description of each file's role, by path.

    Returns early, with `plan.missing` set, if the client must first send more files.
    """
    upload = attempt.proposal.upload
    only = attempt.proposal.only
    plan = attempt.plan
    released = await attempt.read(_released, attempt.proposal.repository)
    unsent = await in_sandbox(attempt.tenant, uploads.unsent, upload, only, released)
    stored = await attempt.read(_stored_files, attempt, set(unsent.values()))
    plan.missing = [path for path, digest in unsent.items() if digest not in stored]
    if plan.missing:
        return {}
    parsed = await in_sandbox(attempt.tenant, uploads.parse, upload, stored, only, released)
    attempt.draft.objects = {digest: Stored(packed) for digest, packed in parsed.objects.items()}
    plan.warnings += parsed.warnings
    head = await attempt.read(lambda reader: last_commit(reader, attempt.proposal.repository))
    attempt.draft.is_by_hand = head is not None and head.plugin != attempt.sender
    await attempt.read(_take_some if only else _take_all, attempt, parsed.tree)
    return parsed.meanings


def _released(repository: str, reader: Reader) -> Released:
    """Look at the repository's last full release, or else at its releases with -app."""
    if get_repository(reader, repository).head:
        head = head_of(reader, repository)
        return Released(is_spring=True) if head.is_spring else Released.outside_spring(head.places)
    own = (each for each in known_applications(reader) if each.repository == repository)
    contents = [get_revision(reader, each.revision).content for each in own]
    if any(each.prefers_first_file for each in contents):
        return Released(is_spring=True)
    return Released.outside_spring(file for each in contents for file in each.files)


def _stored_files(attempt: Attempt, digests: set[str], reader: Reader) -> dict[str, bytes]:
    """Return the requested files that the repository has and the token may read, compressed.

    Other files count as missing. Knowing a digest must not let a client fetch a file, or confirm a
    guess of its content.
    """
    repository = get_repository(reader, attempt.proposal.repository)
    head = get_tree(reader, repository.tree)
    files = list(head.files) if may_read_claims(attempt.permissions, head.claims) else []
    for each in known_applications(reader) if digests else ():
        if each.repository == repository.name and may_read_folder(attempt.permissions, each.app):
            files += get_revision(reader, each.revision).content.files
    sizes = {each.digest: each.size_bytes for each in files if each.digest in digests}
    if sum(sizes.values()) > uploads.BYTES_MAX:
        raise uploads.too_large(f"{uploads.BYTES_MAX >> 20} MiB")
    return {each: packed_object(reader, each) for each in sizes}


def _take_all(attempt: Attempt, tree: Tree, reader: Reader) -> None:
    """Draft a release of the whole directory, which replaces the repository's stored tree."""
    draft = attempt.draft
    plan = attempt.plan
    old = get_repository(reader, attempt.proposal.repository)
    asserted = set(tree.claims).difference(() if attempt.proposal.takes_over else old.claims)
    ownership = _claim(attempt, tree.claims, asserted, reader)
    if old.name == UNNAMED and not attempt.proposal.takes_over:
        _validate_same_directory(draft.old_tree, tree)
    if ANY in tree.stopped_names:
        errors = tree.selectable("").errors or [each.error for each in tree.files if each.error]
        raise InvalidInput(f"nothing is released, because each application reads {errors[0]}")
    draft.tree = None if tree == draft.old_tree else tree
    plan.same_head = 0 if draft.tree else old.head
    plan.foreign = [app for app in named_in(tree) if not ownership.owns(app)]
    known = ownership.known_names(draft.old_tree, tree, reader)
    named = set(named_in(tree))
    for app in known:
        _take_content(attempt, own := attempt.load(app, reader), tree, reader)
        is_used = app in named or own.base.overrides or has_service(reader, app)
        if attempt.proposal.prunes and own.current.is_known and not is_used:
            attempt.validate_right([app])
            # Drop the application's own revision. Readers then get the repository's latest files.
            own.new = EMPTY
            own.is_removal = True
        if own.is_removal and old.name == UNNAMED and not tree.content_of(app).files:
            raise Conflict(
                f"{app} may belong to another directory, because all directories without a name "
                f"are the repository {UNNAMED}. Leave out -prune. To remove {app} with its "
                f"secrets, apply again after that with -prune -app={app}"
            )
    broken = (app for app in tree.stopped_names if is_name(app) and tree.is_claimed(app))
    kept = (app for app, row in ownership.rows.items() if row.keeps_valid_files)
    for app in sorted(filter(ownership.owns, {*broken, *kept}.difference(known))):
        _pin_or_free(attempt, attempt.load(app, reader), tree.content_of(app))


def _validate_same_directory(old: Tree, new: Tree) -> None:
    """Raise `Conflict` if a second unnamed directory would replace the first.

    All directories without a name share one repository. That does harm only in Spring's layout. In
    other layouts, the applications of the first directory stay as they are.
    """
    first, second = (
        {PurePosixPath(it.path).stem: it.path for it in tree.places if set(it.owners) - {ANY}}
        for tree in (old, new)
    )
    if first and first.keys().isdisjoint(second) and (old.is_spring or new.is_spring):
        raise Conflict(
            f"the repository {UNNAMED} has other files, such as {min(first.values())}. If this is "
            "a second directory, name it with -repository. To replace them, use -take-over"
        )


def _take_some(attempt: Attempt, tree: Tree, reader: Reader) -> None:
    """Draft a release for the applications in `proposal.only`. The repository's tree is kept."""
    only = sorted(set(attempt.proposal.only))
    name = attempt.proposal.repository
    for app in only:
        validate_name(app)
    attempt.validate_right(only)
    added = [app for app in only if current_of(reader, app).repository != name]
    for app in (each for each in only if not tree.content_of(each).files):
        if app in added or not attempt.proposal.prunes:
            raise InvalidInput(f"the directory has no application {app}")
        # Pruning would not remove the application: the last full release would still serve it.
        if head_of(reader, name).content_of(app).files:
            raise InvalidInput(f"the repository still has {app}: first apply without -app")
    if added:
        _claim(attempt, sorted({*get_repository(reader, name).claims, *added}), added, reader)
    attempt.plan.claims = sorted({*attempt.plan.claims, *only})
    for app in only:
        _take_content(attempt, attempt.load(app, reader), tree, reader)


def _claim(
    attempt: Attempt, claims: Iterable[str], asserted: Collection[str], reader: Reader
) -> Ownership:
    """Record in the draft that the repository claims these application names and prefixes.

    Raises `PermissionDenied`, or `Conflict` if the release would take a claim or an application
    from another repository without -take-over.
    """
    draft = attempt.draft
    claims = tuple(claims)
    old = get_repository(reader, attempt.proposal.repository)
    ownership = Ownership.of(old, claims, asserted, reader)
    advised = (
        (
            partial(attempt.validate_stored_right, owned_claims(reader, old)),
            "to release only your own application, add -app=NAME; "
            "if this is another directory, name it with -repository",
        ),
        (
            partial(attempt.validate_right, ownership.owned),
            f"list the directory's applications under `applications:` in {MANIFEST}",
        ),
    )
    for validate, advice in advised:
        try:
            validate()
        except PermissionDenied as error:
            text = f"{error}. A release needs the right to all that its repository claims: {advice}"
            raise PermissionDenied(text, error.decision) from error
    if ownership.taken and not attempt.proposal.takes_over:
        raise Conflict(ownership.conflict_text())
    draft.repository, draft.new_repository = old, replace(old, claims=claims)
    draft.old_tree = get_tree(reader, old.tree)
    draft.owned_claims, draft.claims = ownership.owned, ownership.changes
    attempt.plan.claims = sorted({*ownership.owned, *ownership.changes})
    attempt.plan.taken_over = sorted(ownership.taken)
    return ownership


def _take_content(attempt: Attempt, draft: AppDraft, tree: Tree, reader: Reader) -> None:
    assert draft.row is not None
    draft.row = replace(draft.row, repository=attempt.proposal.repository)
    content = tree.content_of(draft.app)
    draft.edit = Edit(has_files=tree.is_claimed(draft.app))
    if attempt.proposal.prunes and not content.files and draft.old.content.files:
        draft.new = EMPTY
        draft.is_removal = True
    elif not tree.is_claimed(draft.app):
        if may_list(attempt.permissions, draft.app):
            attempt.plan.unclaimed.append(draft.app)
    elif content != draft.old.content or (
        draft.pending and content != draft.pending_revision.content
    ):
        draft.new = Revision(content, draft.base.overrides)
        draft.files_number = 0
        if content.errors and not draft.current.has_row and draft.old == EMPTY:
            draft.row = None  # store no empty revision, so that readers see the file's error
    # The earlier permission check covered the repository's claims, which may not include this
    # application.
    has_obstacle = draft.queue or draft.current.held_by
    if draft.new is not None or (has_obstacle and draft.edit.has_files):
        attempt.validate_stored_right([draft.app])


def _pin_or_free(attempt: Attempt, draft: AppDraft, content: Content) -> None:
    """Pin an application to its last valid files if `content` is broken, or else free it.

    This is for applications that are normally served the repository's latest files directly.
    """
    draft.row = None
    if content.errors:
        draft.new = Revision(content)
        if draft.old.content.files:
            draft.row = replace(
                draft.current, repository=attempt.proposal.repository, keeps_valid_files=True
            )


def draft_removal(attempt: Attempt, reader: Reader) -> None:
    """Draft the removal of a repository and its applications."""
    name = attempt.proposal.repository
    ownership = _claim(attempt, (), (), reader)
    own = [app for app, row in ownership.rows.items() if row.repository == name]
    if not (own or get_repository(reader, name).claims):
        raise NotFound(f"there is no repository {name}: see the list of repositories")
    attempt.validate_stored_right(own)
    for app in own:
        draft = attempt.load(app, reader)
        if draft.current.keeps_valid_files:
            draft.row = None
        else:
            draft.new = EMPTY
            draft.is_removal = True


def validate_repository(name: str) -> None:
    if not (0 < len(name) <= REPOSITORY_CHARACTERS_MAX and is_printable(name)):
        limit = REPOSITORY_CHARACTERS_MAX
        raise InvalidInput(f"the name of a repository has 1 to {limit} printable characters")


# Rollbacks


async def draft_rollback(attempt: Attempt) -> None:
    """Draft a rollback.

    It keeps the current approval policy, and also the current secrets, since the old secrets may
    have been revoked.
    """
    app = attempt.proposal.rollback
    number = attempt.proposal.rollback_to
    attempt.validate_rollback_right(app)
    draft = await attempt.read(attempt.load, app)
    current = draft.current
    old = draft.old
    draft.ends_pending = draft.pending is not None
    unfinished = draft.unfinished_edits
    undone = {target for each in unfinished for target in each.plain}
    draft.edit = Edit(has_files=True, plain=tuple(sorted(undone)))
    ends_change = (
        (draft.pending is not None and not draft.running_edits)
        or any(each.state is State.WAITING for each in draft.queue)
        or not all(each.has_only_secrets for each in unfinished)
    )
    if number == current.number > 0 or (ends_change and not number):
        return
    before = await attempt.read(served_before, current, None)
    while before and not await attempt.differs(draft, old, before.revision):
        before = await attempt.read(served_before, current, before)
    target = await attempt.read(lambda reader: rollback_target(reader, current, number, before))
    if not current.is_known:
        await attempt.read(_validate_own_file, current, target.number)
    plain = {each.target: each for each in target.revision.overrides if not each.secret}
    secrets = {each.target: each for each in old.overrides if each.secret}
    content = replace(target.revision.content, approval=old.content.approval)
    draft.new = Revision(content, tuple((plain | secrets).values()))
    undone.update(Edit.between(old, draft.new).plain)
    undone.difference_update(target for each in unfinished for target in each.secrets)
    draft.edit = Edit(has_files=True, plain=tuple(sorted(undone)))
    draft.needs_approval = before is None or before.number != target.number
    draft.rollback_of = target.rollback_of or target.number
    draft.files_number = target.files_number


def _validate_own_file(current: Current, number: int, reader: Reader) -> None:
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


# Overrides

Encrypt = Callable[[bytes, bytes], Awaitable[bytes]]


async def draft_assignments(attempt: Attempt, stamp: Override, encrypt: Encrypt) -> None:
    """Draft changes of overrides.

    New overrides take their time, author and message from `stamp`.
    """
    assignments = attempt.proposal.assignments
    for each in assignments:
        _validate_assignment(each)
    by_application = grouped(assignments, lambda each: each.application)
    attempt.plan.claims = sorted(by_application)
    attempt.validate_right(by_application)
    for app, own in sorted(by_application.items()):
        draft = await attempt.read(attempt.load, app)
        base = draft.base
        # Only a secret may be set before the first release of files, whose schema may require that
        # secret.
        if not base.content.files and any(it.value is not None and not it.is_secret for it in own):
            raise NotFound(f"there is no configuration for {app}: release its files first")
        case = await attempt.read(attempt.draft.case, app, base, base)
        values = await in_sandbox(attempt.tenant, comparing.typed, case, own)
        overrides = {each.target: each for each in base.overrides}
        make = partial(_override, attempt.draft, stamp, encrypt)
        draft.edit = _edit_of(draft, own)
        unfinished = {target for each in draft.unfinished_edits for target in each.targets}
        for each, value in zip(own, values, strict=True):
            target = each.profile, each.name
            cancels = each.value is None and target in unfinished
            if cancels or _is_news(overrides.get(target), each, value):
                overrides.pop(target, None)
                if each.value is not None:
                    overrides[target] = await make(each, value)
        draft.new = replace(base, overrides=tuple(overrides.values()))
        # Remove an empty application that has no repository, because no prune would remove it.
        draft.is_removal = draft.new == EMPTY and not draft.current.repository
        for name in sorted({each.profile for each in own} - {"", *base.profiles}):
            attempt.plan.warnings.append(f"{app} has no file for the profile {name}")


def _edit_of(draft: AppDraft, assignments: list[Assignment]) -> Edit:
    """Return what the assignments set. Dropping a secret counts as setting a secret."""
    secrets = {each.target for each in draft.base.overrides if each.secret}
    secrets.update(target for each in draft.unfinished_edits for target in each.secrets)
    last = {(each.profile, each.name): each for each in assignments}
    secrets.update(target for target, each in last.items() if each.is_secret)
    return Edit(
        plain=tuple(sorted(last.keys() - secrets)), secrets=tuple(sorted(last.keys() & secrets))
    )


def _validate_assignment(each: Assignment) -> None:
    validate_name(each.application)
    if each.profile:
        validate_name(each.profile)
    if not (each.name and is_printable(each.name)):
        raise InvalidInput("an override needs a name, without control characters")
    if each.is_secret and not each.value:
        raise InvalidInput(f"the secret {each.name} is empty")


def _is_news(old: Override | None, wanted: Assignment, value: str) -> bool:
    """Whether the assignment changes the override. Raises `NotFound` and `InvalidInput`."""
    where = f"{wanted.name} in {wanted.application} ({label_of(wanted.profile)})"
    if wanted.value is None:
        if old is None:
            raise NotFound(f"there is no override of {where}: see `registry release status`")
        return True
    if len(value.encode()) > VALUE_BYTES_MAX:
        raise InvalidInput(f"the value of {where} has over {VALUE_BYTES_MAX >> 10} KiB")
    if old and old.secret and not wanted.is_secret:
        raise InvalidInput(f"{where} is a secret: use -secret")
    return wanted.is_secret or old is None or old.value != value


async def _override(
    draft: Draft, stamp: Override, encrypt: Encrypt, wanted: Assignment, value: str
) -> Override:
    override = replace(stamp, name=wanted.name, profile=wanted.profile)
    if not wanted.is_secret:
        return replace(override, value=value)
    secret_id = SECRET + uuid.uuid4().hex
    key = secret_key(wanted.application, wanted.profile, wanted.name)
    draft.objects[secret_id] = Stored(await encrypt(key, value.encode()), key)
    draft.secrets[secret_id] = value
    return replace(override, secret=secret_id)
