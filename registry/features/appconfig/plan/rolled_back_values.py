"""Finds the rolled-back values that an application's files still have.

The result chooses the advice, and can make `resume` refuse. It never ends a hold,
because an edit that looks like a correction may keep the mistake.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.appconfig.files.profile_selection import Content
from registry.appconfig.revisions import comparison, rollback_remains
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.rollout.last_rollback import FAILURES
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.rollout.storage import rollouts_of
from registry.features.appconfig.store.history import served_releases
from registry.features.appconfig.tables.objects import get_revision
from registry.features.appconfig.tables.releases import get_release
from registry.features.appconfig.tables.served_releases import ServedRelease
from registry.runtime.sandbox import in_sandbox
from registry.storage.store import Reader
from registry.values.text.quote import first_few

#: With more versions of rolled-back files than this, every difference counts.
_VERSIONS_MAX: Final = 20
_NAMED_MAX: Final = 3


class Remaining(NamedTuple):
    """The names of the settings and whole files that count as rolled back."""

    unchanged: list[str]  # all of a rolled-back change is still there
    uncertain: list[str]  # all differences, if some rolled-back files are no longer stored

    def __bool__(self) -> bool:
        return bool(self.unchanged or self.uncertain)

    def text(self, *, has_names: bool) -> str:
        """Return what follows "The files". It never quotes a value."""
        verb = "still have" if self.unchanged else "may still have"
        names = first_few(self.unchanged or self.uncertain, _NAMED_MAX)
        return f"{verb} a rolled-back value" + f" in {names}" * has_names


async def remaining_in(attempt: Attempt, draft: AppDraft, files: Content) -> Remaining:
    served = Revision(draft.old.content)
    later = await attempt.read(attempt.pair_in_use, draft, served, Revision(files))
    later = await attempt.read(_with_whole_files, attempt, later)
    unchanged, uncertain = set[str](), set[str]()
    for each in await attempt.read(_rolled_back_files, draft.current):
        earlier = None
        if each.files:
            earlier = await attempt.read(attempt.draft.pair, draft.app, served, Revision(each))
            earlier = await attempt.read(_with_whole_files, attempt, earlier)
        names = await in_sandbox(attempt.tenant, rollback_remains.rolled_back, earlier, later)
        (unchanged if earlier else uncertain).update(names)
    return Remaining(sorted(unchanged), sorted(uncertain - unchanged))


def _with_whole_files(
    attempt: Attempt, pair: comparison.RevisionPair, reader: Reader
) -> comparison.RevisionPair:
    """Add the text of all whole files. A reader may get another file although no file changes."""
    digests = {it.digest for each in (pair.old, pair.new) for it in each.content.files if it.name}
    return replace(pair, objects=pair.objects | attempt.draft.packed(digests, reader))


def _rolled_back_files(current: ServedRelease, reader: Reader) -> list[Content]:
    """Return the last rolled-back files, and all that are newer than the served files.

    An empty `Content` stands for files that are no longer stored.
    """
    served = current.files_number
    history = rollouts_of(reader, current.app)
    later = [each for each in history if each.number > served]
    first_hold = min((each.number for each in later if _may_have_held(each)), default=0)
    rollouts = [
        it
        for it in later
        if it.is_withdrawn and it.files_number > served
        # A correction that has failed on its canaries would otherwise block the next correction.
        if not (_has_failed_on_canaries(it) and it.number > first_hold)
    ]
    found = [get_revision(reader, each.revision).content for each in rollouts]
    # An application that was not known yet got its repository's releases without a rollout.
    heads = served_releases(reader, current, current.last_head)
    found += (each.revision.content for each in heads if each.files_number > served)
    found = found or _last_rolled_back(history, current, reader)
    versions = list(dict.fromkeys(found))
    has_gap = any(it.former > served and not get_release(reader, it.former) for it in rollouts)
    if has_gap or not 0 < len(versions) <= _VERSIONS_MAX:
        return [*versions[-_VERSIONS_MAX:], Content()]
    return versions


def _last_rolled_back(
    history: list[Rollout], current: ServedRelease, reader: Reader
) -> list[Content]:
    """Return the files that went back last, if stored. A correction may have been served since."""
    for each in reversed(history):
        has_files = any(edit.has_files for edit in each.edits)
        if each.is_withdrawn and has_files and not _has_failed_on_canaries(each):
            return [get_revision(reader, each.revision).content]
    head = next(served_releases(reader, current, current.last_head), None)
    return [head.revision.content] if head else []


def _has_failed_on_canaries(rollout: Rollout) -> bool:
    was_untried = rollout.is_open and rollout.open_index == rollout.began_index
    return rollout.state in FAILURES and not was_untried


def _may_have_held(rollout: Rollout) -> bool:
    """Whether it is a rollback, was ended by one, or has failed without canaries."""
    was_ended = rollout.is_withdrawn and not rollout.state.is_published
    return bool(rollout.rollback_of) or (was_ended and not _has_failed_on_canaries(rollout))
