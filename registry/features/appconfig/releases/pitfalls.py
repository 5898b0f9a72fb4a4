"""Warnings for both the author and the approver of a release: what its values do not show."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from registry.features.appconfig.files.content import SHARED
from registry.features.appconfig.releases.comparing import WARNINGS_MAX, Case, Revisions
from registry.features.appconfig.store.revisions import EMPTY, Revision, Scope
from registry.features.appconfig.store.rights import prefix_of


def pitfalls(case: Case) -> list[str]:
    """The first few of each kind. The variants of the case are only those that are reported."""
    return [it for kind in (_lockouts, _missed) for it in islice(kind(case), WARNINGS_MAX)]


def _lockouts(case: Case) -> Iterator[str]:
    for owner, new in case.new.items():
        old = case.old[owner]
        first = _secret_scopes(owner, new) - _secret_scopes(owner, old)
        for group, member in sorted(_grouped_secrets(new) - _grouped_secrets(old)):
            first.discard(scope := Scope(owner, member))
            yield _lockout(Scope(owner, group), f"the secrets of {member} too", scope)
        used = {Scope(owner, name) for it in case.variants for name in ("", *it.profiles)}
        used.update(Scope(owner, instance=it.instance) for it in case.variants)
        if case.app != SHARED:  # that has no reports, but all applications read it
            first &= used
        yield from (_lockout(each, "its first secret", each) for each in sorted(first))


def _lockout(readers: Scope, what: str, needed: Scope) -> str:
    return (
        f"readers of {readers.owner} ({readers.label}) get {what}, "
        f"and are refused without read-secret on {prefix_of(needed).decode()}"
    )


def _secret_scopes(owner: str, revision: Revision) -> set[Scope]:
    return {each.scope(owner) for each in revision.overrides if each.secret}


def _grouped_secrets(revision: Revision) -> set[tuple[str, str]]:
    members = {each.profile for each in revision.overrides if each.secret}
    return {(group, it) for it in members for group in revision.content.activators(it)}


def _missed(case: Case) -> Iterator[str]:
    old, new = (_outside_groups(case.app, each) for each in (case.old, case.new))
    for (group, member), parts in new.items():
        if parts != old.get((group, member)):
            yield (
                f"{case.app} ({Scope(case.app, group).label}) does not get {SHARED} ({member}) "
                f"through its group: its readers have to name {member} too"
            )


def _outside_groups(app: str, revisions: Revisions) -> dict[tuple[str, str], list[object]]:
    """What `_shared` has for a member of a group that only the application knows."""
    shared, parts = revisions.get(SHARED, EMPTY), dict[str, list[object]]()
    for kind in shared.content.files, shared.content.layers, shared.overrides:
        for each in kind:
            parts.setdefault(each.profile, []).append(each)
    return {
        (group, member): parts[member]
        for group, members in revisions[app].content.groups
        for member in members
        if member in parts and member not in shared.content.positions([group])
    }
