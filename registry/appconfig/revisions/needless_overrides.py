"""Drops the overrides that no longer change any value. Runs in the sandbox.

A merge costs as much as the whole configuration, so the overrides are not tried one by one. Two
merges show most of those that are needed, and the others are tried together. An override is
dropped only if a merge without it gives the same values.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import cache, partial

import msgspec
from msgspec.structs import replace

from registry.appconfig.revisions.comparison import Merger, Result, RevisionPair, readers_with
from registry.appconfig.revisions.revision import Override, Profiles, Revision
from registry.errors import InvalidInput

_Words = tuple[str, ...]


def without_contained(pair: RevisionPair) -> Revision:
    """The new revision without the overrides that no longer change any value."""
    merger = Merger(pair)
    wanted = cache(lambda profiles: _digest(merger.result(pair.new, profiles)))

    def is_same(readers: list[Profiles], revision: Revision) -> bool:
        return all(_digest(merger.result(revision, each)) == wanted(each) for each in readers)

    kept = pair.new
    plain = [each for each in kept.overrides if not each.secret]
    # Try the overrides for all profiles first. While one of them remains, an override for a single
    # profile may be needed even though it equals the value in the files.
    for profile in sorted({each.profile for each in plain}):
        group = [each for each in plain if each.profile == profile]
        readers = readers_with(kept, group[0], pair.reported)
        if doubtful := _doubtful(merger, kept, group, readers):
            kept = _dropped(kept, doubtful, partial(is_same, readers))
    return kept


def _dropped(
    revision: Revision, doubtful: list[Override], is_same: Callable[[Revision], bool]
) -> Revision:
    """Drop all of these overrides at once or, if that changes a value, try each half."""
    if is_same(fewer := _without(revision, doubtful)):
        return fewer
    if half := len(doubtful) // 2:
        return _dropped(_dropped(revision, doubtful[:half], is_same), doubtful[half:], is_same)
    return revision


def _doubtful(
    merger: Merger, revision: Revision, group: list[Override], readers: list[Profiles]
) -> list[Override]:
    """Return the overrides of one profile, except those that evidently change a value.

    If no other override of the group touches a setting, and the group changes that setting, then
    this override does.
    """
    bare = _without(revision, group)
    names = {each: list(_names(each)) for each in _independent(group)}
    needed: set[Override] = set()
    for profiles in readers:
        if len(needed) == len(names):
            break
        old, new = (merger.result(each, profiles) for each in (bare, revision))
        for each in names.keys() - needed:
            if any(_value(old, name) != _value(new, name) for name in names[each]):
                needed.add(each)
    return [each for each in group if each not in needed]


def _independent(group: list[Override]) -> list[Override]:
    """Return the overrides whose name is not, in any spelling, at, above or below another's."""
    words = [_words(each.name) for each in group]
    exact = Counter(words)
    above = {each[:length] for each in words for length in range(len(each))}
    return [
        override
        for override, own in zip(group, words, strict=True)
        if exact[own] == 1
        and own not in above
        and not any(own[:it] in exact for it in range(len(own)))
    ]


def _words(name: str) -> _Words:
    return tuple(re.findall(r"[^.:\[\]]+", re.sub("[-_]", "", name).lower()))


def _names(override: Override) -> Iterator[str]:
    """Yield the override's name, and the names within its value if that is a mapping."""
    from registry.appconfig.documents.json_format import read_json
    from registry.appconfig.documents.names import leaves_of, name_of

    yield override.name
    if override.value.startswith("{"):
        for path, _ in leaves_of(read_json(override.value), (override.name,)):
            yield name_of(path)


def _value(result: Result, name: str) -> bytes | None:
    from registry.appconfig.documents.layers import ABSENT
    from registry.appconfig.documents.values import json_of

    with suppress(InvalidInput):
        if (value := result.configuration.layers.find(name)) is not ABSENT:
            return json_of(value)
    return None


def _without(revision: Revision, overrides: Collection[Override]) -> Revision:
    targets = {each.target for each in overrides}
    kept = (each for each in revision.overrides if each.target not in targets)
    return replace(revision, overrides=tuple(kept))


def _digest(result: Result) -> bytes:
    return hashlib.sha256(msgspec.msgpack.encode(sorted(result.values().items()))).digest()
