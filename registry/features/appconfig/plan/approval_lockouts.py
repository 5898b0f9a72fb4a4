"""The profiles that a cluster uses, so that an approval policy guards them and locks none out."""

from collections.abc import Iterator
from itertools import chain

from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.profile_refusals import (
    approval_line,
    entry_for,
    is_unlisted,
    used_profiles,
)
from registry.appconfig.revisions.revision import Profiles, Revision
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.tables.served_releases import revision_of, served_release_of
from registry.storage.store import Reader


def profiles_of_applications(
    tree: Tree, drafts: list[AppDraft], reader: Reader
) -> Iterator[set[str]]:
    """Yield the profiles that the files, overrides and instances of each application use.

    With `-app`, the tree has no text of the other applications' files, so use what is served.
    """
    drafted = {draft.app: draft for draft in drafts}
    for app in dict.fromkeys((*drafted, *tree.applications)):
        if draft := drafted.get(app):
            revision = Revision(tree.content_of(app), draft.base.overrides)
        else:
            revision = revision_of(reader, served_release_of(reader, app))
        yield used_profiles(revision).union(chain.from_iterable(reported_profiles(reader, app)))


def locked_out_entries(draft: AppDraft, new: Revision, reader: Reader) -> dict[Profiles, str]:
    """Return the entry that `approval` lacks for each set of profiles that only `new` refuses."""
    return {
        profiles: entry_for(new, profiles)
        for profiles in (reported_profiles(reader, draft.app) if new.content.approval else ())
        if is_unlisted(new, profiles)
        and not (is_unlisted(draft.old, profiles) and is_unlisted(draft.base, profiles))
    }


def lockout_text(new: Revision, entries: dict[Profiles, str]) -> str:
    line = approval_line((*new.content.approval, *entries.values()))
    return (
        f"a running instance would be refused, because it combines a guarded profile with others "
        f"({min(entries.values())}). Write `{line}` in {MANIFEST}"
    )
