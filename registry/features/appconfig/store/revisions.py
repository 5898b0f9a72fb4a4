"""A revision: the files, overrides and secrets of one application, or of `_shared`, at one time.

The sandbox imports this module, so it knows nothing of the state.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.features.appconfig.documents.sources import Source
from registry.features.appconfig.files.content import SHARED, Content, Layer


class Scope(NamedTuple):
    """A group of readers. The scope of an override has a profile or an instance, never both."""

    owner: str  # an application, or `SHARED`
    profile: str = ""
    instance: str = ""

    @property
    def label(self) -> str:
        if not self.instance:
            return self.profile or "default"
        return f"instance {self.instance}" + (f" with {self.profile}" if self.profile else "")


class Override(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A value that is not in the files: it was set by hand, or is a secret."""

    name: str
    profile: str = ""
    instance: str = ""
    value: str = ""  # JSON
    secret: str = ""  # in place of a value: the id of the object with its ciphertext
    time_ms: int = 0
    author: tuple[str, ...] = ()  # the fields of `registry.state.authors.Author`
    message: str = ""

    def scope(self, owner: str) -> Scope:
        return Scope(owner, self.profile, self.instance)

    @property
    def target(self) -> tuple[str, str, str]:
        """A revision has at most one override for each target."""
        return self.profile, self.instance, self.name


class Edited(NamedTuple):
    """A file that an edit has changed since a directory was last released."""

    path: str
    original: str  # its digest there, or "". It is no part of the revision, so a purge erases it


class Revision(msgspec.Struct, frozen=True, omit_defaults=True):
    content: Content = Content()
    overrides: tuple[Override, ...] = ()  # the oldest first
    edits: tuple[Edited, ...] = ()

    @property
    def directory_digests(self) -> dict[str, str]:
        """Of its files as they were before the edits, by path."""
        return {path: it for path, it in (self.content.digests | dict(self.edits)).items() if it}

    @property
    def profiles(self) -> list[str]:
        return sorted({*self.content.profiles, *(each.profile for each in self.overrides)} - {""})

    @property
    def instances(self) -> list[str]:
        """The ids of the instances that have an override."""
        return sorted({each.instance for each in self.overrides} - {""})

    @property
    def parts(self) -> list[str]:
        """The ids of the objects that it needs."""
        files, layers = self.content.files, self.content.layers
        secrets = {each.secret for each in self.overrides if each.secret}
        return sorted({each.digest for each in files} | {each.digest for each in layers} | secrets)

    def select(self, profiles: Sequence[str], instance: str) -> list[Layer | Override]:
        """What applies to these profiles and this instance, the lowest first."""
        ranks = {(name, ""): at for name, at in self.content.positions(profiles).items()}
        ranks.setdefault(("", instance), len(ranks))
        overrides = [each for each in self.overrides if each.target[:2] in ranks]
        overrides.sort(key=lambda each: ranks[each.target[:2]])
        return [*self.content.select(profiles), *overrides]


#: The revision of an application without a release.
EMPTY: Final = Revision()


def sources_of(
    revisions: dict[str, Revision],
    profiles: Sequence[str],
    instance: str,
    document: Callable[[str], bytes],
) -> Iterator[tuple[Scope, Source]]:
    """Yield the inputs of a merge, the lowest first, each with the scope that a reader needs.

    `revisions` has that of `SHARED`, then the application's. `document` returns one by its digest.
    """
    for owner, revision in revisions.items():
        references = revision.content.has_references
        common = Source(origin="", is_shared=owner == SHARED, has_references=references)
        for each in revision.select(profiles, instance):
            if isinstance(each, Layer):
                source = replace(common, origin=each.path, document=document(each.digest))
                yield Scope(owner, each.profile), source
            elif each.secret or each.profile in ("", *profiles):
                yield each.scope(owner), _assignment(common, owner, each)
            else:  # as for a file, the right to the group is enough. For a secret it never is
                groups = (it for it in revision.content.activators(each.profile) if it in profiles)
                yield Scope(owner, next(groups, "")), _assignment(common, owner, each)


def _assignment(common: Source, owner: str, override: Override) -> Source:
    kind = f"secret {override.secret[-8:]}" if override.secret else "override"
    return replace(
        common,
        origin=f"{kind} of {owner} ({override.scope(owner).label})",
        name=override.name,
        value=override.value,
        secret=override.secret,
        has_references=common.has_references and not override.secret,
    )


def unpacked(sources: Iterable[Source]) -> list[Source]:
    """Decompress the documents of sources that were made from stored objects."""
    return [
        replace(each, document=zlib.decompress(each.document)) if each.document else each
        for each in sources
    ]
