"""Drafts a release of uploaded files or the removal of a repository, and checks permissions."""

from collections.abc import Collection, Iterable
from functools import partial
from pathlib import PurePosixPath
from typing import Final

from msgspec.structs import replace

from registry.appconfig import directory, uploads
from registry.appconfig.files.profile_selection import (
    MANIFEST,
    Content,
    validate_name,
)
from registry.appconfig.files.tree import ANY, Released, Tree
from registry.appconfig.revisions.revision import EMPTY, Revision
from registry.appconfig.validation import validate_approved_names, validate_shared_files
from registry.characters import is_printable
from registry.errors import InvalidInput, NotFound, PermissionDenied
from registry.features.appconfig.plan.approval_lockouts import profiles_of_applications
from registry.features.appconfig.plan.attempt import Attempt, Conflict
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.rollout.fleet import instances_of_application
from registry.features.appconfig.store.ownership import Ownership, has_instances, named_in
from registry.features.appconfig.tables.commits import last_commit
from registry.features.appconfig.tables.edits import Edit
from registry.features.appconfig.tables.objects import (
    Stored,
    get_revision,
    get_tree,
    packed_object,
)
from registry.features.appconfig.tables.permissions import (
    may_list,
    may_read_claims,
    may_read_folder,
)
from registry.features.appconfig.tables.repositories import get_repository, head_of, owned_claims
from registry.features.appconfig.tables.served_releases import (
    known_applications,
    served_release_of,
)
from registry.runtime.file_tree import BYTES_MAX
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader
from registry.values.text.quote import first_few

REPOSITORY_CHARACTERS_MAX: Final = 256
_LOSSES_SHOWN_MAX: Final = 20
#: The default repository name, for a directory without a given name or a git remote.
UNNAMED: Final = "default"


async def draft_files(attempt: Attempt) -> dict[str, str]:
    """Fill `attempt.draft` from uploaded files. Return a description of each file's role, by path.

    Returns early, with `plan.missing` set, if the client must first send more files.
    """
    only = attempt.proposal.only
    plan = attempt.plan
    if (parsed := attempt.directory or await _uploaded(attempt)) is None:
        return {}
    if not attempt.has_level_8 and any(
        strategy.exclude for strategy, _ in parsed.tree.policies.values()
    ):
        raise InvalidInput(
            f"{MANIFEST}: `exclude` needs a finished upgrade. Until then, only the services that "
            "the manifest names take part in rollouts"
        )
    attempt.draft.objects = {digest: Stored(packed) for digest, packed in parsed.objects.items()}
    plan.warnings += parsed.warnings
    head = await attempt.read(lambda reader: last_commit(reader, attempt.proposal.repository))
    attempt.draft.is_by_hand = head is not None and head.plugin != attempt.sender
    tree = parsed.tree if attempt.has_level_7 else replace(parsed.tree, listed_profiles=())
    await attempt.read(_take_some if only else _take_all, attempt, tree)
    await attempt.read(_validate_approval, attempt, parsed.tree)
    return parsed.meanings


async def _uploaded(attempt: Attempt) -> directory.Directory | None:
    """Parse the upload, or set `plan.missing` and return None."""
    upload = attempt.proposal.upload
    only = attempt.proposal.only
    released = await attempt.read(_released, attempt.proposal.repository)
    unsent = await in_sandbox(attempt.tenant, directory.unsent, upload, only, released)
    stored = await attempt.read(_stored_files, attempt, set(unsent.values()))
    attempt.plan.missing = [path for path, digest in unsent.items() if digest not in stored]
    if attempt.plan.missing:
        return None
    return await in_sandbox(attempt.tenant, directory.parse, upload, stored, only, released)


def _validate_approval(attempt: Attempt, tree: Tree, reader: Reader) -> None:
    drafts = attempt.draft.apps
    in_use = profiles_of_applications(tree, list(drafts.values()), reader)
    validate_approved_names(tree, drafts, in_use)


def _released(repository: str, reader: Reader) -> Released:
    """Look at the repository's last full release, or else at its releases with -app."""
    if get_repository(reader, repository).head:
        head = head_of(reader, repository)
        return Released(is_spring=True) if head.is_spring else Released.outside_spring(head.places)
    own = (served for served in known_applications(reader) if served.repository == repository)
    contents = [get_revision(reader, served.revision).content for served in own]
    if any(content.prefers_first_file for content in contents):
        return Released(is_spring=True)
    return Released.outside_spring(file for content in contents for file in content.files)


def _stored_files(attempt: Attempt, digests: set[str], reader: Reader) -> dict[str, bytes]:
    """Return the requested files that the repository has and the token may read, compressed.

    Other files count as missing. Knowing a digest must not let a client fetch a file, or confirm a
    guess of its content.
    """
    repository = get_repository(reader, attempt.proposal.repository)
    head = get_tree(reader, repository.tree)
    files = list(head.files) if may_read_claims(attempt.permissions, head.claims) else []
    for served in known_applications(reader) if digests else ():
        if served.repository == repository.name and may_read_folder(
            attempt.permissions, served.app
        ):
            files += get_revision(reader, served.revision).content.files
    sizes = {file.digest: file.size_bytes for file in files if file.digest in digests}
    if sum(sizes.values()) > BYTES_MAX:
        raise uploads.too_large(f"{BYTES_MAX >> 20} MiB")
    return {digest: packed_object(reader, digest) for digest in sizes}


def _take_all(attempt: Attempt, tree: Tree, reader: Reader) -> None:
    """Draft a release of the whole directory, which replaces the repository's stored tree."""
    draft = attempt.draft
    plan = attempt.plan
    old = get_repository(reader, attempt.proposal.repository)
    asserted = set(tree.claims).difference(() if attempt.proposal.takes_over else old.claims)
    ownership = _claim(attempt, tree.claims, asserted, reader)
    if old.name == UNNAMED and not attempt.proposal.takes_over:
        _validate_same_directory(draft.old_tree, tree)
    validate_shared_files(tree)
    draft.tree = None if tree == draft.old_tree else tree
    plan.same_head = 0 if draft.tree else old.head
    plan.foreign = [app for app in named_in(tree) if not ownership.owns(app)]
    known = ownership.known_names(draft.old_tree, tree, reader)
    named = set(named_in(tree))
    for app in known:
        _take_content(attempt, own := attempt.load(app, reader), tree, reader)
        is_used = app in named or own.base.overrides or has_instances(reader, app)
        if attempt.proposal.prunes and own.current.is_known and not is_used:
            attempt.validate_right([app])
            # Drop the application's own revision. Readers then get the repository's latest files.
            own.new = EMPTY
            own.is_removal = True
        if own.is_removal and old.name == UNNAMED and not tree.content_of(app).files:
            raise Conflict(
                f"{app} may belong to another directory, because all directories without a name "
                f"are the repository {UNNAMED}. Leave out -prune. To remove {app}, "
                f"apply again after that with -prune -app={app}"
            )
    kept = (app for app, row in ownership.rows.items() if row.keeps_valid_files)
    for app in sorted(filter(ownership.owns, {*tree.broken_applications, *kept}.difference(known))):
        _pin_or_free(attempt, attempt.load(app, reader), tree.content_of(app))


def _validate_same_directory(old: Tree, new: Tree) -> None:
    """Raise `Conflict` if a second unnamed directory would replace the first.

    All directories without a name share one repository. That does harm only in Spring's layout. In
    other layouts, the applications of the first directory stay as they are.
    """
    first, second = (
        {
            PurePosixPath(place.path).stem: place.path
            for place in tree.places
            if set(place.owners) - {ANY}
        }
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
    added = [app for app in only if served_release_of(reader, app).repository != name]
    for app in (wanted for wanted in only if not tree.content_of(wanted).files):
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
            text = (
                f"{error}. A release needs permission for all that its repository claims: {advice}"
            )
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
        is_named = attempt.proposal.only and attempt.proposal.is_forced
        if not is_named and (losses := _losses(draft, reader)):
            draft.removal_error = (
                f"it has {losses}, so -prune does not remove it. To remove it for good, apply "
                f"with -prune -app={draft.app} -force"
            )
    elif not tree.is_claimed(draft.app):
        if may_list(attempt.permissions, draft.app):
            attempt.plan.unclaimed.append(draft.app)
    elif content != draft.old.content or (
        draft.pending and content != draft.pending_revision.content
    ):
        draft.new = replace(draft.old, content=content, overrides=draft.base.overrides)
        draft.files_number = 0
        if content.errors and not draft.current.has_row and draft.old == EMPTY:
            draft.row = None  # store no empty revision, so that readers see the file's error
    # The earlier permission check covered the repository's claims, which may not include this
    # application.
    has_blocker = draft.queue or draft.current.held_by
    if draft.new is not None or (has_blocker and draft.edit.has_files):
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
        raise NotFound(f"there is no repository {name}: see `registry release status`")
    attempt.validate_stored_right(own)
    for app in own:
        draft = attempt.load(app, reader)
        if draft.current.keeps_valid_files:
            draft.row = None
        else:
            draft.new = EMPTY
            draft.is_removal = True
    removed = (draft for draft in attempt.draft.apps.values() if draft.is_removal)
    used = [f"{draft.app} has {text}" for draft in removed if (text := _losses(draft, reader))]
    if used and not attempt.proposal.is_forced:
        raise Conflict(
            f"nothing was removed, because {first_few(used, _LOSSES_SHOWN_MAX)}. A removal cannot "
            f"be rolled back. If you mean it, run `registry release remove {name} -force`"
        )


def _losses(draft: AppDraft, reader: Reader) -> str:
    """Say what makes the removal of an application more than tidying up; "" if nothing does."""
    is_running = bool(instances_of_application(reader, draft.current))
    has_secrets = draft.secret_targets or any(override.secret for override in draft.old.overrides)
    return " and ".join(["secrets"] * bool(has_secrets) + ["instances"] * is_running)


def validate_repository(name: str) -> None:
    if not (0 < len(name) <= REPOSITORY_CHARACTERS_MAX and is_printable(name)):
        limit = REPOSITORY_CHARACTERS_MAX
        raise InvalidInput(f"the name of a repository has 1 to {limit} printable characters")
