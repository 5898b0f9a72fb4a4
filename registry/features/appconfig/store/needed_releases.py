"""Finds the releases that applications are served, or would go back to. They are removed last.

`apply` depends on this, so a change needs a new feature level.
"""

from collections.abc import Iterator
from itertools import chain

from registry.appconfig.revisions.revision import Profiles
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import newest_rollouts
from registry.features.appconfig.tables.served_releases import ServedRelease
from registry.storage.store import Reader


def needed_releases(reader: Reader, current: ServedRelease) -> set[int]:
    """Return an application's served release, the targets of a rollback, and its last failure.

    A rollback skips the releases that made no difference to the instances. So the last release that
    did is needed too, with the release before it.
    """
    needed = {current.number, *_last_failure(reader, current)}
    profiles = reported_profiles(reader, current.app)
    has_changed = False
    for age, rollout in enumerate(chain(_served(reader, current), [None])):
        number = rollout.number if rollout else current.last_head
        if has_changed or rollout is None:
            return needed | {number}
        has_changed = _makes_difference(rollout, profiles)
        if has_changed or age <= 1:
            needed.add(number)
    return needed


def _last_failure(reader: Reader, current: ServedRelease) -> list[int]:
    """Return the newest release that was taken back, unless newer files have been served since."""
    for rollout in newest_rollouts(reader, current.app):
        if rollout.number <= current.files_number:
            break
        if rollout.is_withdrawn and rollout.files_number > current.files_number:
            return [rollout.number]
    return []


def _served(reader: Reader, current: ServedRelease) -> Iterator[Rollout]:
    """Yield the served releases, the newest first, without rollbacks and what they have undone."""
    until = current.number
    for rollout in newest_rollouts(reader, current.app):
        if rollout.number > until or not rollout.state.is_published:
            continue
        if rollout.rollback_of:
            until = until if rollout.is_withdrawn else rollout.rollback_of
        elif rollout.number == until or not rollout.is_withdrawn:
            yield rollout


def _makes_difference(rollout: Rollout, profiles: list[Profiles]) -> bool:
    has_only_secrets = rollout.edits and all(edit.has_only_secrets for edit in rollout.edits)
    is_unseen = profiles and set(rollout.unchanged).issuperset(profiles)
    return not (has_only_secrets or is_unseen or rollout.cause == "no-change")
