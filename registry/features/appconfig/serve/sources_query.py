"""The query for the sources of a configuration, or for one file. The agent merges the sources."""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Annotated, NamedTuple, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.appconfig.documents.sources import Source
from registry.appconfig.files.profile_selection import DEFAULT, File, digest_of
from registry.appconfig.output.named_files import (
    file_refusal,
    find_named,
    missing_text,
    variant_profiles,
)
from registry.appconfig.output.requests import (
    NAMES_BYTES_MAX,
    PROFILES_MAX,
    requested_profiles,
    unconfigured_text,
)
from registry.appconfig.output.unused_profiles import UnusedProfiles
from registry.appconfig.revisions.profile_refusals import lacks_approval
from registry.appconfig.revisions.revision import Revision
from registry.features.appconfig.rollout.storage import (
    CANARIES,
    Activity,
    Pin,
    activity_of,
    get_rollout,
    pins_topic,
)
from registry.features.appconfig.serve.instance_lookup import (
    bucket_indexes,
    bucket_topic,
    is_on_other_host,
    with_ids,
)
from registry.features.appconfig.tables.objects import get_revision, packed_object
from registry.features.appconfig.tables.permissions import (
    folder_of,
    may_read,
    prefix_of,
    would_read_profile,
)
from registry.features.appconfig.tables.reports import bucket_of
from registry.features.appconfig.tables.repositories import CLAIMS_TOPIC, head_of, head_topic
from registry.features.appconfig.tables.served_releases import (
    ServedRelease,
    revision_of,
    served_index,
    served_release_of,
    served_topics,
)
from registry.features.appconfig.tables.spring_permissions import other_name_error
from registry.state.acl.declarations import any_token, unfiltered
from registry.state.base import CachePolicy, Query
from registry.state.catalog.records import fold
from registry.state.indexes import last_indexes
from registry.state.topics import Topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Bound
from registry.values.fields.levels import Advisory, Since


class Selection(NamedTuple):
    """What a client asks for: an application, its profiles, and the instance that is reading.

    Later profiles override earlier ones.
    """

    app: str
    profiles: tuple[str, ...] = ()
    instance: str = ""
    node: str = ""  # the instance's node, if the client names it

    @classmethod
    def parse(
        cls, app: str, profiles: Iterable[str], instance: str = "", node: str = ""
    ) -> Selection:
        """Validate a request's names, and split `profiles` at commas. Raises `InvalidInput`."""
        return cls(app, requested_profiles(app, profiles, instance, node), instance, node)

    @property
    def prefixes(self) -> list[bytes]:
        """Return the key prefixes on which a reader of this selection needs permission."""
        return [prefix_of(self.app, profile) for profile in ("", *self.profiles)]


class Served(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The answer of `ReadSources`: compressed sources, a file, or a `problem` and its status."""

    status: int = 200
    problem: str = ""
    sources: tuple[Source, ...] = ()
    file: bytes = b""
    #: The digest of the sources or the file.
    digest: str = ""
    #: Release number -> hashes of the instances that get that release instead of the current one.
    pinned: dict[int, tuple[int, ...]] = {}
    release: int = 0
    repository: str = ""
    is_canary: bool = False
    #: The release number has not changed since this index.
    release_index: int = 0
    #: Names the requested profiles that select nothing.
    warning: Annotated[str, Advisory] = ""
    #: The release from which the files come.
    files_release: Annotated[int, Since(7)] = 0
    #: Whether approval guards these profiles only for the instances that report them.
    needs_report: Annotated[bool, Since(7)] = False
    #: The answer of `ListWholeFiles`, by the names under which they are served.
    whole_files: Annotated[dict[str, File], Since(7)] = {}
    #: The schemas whose required values a program's read must have. They count towards `digest`.
    schemas: Annotated[tuple[Source, ...], Since(8)] = ()


class Choice(NamedTuple):
    """The release that one reader gets."""

    number: int
    canary_revision: str | None  # the revision's id; None for the current release
    pins: tuple[Pin, ...]  # all groups of instances that get another release than the current one


def choose_release(
    current: ServedRelease, activity: Activity, restore_index: int, pin: int
) -> Choice:
    """Return the release that an instance gets. `pin` is the release a rollout gave it, or 0."""
    if activity.began_index < restore_index:
        # Ignore a rollout that a snapshot has restored: it may have been rolled back since, and the
        # leader is about to abort it.
        return Choice(current.number, None, ())
    pins = () if current.is_open and not activity.is_switching else activity.pins
    revision = next((group.revision for group in pins if group.number == pin), None)
    if revision is None and current.is_open:
        return Choice(current.rollout, current.rollout_revision, pins)
    return Choice(current.number if revision is None else pin, revision, pins)


class ReadSources(Query[Served], tag="config-sources", frozen=True, kw_only=True):
    """Returns the sources of a configuration, or one file.

    Most instances get the same answer, so they share one query without `instance`. Its answer lists
    the instances that are pinned to another release. A pinned instance sends a second query, with
    `pin` if its node is known and with `instance` if not.
    """

    app: Annotated[str, Bound(max_length=NAMES_BYTES_MAX)]
    profiles: Annotated[tuple[str, ...], Bound(max_length=PROFILES_MAX)] = ()
    file: str = ""
    pin: int = 0  # the release that a rollout has given the instance; ignored if outdated
    instance: str = ""
    node: str = ""  # the instance's node; without it, the reader is never a canary
    is_node_guessed: bool = False  # if True, the instance may be on another node than `node`
    is_loopback: bool = False  # whether the client is on the same host as `node`

    cache_policy = CachePolicy(outlasts_servers=True, is_stored=True)
    authorize = any_token
    visible = unfiltered

    @override
    def listed_prefixes(self) -> list[bytes]:
        return Selection(self.app, self.profiles).prefixes

    @override
    def run_as(self, permissions: Permissions, reader: Reader) -> tuple[int, Served]:
        # "default" needs no permission of its own: some clients always have to name a profile.
        named = (profile for profile in self.profiles if profile != DEFAULT)
        if denial := _denial(
            permissions, (prefix_of(self.app, profile) for profile in ("", *named))
        ):
            return 0, denial
        current = served_release_of(reader, self.app)
        activity = activity_of(reader, self.app)
        floor = last_indexes(reader).restore_index  # a restore may change the number of the release
        index = max(served_index(reader, current), activity.modify_index, floor)
        pin = self.pin or self._pin_of(reader, activity)
        number, canary, pins = choose_release(current, activity, floor, pin)
        is_canary = canary is not None
        revision = revision_of(reader, current) if canary is None else get_revision(reader, canary)
        if error := other_name_error(permissions, reader, current, self._spring_files(revision)):
            return 0, Served(status=403, problem=error)
        unused = UnusedProfiles(
            self.app, revision, partial(would_read_profile, permissions, self.app)
        )
        if refusal := unused.refusal(self.profiles):
            response = Served(status=422, problem=refusal)
        else:
            response = self._find(permissions, reader, revision, current.repository)
        tried = get_rollout(reader, self.app, number) if is_canary else None
        served = replace(
            response,
            warning="" if response.problem else unused.warning(self.profiles),
            pinned={} if self.instance else {group.number: group.hashes for group in pins},
            release=number,
            files_release=(tried or current).files_number,
            needs_report=lacks_approval(revision, self.profiles),
            repository=current.repository,
            is_canary=is_canary,
            # 0 for other instances during a rollout, so that its steps wake only the canaries.
            release_index=index if is_canary or not current.rollout else 0,
        )
        return max([index, *bucket_indexes(reader, self._buckets)]), served

    @override
    def topics(self, reader: Reader) -> tuple[Topic, ...]:
        current = served_release_of(reader, self.app)
        served = served_topics(current)
        if self.file:  # the profiles of other applications decide who may read it
            served += (head_topic(current.repository),)
        # The claims also decide about `other_name_error`.
        served = tuple(dict.fromkeys((*served, CLAIMS_TOPIC)))
        return (*served, pins_topic(self.app), *map(bucket_topic, self._buckets))

    @property
    def _buckets(self) -> list[int]:
        return [bucket_of(self.instance)] if self.is_node_guessed else []

    def _pin_of(self, reader: Reader, activity: Activity) -> int:
        """Return the release that a rollout has given this instance, or 0.

        If the node is only a guess, all instances with this id must have the same release.
        """
        wanted = fold(self.instance)
        canaries = (
            CANARIES.get(reader, *at, self.app) for at in activity.places if at[1] == wanted
        )
        same = [canary for canary in canaries if canary and canary.instance.follows]
        numbers = {fold(canary.instance.node): canary.number for canary in same}
        if fold(self.node) in numbers or not (same and self.is_node_guessed):
            return numbers.get(fold(self.node), 0)
        services = sorted({self.app, *(canary.instance.service for canary in same)})
        instances = (
            service for name in services for service in with_ids(reader, [self.instance], name)
        )
        meant = {
            numbers.get(fold(service.node), 0)
            for service in instances
            if not (self.is_loopback and is_on_other_host(reader, service, self.node))
        }
        return meant.pop() if len(meant) == 1 else 0

    def _spring_files(self, revision: Revision) -> Iterator[File]:
        """Yield the files that the answer is made of, if the repository has Spring's layout."""
        content = revision.content
        if not content.prefers_first_file:
            return
        if not self.file:
            active = content.positions(self.profiles)
            yield from (file for file in content.files if file.profile in active)
        elif file := find_named(content, self.app, self.profiles, self.file):
            yield file

    def _find(
        self, permissions: Permissions, reader: Reader, revision: Revision, repository: str
    ) -> Served:
        if text := unconfigured_text(self.app, revision.content):
            return _missing(text)
        if self.file:
            return self._file(permissions, reader, revision, repository)
        if errors := revision.content.errors_for(self.profiles):
            return Served(status=422, problem=errors[0])
        # Build the sources with digests in place of the documents, so that hashing them is cheap.
        hashed = revision.sources(self.profiles, str.encode)
        schemas = revision.read_schemas(self.profiles, str.encode)

        def loaded(source: Source) -> Source:
            return replace(source, document=packed_object(reader, source.document.decode()))

        return Served(
            sources=tuple(map(loaded, hashed)),
            schemas=tuple(map(loaded, schemas)),
            digest=digest_of(msgspec.msgpack.encode(hashed + schemas)),
        )

    def _file(
        self, permissions: Permissions, reader: Reader, revision: Revision, repository: str
    ) -> Served:
        content = revision.content
        if (file := find_named(content, self.app, self.profiles, self.file)) is None:
            return _missing(missing_text(content, self.app, self.file))
        # A settings file may contain sections for any profile, so fetching it needs read on the
        # whole application.
        if file.role != "whole" and (denial := _denial(permissions, [folder_of(self.app)])):
            return denial
        if denial := self._variant_denial(permissions, reader, revision, repository, file):
            return denial
        if refusal := file_refusal(content, file, self.app, self.profiles, self.file):
            return Served(status=422, problem=refusal)
        return Served(file=packed_object(reader, file.digest), digest=file.digest)

    def _variant_denial(
        self,
        permissions: Permissions,
        reader: Reader,
        revision: Revision,
        repository: str,
        file: File,
    ) -> Served | None:
        """`nginx-prod.conf` beside `nginx.conf` is for `prod`, even if only others have `prod`."""
        hidden = {
            profile
            for profile in variant_profiles(revision.content, file)
            if not would_read_profile(permissions, self.app, profile)
        }
        if hidden:
            hidden &= {*revision.profiles, *head_of(reader, repository).profiles} - {DEFAULT}
        return _denial(permissions, (prefix_of(self.app, profile) for profile in sorted(hidden)))


class ListWholeFiles(ReadSources, tag="config-whole-files", frozen=True, kw_only=True):
    """Returns the files that the reader can fetch by name, without their content."""

    level = 7
    cache_policy = CachePolicy(is_untracked=lambda query: True)

    @override
    def _find(
        self, permissions: Permissions, reader: Reader, revision: Revision, repository: str
    ) -> Served:
        denial = partial(self._variant_denial, permissions, reader, revision, repository)
        files = revision.content.whole_files(self.profiles)
        return Served(whole_files={name: file for name, file in files.items() if not denial(file)})


def _missing(problem: str) -> Served:
    return Served(status=404, problem=problem)


def _denial(permissions: Permissions, prefixes: Iterable[bytes]) -> Served | None:
    for prefix in prefixes:
        if not may_read(permissions, prefix):
            text = f"Permission denied: the token may not read all keys under {prefix.decode()}"
            return Served(status=403, problem=text)
    return None
