"""What an application was served before: its releases, and the heads from before it was known."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from registry.errors import NotFound
from registry.features.appconfig.rollouts.storage import get_rollout, rollouts_of
from registry.features.appconfig.store.current import Current, revision_of
from registry.features.appconfig.store.objects import get_revision, get_tree
from registry.features.appconfig.store.releases import RELEASES, Release, get_release
from registry.features.appconfig.store.revisions import EMPTY, Revision
from registry.storage.store import Reader


class Earlier(NamedTuple):
    number: int
    revision: Revision  # `EMPTY` after a purge
    files_number: int = 0
    rollback_of: int = 0
    is_head: bool = False  # the application was not known, so the release may not concern it
    is_withdrawn: bool = False


def was_head_for(current: Current, release: Release) -> bool:
    """Whether the application read this release as the head of its repository."""
    is_head = bool(release.tree) and release.repository == current.repository
    return is_head and release.number <= current.last_head


def _history(reader: Reader, current: Current, until: int) -> Iterator[Earlier]:
    """Yield the stored releases up to a number that all readers got, the newest first."""
    for each in reversed(rollouts_of(reader, current.app)):
        if each.number <= until and each.state.is_published:
            revision = get_revision(reader, each.revision)
            yield Earlier(
                each.number, revision, each.files_number, each.rollback_of, False, each.is_withdrawn
            )
    heads = [it for it in RELEASES.scan(reader) if it.number <= until and was_head_for(current, it)]
    for head in reversed(heads):
        content = get_tree(reader, "" if head.is_purged else head.tree).content_of(current.app)
        if not content.errors:
            yield Earlier(head.number, Revision(content), head.number, is_head=True)


def revision_as_of(reader: Reader, current: Current, number: int) -> Revision:
    """The revision in a stored release, or else the one that was served then. `EMPTY` if gone."""
    if rollout := get_rollout(reader, current.app, number):
        return get_revision(reader, rollout.revision)
    if get_release(reader, number) is None:
        return EMPTY
    if current.number <= number:
        return revision_of(reader, current)
    return next((each.revision for each in _history(reader, current, number)), EMPTY)


def served_before(reader: Reader, current: Current) -> Earlier | None:
    """The release to which a rollback returns. After a rollback, it is the one before that."""
    own = get_rollout(reader, current.app, current.number)
    until = (own.rollback_of if own and own.rollback_of else current.number) - 1
    content = revision_of(reader, current).content
    for each in _history(reader, current, until):
        if not (each.is_withdrawn or (each.is_head and each.revision.content == content)):
            return each
    return None


def rollback_target(reader: Reader, current: Current, number: int) -> Earlier:
    """The release with this number, or with 0 the one before. Raises `NotFound`."""
    app, see = current.app, f"see `registry release list -app={current.app}`"
    found = (
        next(_history(reader, current, number), None) if number else served_before(reader, current)
    )
    if found is None and not number:
        raise NotFound(f"{app} has no earlier release to return to: {see}")
    if found is None or number not in (0, found.number):
        raise NotFound(f"release {number} is not stored, or was never served to {app}: {see}")
    if found.is_withdrawn:
        raise NotFound(f"release {number} was rolled back: apply its files again, with -retry")
    if not found.revision.content.files:
        raise NotFound(f"release {found.number} has no files for {app}, or was purged: {see}")
    return found
