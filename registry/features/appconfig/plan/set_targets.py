"""The applications and profiles to which `set` may write without `-force`.

A value for a mistyped name reaches nobody, and the real readers keep their old value. So a file,
a secret, an override, an instance or the manifest must already have the name.
"""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final

from registry.acl.permissions import Permissions
from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.revisions.profile_refusals import approved_sets, used_profiles
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.plan.draft import AppDraft
from registry.features.appconfig.rollout.fleet import reported_profiles
from registry.features.appconfig.store.ownership import named_in
from registry.features.appconfig.tables.objects import get_revision, get_tree
from registry.features.appconfig.tables.permissions import may_list
from registry.features.appconfig.tables.reports import has_reports, reporter_at
from registry.features.appconfig.tables.repositories import REPOSITORIES, head_of
from registry.features.appconfig.tables.served_releases import SERVED_RELEASES
from registry.spelling import closest_name, did_you_mean
from registry.state.catalog.records import instances_of
from registry.storage.store import Reader
from registry.values.text.quote import first_few

_PROFILES_NAMED_MAX: Final = 10
#: The most names among which a similar name is searched.
_CANDIDATES_MAX: Final = 2000


def unknown_application_error(
    permissions: Permissions, draft: AppDraft, reader: Reader, *, can_force: bool
) -> str | None:
    """Return an error if nothing has the draft's application."""
    app = draft.app
    if draft.current.has_row or _has_instance(app, reader):
        return None
    trees = (get_tree(reader, each.tree) for each in REPOSITORIES.scan(reader))
    names = {row.app for row in SERVED_RELEASES.scan(reader)}.union(*map(named_in, trees))
    if app in names:
        return None
    visible = (name for name in sorted(names) if may_list(permissions, name))
    hint = did_you_mean(closest_name(app, islice(visible, _CANDIDATES_MAX))) or "."
    return (
        f"there is no application {app}{hint} If {app} is new, release its files first"
        f"{', or add -force' if can_force else ''}"
    )


def unknown_profile_error(
    draft: AppDraft, profiles: Collection[str], reader: Reader, *, can_force: bool
) -> str | None:
    """Return an error if nothing of the draft's application has one of these profiles."""
    if not profiles:
        return None
    head = head_of(reader, draft.current.repository)
    queued = (get_revision(reader, rollout.revision) for rollout in draft.queue)
    revisions = draft.old, draft.pending_revision, Revision(head.content_of(draft.app)), *queued
    known = {name for revision in revisions for name in _named_profiles(revision)}
    known.update(head.listed_profiles, *reported_profiles(reader, draft.app))
    if not (unknown := set(profiles).difference(known, *map(used_profiles, revisions))):
        return None
    name = min(unknown)
    names = sorted(known)
    hint = did_you_mean(closest_name(name, names[:_CANDIDATES_MAX])) or "."
    listed = f" Its profiles are {first_few(names, _PROFILES_NAMED_MAX)}." if names else ""
    return (
        f"{draft.app} has no profile {name}{hint}{listed} If {name} is new, release a file for it "
        f"or list it under `profiles` in {MANIFEST}{', or add -force' if can_force else ''}"
    )


def _has_instance(app: str, reader: Reader) -> bool:
    """Whether an instance reports the application, or has its name and reports no other."""
    return has_reports(reader, app) or any(
        service.name == app and not reporter_at(reader, service.node, service.id).applications
        for service in instances_of(reader, app)
    )


def _named_profiles(revision: Revision) -> Iterator[str]:
    content = revision.content
    yield from revision.profiles
    yield from content.listed_profiles
    for profiles in (*approved_sets(content), *dict(content.groups).values()):
        yield from profiles
