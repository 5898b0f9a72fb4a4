"""Which profiles a revision has, and which sets of profiles it refuses or guards.

The sandbox imports this module, so it must not import the replicated state.
"""

import posixpath
from collections.abc import Iterable, Iterator, Sequence

from registry.errors import did_you_mean
from registry.features.appconfig.files.content import DEFAULT, MANIFEST, Content
from registry.features.appconfig.files.policy import EACH_PROFILE
from registry.features.appconfig.files.typos import is_profile_typo
from registry.features.appconfig.store.revisions import Profiles, Revision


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
    entries = (each.split(",") for each in content.approval if each != EACH_PROFILE)
    return [tuple(name for name in each if name != DEFAULT) for each in entries]


def is_guarded(content: Content, profiles: Sequence[str]) -> bool:
    """Whether these profiles include a set that is listed under `approval`."""
    active = content.positions(profiles).keys()
    return any(active >= set(each or [DEFAULT]) for each in approved_sets(content))


def lacks_approval(revision: Revision, profiles: Sequence[str]) -> bool:
    """Whether these profiles include an approved set, and select more than any approved set."""
    content = revision.content
    if not (revision.is_strict and content.approval and is_guarded(content, profiles)):
        return False
    used = used_profiles(revision) - {DEFAULT}
    own, *listed = (
        [it for it in each if it in used] for each in (profiles, *approved_sets(content))
    )
    return own not in listed and EACH_PROFILE not in content.approval
