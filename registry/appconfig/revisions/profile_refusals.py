"""Which profiles a revision has, and which sets of profiles it refuses or guards.

The sandbox imports this module, so it must not import the replicated state.
"""

import posixpath
from collections.abc import Iterable, Iterator, Sequence

from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST, Content, Layer
from registry.appconfig.files.rollout_strategy import EACH_PROFILE
from registry.appconfig.files.typos import is_profile_typo
from registry.appconfig.revisions.revision import Profiles, Revision
from registry.spelling import did_you_mean


def used_profiles(revision: Revision) -> set[str]:
    """Return the profiles that select a file or a value."""
    names = (each.name for each in revision.content.files if each.name)
    return {DEFAULT, *revision.profiles, *(it for name in names for it in profiles_in(name))}


def profiles_in(name: str) -> Iterator[str]:
    """Yield the profiles with which `Content.find_file` may prefer a file of this name."""
    if "/" in name:
        yield name.partition("/")[0]
    stem = posixpath.splitext(posixpath.basename(name))[0]
    while stem := stem.partition("-")[2]:
        yield stem


def typos_in(revision: Revision, profiles: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield each profile that the revision refuses as a typo, with the profile that is meant."""
    content = revision.content
    if not revision.is_strict or content.prefers_first_file:  # Spring's server serves any profile
        return
    listed = {*content.listed_profiles, *(it for each in approved_sets(content) for it in each)}
    known = listed.union(revision.profiles)
    if unknown := [each for each in profiles if each not in known]:
        used = used_profiles(revision)
        for name in (each for each in unknown if each not in used):
            if meant := min((it for it in known if is_profile_typo(name, it)), default=""):
                yield name, meant


def typo_text(app: str, name: str, meant: str) -> str:
    hint = did_you_mean(meant) or "."
    return (
        f'{app} has no profile "{name}", and the name looks like a typo{hint} '
        f"If it is right, list it under `profiles` in {MANIFEST}"
    )


def approved_sets(content: Content) -> list[Profiles]:
    """Return the sets of profiles that are listed under `approval`."""
    entries = [tuple(each.split(",")) for each in content.approval if each != EACH_PROFILE]
    sets = [tuple(name for name in entry if name != DEFAULT) for entry in entries]
    # In Spring's layout, `default` selects files of its own, also beside another profile.
    return sets + [entry for entry in entries if DEFAULT in entry and len(entry) > 1]


def is_guarded(content: Content, profiles: Sequence[str]) -> bool:
    """Whether these profiles include a set that is listed under `approval`."""
    active = content.positions(profiles).keys()
    return any(active >= set(each or [DEFAULT]) for each in approved_sets(content))


def lacks_approval(revision: Revision, profiles: Sequence[str]) -> bool:
    """Whether these profiles include an approved set, and select more than any approved set.

    This is the rule of revisions without `needs_listing`, which serve them to named instances.
    """
    content = revision.content
    if revision.needs_listing or not (revision.is_strict and is_guarded(content, profiles)):
        return False
    used = used_profiles(revision) - {DEFAULT}
    own, *listed = (
        [it for it in each if it in used] for each in (profiles, *approved_sets(content))
    )
    return own not in listed and EACH_PROFILE not in content.approval


def is_unlisted(revision: Revision, profiles: Sequence[str]) -> bool:
    """Whether the revision refuses these profiles, because no approval covers what they select.

    They are served if they include no listed set, or select the same as one that they include.
    """
    content = revision.content
    if not (revision.needs_listing and content.approval) or EACH_PROFILE in content.approval:
        return False
    active = content.positions(profiles).keys()
    included = [listed for listed in approved_sets(content) if active >= set(listed or [DEFAULT])]
    if not included or tuple(profiles) in included:
        return False
    selection = _selection(revision, profiles)
    return all(_selection(revision, listed) != selection for listed in included)


def _selection(revision: Revision, profiles: Sequence[str]) -> object:
    local = revision.content.local_paths  # no cluster gets these files, so no approval lists them
    sources = [
        (source.path, source.digest) if isinstance(source, Layer) else source
        for source in revision.select(profiles)
        if not (isinstance(source, Layer) and source.path in local)
    ]
    return sources, revision.content.whole_files(profiles)


def entry_for(revision: Revision, profiles: Sequence[str]) -> str:
    """Return the entry of `approval` that covers these profiles, without the unused ones."""
    content = revision.content
    listed = {name for names in approved_sets(content) for name in names}
    counted = used_profiles(revision).union(listed, *dict(content.groups).values())
    return ",".join(name for name in profiles if name in counted) or DEFAULT


def approval_line(entries: Iterable[str]) -> str:
    """Return the line of a manifest that lists these sets of profiles."""
    quoted = (entry if entry.isalnum() else f'"{entry}"' for entry in sorted(set(entries)))
    return f"approval: [{', '.join(quoted)}]"
