"""A whole parsed directory. Stored releases use these types, so this module imports no parser."""

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.files.paths import Place, stem_of
from registry.appconfig.files.profile_conditions import ALWAYS, Condition, joined_groups
from registry.appconfig.files.profile_selection import DEFAULT, Content, File, Layer, is_name
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.errors import InvalidInput
from registry.values.fields.levels import Since

#: As a claim, "*" covers all application names. In Spring's layout, a client that asks as the
#: application "*" can fetch every file unparsed.
ANY: Final = "*"
#: The limit on one application's files, layers, and profiles named in conditions and groups. It
#: exists because servers select an application's layers on the event loop.
ENTRIES_PER_APPLICATION_MAX: Final = 2000
IMPORT_DEPTH_MAX: Final = 16
#: The lowest rank of `db-prod.yml` if a base file imports `db.yml`. In Spring, such a variant
#: overrides both the base files (rank 0) and the profile files (rank 1).
_IMPORTED_VARIANT_RANK: Final = 2


class Part(msgspec.Struct, frozen=True, omit_defaults=True):
    """A document or a section of a file."""

    digest: str
    conditions: tuple[Condition, ...] = ALWAYS
    section: str = ""  # the profile that the section is for
    is_on_top: bool = False  # True for the section `global`, which overrides the profiles' sections
    groups: dict[str, list[str]] = {}
    #: (path, profile) of each file that `spring.config.import` adds, lowest precedence first.
    imports: tuple[tuple[str, str], ...] = ()


class Tree(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, dict=True):
    """The files of a repository, and which of them apply to each application."""

    claims: tuple[str, ...] = ()  # its applications: sorted names, or prefixes such as web-*
    applications: tuple[str, ...] = ()  # the applications named by the layout or the manifest
    stopped_names: tuple[str, ...] = ()  # applications with a broken file; "*" means all
    is_spring: bool = False
    by_path: dict[str, File] = {}
    parsed: dict[str, tuple[Part, ...]] = {}  # path -> the file's documents or sections
    places: tuple[Place, ...] = ()  # the uses of all files, lowest precedence first
    #: For each application, the indexes of its `places`. The key "" applies to all applications.
    positions: dict[str, tuple[int, ...]] = {}
    #: The rollout strategy and the approval policy of each application. The key "" is the default.
    policies: dict[str, tuple[RolloutStrategy, tuple[str, ...]]] = {}
    listed_profiles: Annotated[tuple[str, ...], Since(7)] = ()  # `profiles` of the manifest

    @property
    def files(self) -> tuple[File, ...]:
        """All stored files, the manifest too."""
        return tuple(self.by_path.values())

    @property
    def parts(self) -> list[str]:
        """Return the digests of the files and documents that the tree refers to."""
        documents = {part.digest for parts in self.parsed.values() for part in parts}
        return sorted(documents.union(each.digest for each in self.by_path.values()))

    @property
    def profiles(self) -> set[str]:
        """The profiles that the manifest lists, or that the path of a file names."""
        return {*self.listed_profiles, *(each.profile for each in self.places)} - {""}

    @property
    def broken_applications(self) -> list[str]:
        """The claimed names that select a broken file."""
        return [name for name in self.stopped_names if is_name(name) and self.is_claimed(name)]

    def is_claimed(self, name: str) -> bool:
        names, prefixes = self._claimed
        return name in names or name.startswith(prefixes)

    @cached_property
    def _claimed(self) -> tuple[frozenset[str], tuple[str, ...]]:
        return frozenset(self.claims), tuple(it[:-1] for it in self.claims if it.endswith(ANY))

    def content_of(self, name: str) -> Content:
        """Return an application's files and layers; empty if the tree does not claim it."""
        return self.selectable(name) if self.is_claimed(name) else Content()

    def selectable(self, name: str) -> Content:
        """Return the files and layers for the application `name`, even if it is not claimed.

        Raises `InvalidInput` if there are too many. That cannot happen for a tree from
        `read_directory`, which has checked the limits.
        """
        positions = {*self.positions.get("", ()), *self.positions.get(name, ())}
        places = [self.places[at] for at in sorted(positions)]
        values = sorted((it for it in places if it.role == "values"), key=lambda it: it.rank)
        steps = _Imports(self.parsed).steps(values)
        parts = [(place, part) for place, part in steps if part]
        groups = joined_groups(
            part.groups for place, part in parts if _is_unconditional(place, part)
        )
        layers = _limited(each for place, part in parts for each in _layers(place, part, groups))
        # Renumber the ranks from 0, so that adding a rule for another application does not change
        # this application's content.
        ranks = {rank: at for at, rank in enumerate(sorted({each.rank for each in layers}))}
        files = map(self._file, [*places, *(place for place, _ in steps)])
        strategy, approval = self.policies.get(name) or self.policies.get(
            "", (RolloutStrategy(), ())
        )
        return Content(
            files=tuple(dict.fromkeys(files)),
            layers=tuple(replace(each, rank=ranks[each.rank]) for each in layers),
            strategy=strategy,
            approval=approval,
            prefers_first_file=self.is_spring,
            groups=tuple(groups.items()),
            listed_profiles=() if self.is_spring else self.listed_profiles,
        )

    def _file(self, place: Place) -> File:
        stored = self.by_path[place.path]
        return replace(
            stored,
            role=place.role,
            name=place.name,
            profile="" if place.profile == DEFAULT else place.profile,
            priority=place.priority,
            error=place.error or (stored.error if place.role == "values" else ""),
        )


class Released(msgspec.Struct, frozen=True):
    """What a repository's released files say about its layout."""

    is_spring: bool = False
    in_folders: frozenset[str] = frozenset()  # the paths that are used as in the folder layout

    @classmethod
    def outside_spring(cls, uses: Iterable[Place | File]) -> Released:
        paths = (
            each.path
            for each in uses
            if "/" in each.path
            and (each.role != "values" or stem_of(each.path) == (each.profile or DEFAULT))
        )
        return cls(in_folders=frozenset(paths))


UNRELEASED: Final = Released()


class _Imports:
    """Follows `spring.config.import` for one application. As in Spring, a file is read once."""

    def __init__(self, parsed: Mapping[str, tuple[Part, ...]]) -> None:
        self._parsed = parsed
        self._loaded: set[str] = set()
        #: Files that are imported unconditionally. Spring reads them before it knows the active
        #: profiles, and ignores a second import from a profile's document.
        self._early: set[str] = set()
        #: (importing file, imported path without suffix) -> the rank of the imported file's profile
        #: variants, such as `db-prod.yml`. A higher rank overrides a lower rank.
        self._ranks: dict[tuple[str, str], int] = {}

    def steps(self, places: Sequence[Place]) -> list[tuple[Place, Part | None]]:
        """List (place, document) for each document, followed by the documents that it imports.

        A file that could not be parsed appears as (place, None).
        """
        self._loaded = {each.path for each in places if not each.profile}
        steps = _limited(each for place in places for each in self._walk(place, ()))
        for place, part in steps:
            if part and _is_unconditional(place, part):
                self._early.update(path for path, _ in part.imports)
        if not self._early:
            return steps
        return _limited(each for place in places for each in self._walk(place, ()))

    def _walk(self, place: Place, outer: tuple[str, ...]) -> Iterator[tuple[Place, Part | None]]:
        chain = (*outer, place.path)
        if len(chain) > IMPORT_DEPTH_MAX:
            raise InvalidInput(f"imports are nested deeper than {IMPORT_DEPTH_MAX}")
        if place.path not in self._parsed:
            yield place, None
        for part in self._parsed.get(place.path, ()):
            yield place, part
            for (path, profile), condition in itertools.product(part.imports, part.conditions):
                is_late = path in self._early and not _is_unconditional(place, part)
                if not (is_late or path in self._loaded or path in chain):
                    yield from self._walk(self._imported(path, profile, place, condition), chain)

    def _imported(self, path: str, profile: str, importer: Place, condition: Condition) -> Place:
        """Follow one import. The imported file inherits the condition of the importing document."""
        slot = importer.profile
        rank = importer.rank
        if profile and rank == 0:
            key = importer.path, path.rpartition(f"-{profile}.")[0]
            slot = profile
            rank = self._ranks.setdefault(key, _IMPORTED_VARIANT_RANK + len(self._ranks))
        return Place(
            path=path,
            profile=slot,
            needs=(importer.profile, *importer.needs, *condition.needs, profile),
            unless=(*importer.unless, *condition.unless),
            rank=rank,
        )


def _is_unconditional(place: Place, part: Part) -> bool:
    return place.is_for_all and part.conditions == ALWAYS


def too_many_entries() -> InvalidInput:
    return InvalidInput(f"over {ENTRIES_PER_APPLICATION_MAX} files and layers: use fewer profiles")


def _limited[Entry](entries: Iterator[Entry]) -> list[Entry]:
    found = list(itertools.islice(entries, ENTRIES_PER_APPLICATION_MAX + 1))
    if len(found) > ENTRIES_PER_APPLICATION_MAX:
        raise too_many_entries()
    return found


def _layers(place: Place, part: Part, groups: Mapping[str, Sequence[str]]) -> Iterator[Layer]:
    """Yield a document's layers: one for each profile or profile group that activates it."""
    for condition in part.conditions:
        needs = list(dict.fromkeys(filter(None, (place.profile, *place.needs, *condition.needs))))
        first = next((each for each in needs if each != DEFAULT), "")
        through = [first, *(group for group, members in groups.items() if first in members)]
        for profile in [""] if "" in through or DEFAULT in through else through:
            yield Layer(
                path=place.path,
                digest=part.digest,
                profile=profile,
                needs=tuple(each for each in needs if each != profile),
                unless=(*place.unless, *condition.unless),
                rank=place.rank + part.is_on_top,
                slot=place.profile or part.section,
            )
