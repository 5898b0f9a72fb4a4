"""Decides whether a release needs approval. The policy in force lists the profiles that do.

It compares inputs, not merged results. A value that is masked for one reader may reach another:
with other profiles, with an instance id, or as a file. A field that is added to `Content`, `Layer`,
`File` or `Override` counts unless this module exempts it by name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from registry.features.appconfig.files.content import DEFAULT
from registry.features.appconfig.files.policy import EACH_PROFILE, is_looser
from registry.features.appconfig.releases.comparing import Case, Comparison, Revisions
from registry.features.appconfig.rollouts.records import Variant


def needs_approval(case: Case, found: Comparison, reported: Collection[Variant]) -> bool:
    """Whether the release loosens the policy, or changes what a listed profile can get."""
    policy = set(case.old[case.app].content.approval)
    if case.former:
        # A rollback is free for the profiles that were listed then too, unless it unmasks a value.
        listed = _listed(case, policy)
        if any(it.instance or listed & {*(it.profiles or [DEFAULT])} for it in found.uncovered):
            return True
        reported = ()  # any service can report, and none may delay the end of an outage
        policy = {it for it in policy if is_looser(case.former[case.app].content.approval, [it])}
    if not policy:
        return False
    if is_looser(case.new[case.app].content.approval, policy):
        return True
    listed = _listed(case, policy)
    named = listed | companions(case, policy, reported)
    old, new = (list(_inputs(case.app, each, listed, named)) for each in (case.old, case.new))
    return old != new


def companions(case: Case, policy: set[str], reported: Collection[Variant]) -> set[str]:
    """The unlisted profiles that an instance combines with a listed one.

    It is not transitive: with `prod,eu` and `dev,eu`, nothing of `dev` reaches a reader of `prod`.
    """
    listed = _listed(case, policy)
    used = (it.profiles or (DEFAULT,) for it in reported)
    mixed = (it for it in used if not listed.isdisjoint(("", *it)))
    return set[str]().union(*mixed) - listed


def _listed(case: Case, policy: set[str]) -> set[str]:
    """The profiles of the policy, and the groups that activate one of them."""
    revisions = *case.old.values(), *case.new.values()
    if EACH_PROFILE in policy:
        reported = (each.profiles for each in case.variants)
        return policy.union([DEFAULT], *reported, *(each.profiles for each in revisions))
    groups = (group for each in revisions for group in each.content.groups)
    return policy | {name for name, members in groups if not policy.isdisjoint(members)}


def _inputs(app: str, revisions: Revisions, listed: set[str], named: set[str]) -> Iterator[object]:
    """All that decides what the readers of `listed` get. They also name the rest of `named`."""
    # These decide whether a read is answered with 404.
    yield bool(revisions[app].content.files), bool(revisions[app].content.layers)
    yield sorted(named & {name for each in revisions.values() for name in each.profiles})
    for owner, revision in revisions.items():
        content = revision.content
        active = set(content.positions(sorted(named)))
        layers = [
            each
            for each in sorted(content.layers, key=lambda it: it.rank)
            if active & {each.profile, *each.needs} and not listed <= {*each.unless}
        ]
        # Layers and settings stand for the text of their files, so that comments are free.
        files = [
            replace(each, digest="", size_bytes=0) if each.role == "values" else each
            for each in content.files
            if each.role != "manifest" and each.profile in active
        ]
        overrides = [
            replace(each, time_ms=0, author=(), message="")
            for each in revision.overrides
            if each.profile in active  # that of an instance has the profile ""
        ]
        settings = replace(content, files=(), layers=(), approval=(), declared_profiles=())
        if owner == app or layers or files or overrides:
            yield owner, layers, files, overrides, settings
