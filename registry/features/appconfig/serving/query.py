"""The query for the sources of a configuration, or for one file. The agent merges the sources."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.errors import InvalidInput
from registry.features.appconfig.documents.sources import Source
from registry.features.appconfig.files.content import DEFAULT, SHARED, digest_of
from registry.features.appconfig.rollouts.storage import (
    TRIALS,
    Taken,
    place_hash,
    taken_of,
    taken_topic,
)
from registry.features.appconfig.serving.instances import (
    bucket_indexes,
    bucket_topic,
    is_on_other_host,
    with_ids,
)
from registry.features.appconfig.store.objects import packed_object
from registry.features.appconfig.store.releases import (
    revision_as_of,
    served_release,
    served_revisions,
    served_topics,
)
from registry.features.appconfig.store.reports import bucket_of
from registry.features.appconfig.store.revisions import Revision, Scope, sources_of
from registry.features.appconfig.store.rights import folder_of, may_read, prefix_of
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import Kept, Query
from registry.state.catalog.records import fold
from registry.state.indexes import last_indexes
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.bounds import Bound, Unsigned

#: Profiles in one request.
PROFILES_MAX: Final = 32
#: All names of one request together. A report stores them.
NAMES_BYTES_MAX: Final = 1024


class Selection(NamedTuple):
    """An application with its profiles and its instance. Later profiles override earlier ones."""

    app: str
    profiles: tuple[str, ...] = ()
    instance: str = ""
    node: str = ""  # of the instance, if the client names it

    @classmethod
    def parse(
        cls, app: str, profiles: Iterable[str], instance: str = "", node: str = ""
    ) -> Selection:
        """Each of `profiles` may be a list with commas. Raises `InvalidInput`."""
        if not app:
            raise InvalidInput("Missing application name")
        listed = ",".join(profiles)
        names = f"{app}{listed}{instance}{node}"
        if not names.isprintable() or len(names.encode()) > NAMES_BYTES_MAX:
            raise InvalidInput(
                f"invalid names: use up to {NAMES_BYTES_MAX} bytes of printable text"
            )
        if "/" in app:
            raise InvalidInput(f"invalid application name: {app!r}; it must not contain a slash")
        if "/" in listed:
            raise InvalidInput(f"a profile must not contain a slash: {listed!r}")
        found = tuple(dict.fromkeys(filter(None, listed.split(",")))) if listed else ()
        if len(found) > PROFILES_MAX:
            raise InvalidInput(f"too many profiles: use at most {PROFILES_MAX}")
        return cls(app, found, instance, node)

    @property
    def prefixes(self) -> list[bytes]:
        """The names of its layers in permissions."""
        owners = dict.fromkeys((SHARED, self.app))
        scopes = [Scope(owner, profile) for owner in owners for profile in ("", *self.profiles)]
        if self.instance:
            scopes.append(Scope(self.app, instance=self.instance))
        return list(map(prefix_of, scopes))


class Served(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The sources or the file, compressed. Or else a `problem`, with its HTTP status."""

    status: int = 200
    problem: str = ""
    sources: tuple[Source, ...] = ()
    file: bytes = b""
    #: Of the sources or the file.
    digest: str = ""
    #: These instances may get another result. The `place_hash` of each that has an override, and
    #: `Taken.hashes` of the running rollout.
    overridden: tuple[int, ...] = ()
    canaries: tuple[int, ...] = ()
    rollout: int = 0
    release: int = 0
    is_canary: bool = False
    #: No later index has changed the number of the release.
    release_index: int = 0


class ReadSources(Query, tag="config-sources", frozen=True, kw_only=True):
    """What a selection is served.

    Most instances get the same. They all share the query without `instance`, which tells the
    others that they need another: their own, or the one that all canaries share.
    """

    app: str
    profiles: Annotated[tuple[str, ...], Bound(max_length=PROFILES_MAX)] = ()
    file: str = ""
    rollout: int = 0  # while this one runs, answer as to its canaries
    instance: str = ""
    node: str = ""  # of the instance; without it, there is no canary
    is_node_guessed: bool = False  # then the instance may be on another node
    is_loopback: bool = False  # whether the client is on the host of that node

    kept = Kept(outlasts_servers=True, is_stored=True)
    authorize = any_token
    visible = unfiltered

    def listed_prefixes(self) -> list[bytes]:
        return Selection(self.app, self.profiles, self.instance).prefixes

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Served]:
        # The answer must not tell whether these layers exist. Others count only if they do.
        named = (each for each in self.profiles if each != DEFAULT)  # some clients must name one
        own = (prefix_of(Scope(self.app, each)) for each in ("", *named))
        if denial := _denial(permissions, own):
            return 0, denial
        release, taken = served_release(reader, self.app), taken_of(reader, self.app)
        floor = last_indexes(reader).restore_index  # a restore may change the number of the release
        index = max(release.modify_index, taken.modify_index, floor)
        is_shared = release.is_open or 0 < self.rollout == release.rollout
        is_canary = is_shared or self._is_among(reader, taken)
        # A restored rollout may have been rolled back since. The leader is about to abort it.
        is_canary = is_canary and release.modify_index >= floor
        revisions = served_revisions(reader, self.app, is_canary=is_canary)
        find = self._file if self.file else self._sources
        served = replace(
            self._unknown(revisions) or find(permissions, reader, revisions),
            overridden=() if self.instance else _overridden(revisions[self.app]),
            canaries=() if self.instance or is_shared else taken.hashes,
            rollout=release.rollout,
            release=release.rollout if is_canary else release.number,
            is_canary=is_canary,
            # The steps of a rollout are no news for the other instances.
            release_index=index if is_canary or not release.rollout else 0,
        )
        return max([index, *bucket_indexes(reader, self._buckets)]), served

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return (*served_topics(self.app), taken_topic(self.app), *map(bucket_topic, self._buckets))

    @property
    def _buckets(self) -> list[int]:
        return [bucket_of(self.instance)] if self.is_node_guessed else []

    def _is_among(self, reader: Reader, taken: Taken) -> bool:
        """With a guessed node, it is enough that all instances with the id are canaries."""
        wanted = fold(self.instance)
        trials = (TRIALS.get(reader, *at, self.app) for at in taken.places if at[1] == wanted)
        same = [each.instance for each in trials if each and each.instance.follows]
        nodes = {fold(each.node) for each in same}
        if fold(self.node) in nodes:
            return True
        if not (same and self.is_node_guessed):
            return False
        services = sorted({self.app, *(each.service for each in same)})
        found = (each for name in services for each in with_ids(reader, [self.instance], name))
        meant = {
            fold(each.node)
            for each in found
            if not (self.is_loopback and is_on_other_host(reader, each, self.node))
        }
        return bool(meant) and meant <= nodes

    def _unknown(self, revisions: dict[str, Revision]) -> Served | None:
        if not revisions[self.app].content.files:  # it may have secrets already
            return _missing(
                f"there is no configuration for {self.app}: release its files with `registry "
                "release apply DIRECTORY`"
            )
        content = revisions[self.app].content
        files = (each for each in content.files if each.role in ("values", "whole"))
        is_spring = content.prefers_first_file  # whose server answers with no values
        if content.layers and self.profiles and not is_spring and all(it.profile for it in files):
            # Spring reads `default` before its own profiles, so that has to succeed.
            known = {DEFAULT, *(name for each in revisions.values() for name in each.profiles)}
            if known.isdisjoint(self.profiles):
                text = "it has only files of profiles, so name one of those"
                return _missing(f"{self.app} has no profile {self.profiles[0]}: {text}")
        if content.needs_known_profiles:
            known = {DEFAULT, *(name for each in revisions.values() for name in each.profiles)}
            if unknown := [name for name in self.profiles if name not in known]:
                text = "its manifest allows only profiles that have a file"
                return _missing(f"{self.app} has no profile {unknown[0]}: {text}")
        return None

    def _sources(
        self, permissions: Permissions, reader: Reader, revisions: dict[str, Revision]
    ) -> Served:
        # At first each source has the id of its document, which is cheaper to hash.
        found = list(sources_of(revisions, self.profiles, self.instance, str.encode))
        if denial := _denial(permissions, map(prefix_of, dict(found))):
            return denial
        sources = tuple(
            replace(each, document=packed_object(reader, each.document.decode()))
            for _, each in found
        )
        return Served(sources=sources, digest=digest_of(msgspec.msgpack.encode(found)))

    def _file(
        self, permissions: Permissions, reader: Reader, revisions: dict[str, Revision]
    ) -> Served:
        is_guarded = bool(revisions[self.app].content.approval)
        for owner, revision in reversed(revisions.items()):
            paths = self.file, f"{owner}/{self.file}"
            by_path = (it for it in revision.content.files if not it.name and it.path in paths)
            if is_guarded:  # the files of other profiles may change without approval
                active = revision.content.positions(self.profiles)
                by_path = (it for it in by_path if it.profile in active)
            if file := revision.content.find_file(self.file, self.profiles) or next(by_path, None):
                # A file with values may have those of any profile.
                is_whole = file.role == "whole"
                prefix = prefix_of(Scope(owner, file.profile)) if is_whole else folder_of(owner)
                denial = _denial(permissions, [prefix])
                return denial or Served(file=packed_object(reader, file.digest), digest=file.digest)
        advice = "name its profile, or see" if is_guarded else "see"
        return _missing(f"{self.app} has no file {self.file!r}: {advice} `registry release plan`")


class ReadSourcesAsOf(ReadSources, tag="config-sources-as-of", frozen=True, kw_only=True):
    """What a selection was served with a stored release, or would be. It does not block."""

    number: Unsigned

    is_slow = True

    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Served]:
        if denial := _denial(permissions, [folder_of(self.app)]):
            return 0, denial
        revisions, failed = {}, f"release {self.number} cannot be read"
        for owner in (SHARED, self.app):
            if (revision := revision_as_of(reader, owner, self.number)) is None:
                return 0, _missing(f"{failed}: its files are not stored; see the list of releases")
            revisions[owner] = revision
        if not revisions[self.app].content.files:
            return 0, _missing(f"{failed}: {self.app} had no files then")
        find = self._file if self.file else self._sources
        served = self._unknown(revisions) or find(permissions, reader, revisions)
        return 0, replace(served, release=self.number)

    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        return ()


def _overridden(revision: Revision) -> tuple[int, ...]:
    return tuple(sorted(place_hash("", name) for name in revision.instances))


def _missing(problem: str) -> Served:
    return Served(status=404, problem=problem)


def _denial(permissions: Permissions, prefixes: Iterable[bytes]) -> Served | None:
    for prefix in prefixes:
        if not may_read(permissions, prefix):
            text = f"Permission denied: the token may not read all keys under {prefix.decode()}"
            return Served(status=403, problem=text)
    return None
