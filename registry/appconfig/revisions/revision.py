"""A revision: the files, overrides and secrets of one application at one time.

The sandbox imports this module, so it must not import the replicated state.
"""

import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, Final, override

import msgspec
from msgspec.structs import replace

from registry.appconfig.documents.sources import Source
from registry.appconfig.files.profile_selection import DEFAULT, Content, Layer
from registry.appconfig.files.tree import Tree
from registry.values.fields.levels import Since

#: The profiles that a reader names. Later ones override earlier ones.
Profiles = tuple[str, ...]


class Override(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A value that is not in the files: it was set by hand, or is a secret."""

    name: str
    profile: str = ""  # "" for all profiles
    value: str = ""  # JSON
    secret: str = ""  # for a secret, instead of `value`: the id of the encrypted object
    time_ms: int = 0
    author: tuple[str, ...] = ()  # the fields of `registry.state.authors.Author`
    message: str = ""

    @property
    def target(self) -> tuple[str, str]:
        """Return what the override sets. A revision has at most one override for each target."""
        return self.profile, self.name


class Assignment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Sets an override or a secret, or removes it if `value` is None."""

    application: str
    profile: str = ""
    name: str
    value: str | None = None
    type: str = ""  # "text", "json", or "" to keep the type of the present value
    is_secret: bool = False

    @override
    def __repr__(self) -> str:
        return f"Assignment({self.name!r})"


class Revision(msgspec.Struct, frozen=True, omit_defaults=True):
    content: Content = Content()
    overrides: tuple[Override, ...] = ()  # the oldest first
    #: Whether its files were released from feature level 7 on, so that the refusals of
    #: `profile_refusals.py` apply. In `content`, it would make an unchanged directory differ.
    is_strict: Annotated[bool, Since(7)] = False
    #: Likewise from level 8 on: a guarded combination of profiles is served only if it is listed.
    needs_listing: Annotated[bool, Since(8)] = False
    #: Whether a read fails if it lacks a value that a schema requires. Only then may a release
    #: leave such a gap (`gaps.py`).
    refuses_gaps: Annotated[bool, Since(8)] = False

    @property
    def profiles(self) -> list[str]:
        return sorted({*self.content.profiles, *(each.profile for each in self.overrides)} - {""})

    @property
    def parts(self) -> list[str]:
        """Return the ids of the stored objects that the revision refers to."""
        files = self.content.files
        layers = self.content.layers
        secrets = {each.secret for each in self.overrides if each.secret}
        return sorted({each.digest for each in files} | {each.digest for each in layers} | secrets)

    def read_schemas(
        self, profiles: Sequence[str], document: Callable[[str], bytes]
    ) -> list[Source]:
        """Return the schemas that a program's read is checked against, to add to its sources."""
        is_local = self.content.selects_local(profiles)
        files = self.content.schemas if self.refuses_gaps or is_local else ()
        return [
            Source(
                origin=file.path,
                document=document(file.digest),
                is_schema=True,
                is_unchecked=is_local,
            )
            for file in files
        ]

    def select(self, profiles: Sequence[str]) -> list[Layer | Override]:
        """Return the layers and overrides that apply to these profiles, the lowest first."""
        positions = self.content.positions(profiles)
        overrides = [each for each in self.overrides if each.profile in positions]
        overrides.sort(key=lambda each: positions[each.profile])
        return [*self.content.select(profiles), *overrides]

    def sources(self, profiles: Sequence[str], document: Callable[[str], bytes]) -> list[Source]:
        """Return the documents and overrides to merge for these profiles, lowest precedence first.

        `document` looks up an encoded document by its digest.
        """
        positions = self.content.positions(profiles)
        return [
            Source(
                origin=each.path,
                document=document(each.digest),
                profile=each.slot,
                position=positions[each.slot],
            )
            if isinstance(each, Layer)
            else _source_of(each)
            for each in self.select(profiles)
        ]


#: The revision of an application without a release.
EMPTY: Final = Revision()


def revision_from_head(tree: Tree, app: str) -> Revision:
    """Return what a name is served that has no revision of its own."""
    content = tree.content_of(app)
    # Such a name has no rollout to approve, so files that need approval are not served.
    return EMPTY if content.approval else Revision(content)


def value_bytes(json: str) -> int:
    """The size of an override as its author counts it: a text without quotes and escapes."""
    with suppress(msgspec.DecodeError):
        json = msgspec.json.decode(json, type=str)
    return len(json.encode())


def label_of(*profiles: str) -> str:
    """The name of a set of profiles in plans and messages."""
    return ",".join(profiles) or DEFAULT


def scope_of(profile: str) -> str:
    """Say for which readers an override is. The profile `default` is not all profiles."""
    return profile or "all profiles"


def _source_of(override: Override) -> Source:
    kind = f"secret {override.secret[-8:]}" if override.secret else "override"
    return Source(
        origin=f"{kind} ({label_of(override.profile)})",
        name=override.name,
        value=override.value,
        secret=override.secret,
    )


def unpacked(sources: Iterable[Source]) -> list[Source]:
    """Decompress the documents of sources that were made from stored objects."""
    return [
        replace(each, document=zlib.decompress(each.document)) if each.document else each
        for each in sources
    ]
