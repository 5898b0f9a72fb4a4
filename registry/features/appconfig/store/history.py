"""Finds what an application was served in the past, for rollbacks and diffs.

The history consists of the application's own rollouts. Before it had a revision of its own, it was
served its repository's full releases (heads), so those count too.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from registry.appconfig.revisions.revision import EMPTY, Revision
from registry.errors import InvalidInput, NotFound
from registry.features.appconfig.rollout.last_rollback import FAILURES
from registry.features.appconfig.rollout.storage import get_rollout, last_rollout, rollouts_of
from registry.features.appconfig.tables.objects import get_revision, get_tree
from registry.features.appconfig.tables.releases import RELEASES, Release, get_release
from registry.features.appconfig.tables.repositories import best_claim
from registry.features.appconfig.tables.served_releases import ServedRelease, revision_of
from registry.storage.store import Reader


class Earlier(NamedTuple):
    number: int
    revision: Revision  # `EMPTY` after a purge
    files_number: int = 0
    rollback_of: int = 0
    is_withdrawn: bool = False


def was_head_for(current: ServedRelease, release: Release) -> bool:
    """Whether the application was served this full release directly, without its own revision."""
    if release.repository != current.repository or release.number > current.last_head:
        return False
    return bool(release.tree and best_claim(release.claims, current.app))


def served_releases(reader: Reader, current: ServedRelease, until: int) -> Iterator[Earlier]:
    """Yield the stored releases up to `until` that were served to all instances, newest first."""
    for each in reversed(rollouts_of(reader, current.app)):
        if each.number <= until and each.state.is_published:
            revision = get_revision(reader, each.revision)
            yield Earlier(
                each.number, revision, each.files_number, each.rollback_of, each.is_withdrawn
            )
    heads = [it for it in RELEASES.scan(reader) if it.number <= until and was_head_for(current, it)]
    for head in reversed(heads):
        content = get_tree(reader, "" if head.is_purged else head.tree).content_of(current.app)
        if not (content.errors or content.approval):
            yield Earlier(head.number, Revision(content), head.number)


def revision_as_of(reader: Reader, current: ServedRelease, number: int) -> Revision:
    """Return the application's revision as of a release, or `EMPTY` if that is no longer stored."""
    if rollout := get_rollout(reader, current.app, number):
        return get_revision(reader, rollout.revision)
    if get_release(reader, number) is None:
        return EMPTY
    if current.number <= number:
        return revision_of(reader, current)
    return next((each.revision for each in served_releases(reader, current, number)), EMPTY)


def _restored(revision: Revision) -> object:
    """Return the part of a revision that a rollback restores: not secrets or approval policy."""
    plain = {each.target: each.value for each in revision.overrides if not each.secret}
    return replace(revision.content, approval=()), plain


def served_before(
    current: ServedRelease, skipped: Earlier | None, reader: Reader
) -> Earlier | None:
    """Return the latest earlier release with different files or overrides, or one before `skipped`.

    After a rollback, the search continues before that rollback's target.
    """
    own = skipped or get_rollout(reader, current.app, current.number)
    until = ((own.rollback_of or own.number) if own else current.number) - 1
    present = _restored(revision_of(reader, current))
    served = (each for each in served_releases(reader, current, until) if not each.is_withdrawn)
    return next((each for each in served if _restored(each.revision) != present), None)


def _changed_only_secrets(reader: Reader, current: ServedRelease) -> bool:
    """Whether the current release has changed something, but nothing that a rollback restores."""
    own = get_rollout(reader, current.app, current.number)
    if own is None or own.rollback_of:
        return False
    former = revision_as_of(reader, current, own.former)
    present = revision_of(reader, current)
    return former != present and _restored(former) == _restored(present)


def rollback_target(
    reader: Reader, current: ServedRelease, number: int, before: Earlier | None
) -> Earlier:
    """Return the release to go back to; 0 means `before`. Raises `NotFound`, `InvalidInput`."""
    app = current.app
    see = f"see `registry release list -app={current.app}`"
    if not (current.has_row or current.repository):
        raise NotFound(f"there is no application {app}: see `registry release status`")
    if number:
        found = next(served_releases(reader, current, number), None)
        if found is None or found.number != number:
            raise NotFound(f"release {number} is not stored, or was never served to {app}: {see}")
    elif (found := before) is None:
        raise NotFound(f"{app} has no earlier release with other files or overrides: {see}")
    elif (last := last_rollout(reader, app)) and last.state in FAILURES:
        # Refuse: an operator who was paged for that failure would undo a good release.
        raise InvalidInput(
            f"release {last.number} has already been rolled back, and {app} is on release "
            f"{current.number}. To undo every change since release {found.number} except for "
            f"secrets, use -to={found.number}"
        )
    elif _changed_only_secrets(reader, current):
        # Refuse: a user who wants to undo a wrong secret would roll back the files instead.
        raise InvalidInput(
            f"release {current.number} has changed only secrets or the approval policy, which a "
            f"rollback leaves alone: set them again, or use -to={found.number} to undo the last "
            "change of the files or overrides"
        )
    if not found.revision.content.files:
        raise NotFound(f"release {found.number} has no files for {app}, or was purged: {see}")
    return found
