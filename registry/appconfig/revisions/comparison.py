"""Merges and validates one application before and after a release.

The functions run in the sandbox, and only there import parsers.
"""

import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from itertools import chain, islice
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from registry.appconfig.documents.sources import Source
from registry.appconfig.files.profile_selection import DEFAULT, Content, FileLevels
from registry.appconfig.files.rollout_strategy import EACH_PROFILE
from registry.appconfig.revisions import gaps
from registry.appconfig.revisions.profile_refusals import approved_sets
from registry.appconfig.revisions.revision import Override, Profiles, Revision, label_of
from registry.errors import InvalidInput
from registry.values.fields.levels import Since

if TYPE_CHECKING:
    from registry.appconfig.documents.configuration import Configuration, Setting
    from registry.appconfig.documents.schema_gaps import Gap
    from registry.appconfig.documents.schema_violations import Mismatch

#: The size limit for the list of changes in a plan. A change to a shared file is listed, and
#: counted, once for each application and profile that it affects.
CHANGES_BYTES_MAX: Final = 2 << 20
_ROW_BYTES: Final = 64
#: The most errors, and the most warnings, that are listed for one application.
ERRORS_MAX: Final = 10
#: Instances report their active profiles. At most this many distinct sets of profiles are compared
#: for one application; the configuration of any further set is assumed to have changed.
REPORTED_MAX: Final = 64
#: Enough for one set of profiles: the old and the new revision, each with and without overrides.
_MERGES_KEPT: Final = 4


class RevisionPair(msgspec.Struct, frozen=True):
    """All that is needed to compare two revisions of an application."""

    app: str
    old: Revision
    new: Revision
    objects: dict[str, bytes]  # the compressed documents and schemas of both revisions
    secrets: dict[str, str] = {}  # id -> plain value of each new secret, for schema validation
    reported: list[Profiles] = []  # the sets of profiles that the application's instances run with
    withdrawn: dict[int, tuple[int, ...]] = {}  # unused; a field that was sent must stay
    exempt: Annotated[tuple[bool, bool] | None, Since(4)] = None  # unused too
    levels: Annotated[FileLevels | None, Since(5)] = None  # unused too


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The change of one setting. A value is JSON, empty for a secret, or None if absent."""

    application: str  # "" if the change is listed for a file instead of an application
    path: str  # the changed file, if `application` is ""
    profile: str  # "default" for a change without a profile
    name: str
    old: bytes | None
    new: bytes | None


class Comparison(msgspec.Struct):
    room_bytes: int  # the space left for further changes; negative if some are left out
    changes: list[Change] = []
    #: Problems that the release adds. `override_errors` appear only with the overrides applied.
    errors: list[str] = []
    override_errors: list[str] = []
    warnings: list[str] = []
    gaps: list[str] = []  # says which reads fail, because a required value is missing
    #: The errors about gaps that would open for a running instance. They are among `errors`.
    refusals: list[str] = []
    #: Whether a running instance is served although it lacks a value, and would now be refused.
    ends_served_gap: bool = False
    emptied: list[str] = []  # the profiles whose configuration the new files leave empty
    #: "PROFILE NAME" -> new value in the files, for each changed setting that an override hides.
    hidden: dict[str, bytes | None] = {}
    changed: list[Profiles] = []
    unchanged: list[Profiles] = []


def needed_objects(*revisions: Revision) -> set[str]:
    """Return the digests of the documents and schemas needed to merge and validate `revisions`."""
    schemas = {file.digest for revision in revisions for file in revision.content.schemas}
    return schemas | {layer.digest for revision in revisions for layer in revision.content.layers}


def size_bytes_of(change: Change) -> int:
    return _ROW_BYTES + len(msgspec.msgpack.encode(change))


class Result(NamedTuple):
    """The configuration that is served for one set of profiles."""

    configuration: Configuration
    files: dict[str, str]  # name -> digest of each file that is served unparsed
    error: str  # why the sources cannot be merged
    is_served: bool

    @property
    def identity(self) -> object:
        return self.configuration.digest, self.files, bool(self.error), self.is_served

    @property
    def is_empty(self) -> bool:
        return not (self.configuration.nodes or self.files)

    def values(self) -> dict[str, object]:
        """Map each setting to its encoded value, and each unparsed file to its digest."""
        settings = self.configuration.settings()
        values: dict[str, object] = {name: setting.identity for name, setting in settings.items()}
        return values | {f"\0{name}": digest for name, digest in self.files.items()}


class Merger:
    """Merges revisions from the objects of a pair."""

    def __init__(self, pair: RevisionPair) -> None:
        from registry.appconfig.documents.configuration import merge

        self._secrets = pair.secrets
        self._merge = lru_cache(_MERGES_KEPT)(merge)
        self.read = cache(lambda digest: zlib.decompress(pair.objects[digest]))
        self._of_files: dict[tuple[Content, Profiles], Result] = {}
        self._problems: dict[tuple[Revision, Profiles], list[Mismatch]] = {}

    def files_alone(self, revision: Revision, profiles: Profiles) -> Result:
        key = revision.content, profiles
        if (result := self._of_files.get(key)) is None:
            result = self._of_files[key] = self.result(Revision(revision.content), profiles)
        return result

    def sources(self, revision: Revision, profiles: Profiles) -> list[Source]:
        """Return what is merged for these profiles, with the values of new secrets."""
        sources = revision.sources(profiles, self.read)
        return [
            replace(source, value=self._secrets.get(source.secret, source.value))
            for source in sources
        ]

    def result(self, revision: Revision, profiles: Profiles) -> Result:
        is_served = bool(revision.content.files)
        files = {name: file.digest for name, file in revision.content.whole_files(profiles).items()}
        try:
            return Result(
                self._merge(tuple(self.sources(revision, profiles))), files, "", is_served
            )
        except InvalidInput as error:
            return Result(self._merge(()), files, str(error), is_served)

    def problems(self, revision: Revision, profiles: Profiles) -> list[Mismatch]:
        """Return the merge error of a configuration, or else its schema errors."""
        from registry.appconfig.documents.schema_violations import Mismatch, mismatches

        if (key := (revision, profiles)) not in self._problems:
            result = self.result(revision, profiles)
            schemas = {file.path: self.read(file.digest) for file in revision.content.schemas}
            self._problems[key] = (
                [Mismatch(result.error)]
                if result.error
                else mismatches(schemas, result.configuration)
            )
        return self._problems[key]

    def errors(self, revision: Revision, profiles: Profiles) -> list[Mismatch]:
        """Return the problems of a configuration, except for the gaps that a release may leave."""
        problems = self.problems(revision, profiles)
        if not revision.refuses_gaps:
            return problems
        plain = {gap for gap in gaps.gaps_in(problems) if not gap.is_secret}
        if plain and not profiles and (others := _released_profiles(revision)):
            plain &= {
                gap for other in others for gap in gaps.gaps_in(self.problems(revision, other))
            }
        return [problem for problem in problems if not problem.gaps or plain & {*problem.gaps}]

    def file_value(self, revision: Revision, profiles: Profiles, name: str) -> bytes | None:
        """Return a setting's JSON value in the files, ignoring overrides; None if it has none."""
        from registry.appconfig.documents.layers import ABSENT
        from registry.appconfig.documents.values import json_of

        with suppress(InvalidInput):
            value = self.files_alone(revision, profiles).configuration.layers.find(name)
            return None if value is ABSENT else json_of(value)
        return None


def configurations(revision: Revision) -> list[Profiles]:
    """Return the profile sets to check: each profile alone, and the empty set.

    The empty set is left out if there are profiles but no default layer.
    """
    if not revision.content.files:
        return []
    single: list[Profiles] = [(name,) for name in revision.profiles]
    return [(), *single] if revision.content.select(()) or not single else single


def _released_profiles(revision: Revision) -> list[Profiles]:
    """Return each profile alone, except those that select a file which git ignores."""
    return [(name,) for name in revision.profiles if not revision.content.selects_local([name])]


def _combinations(pair: RevisionPair) -> list[Profiles]:
    """The sets of profiles that activate a changed document, such as "eu & prod"."""
    old, new = (
        {layer for layer in revision.content.layers if layer.needs}
        for revision in (pair.old, pair.new)
    )
    names = (sorted({layer.profile, *layer.needs} - {"", DEFAULT}) for layer in old ^ new)
    return sorted({tuple(profiles) for profiles in names if len(profiles) > 1})


def _readers_of(revision: Revision, override: Override) -> list[Profiles]:
    """Return the profile sets, each of at most one profile, that an override applies to."""
    if not override.profile:
        return [(), *((name,) for name in revision.profiles)]
    names = override.profile, *revision.content.activators(override.profile)
    return [(name,) if name else () for name in names]


def readers_with(
    revision: Revision, override: Override, reported: list[Profiles]
) -> list[Profiles]:
    """Return the sets of profiles that an override applies to, with the reported sets."""
    own = (
        profiles
        for profiles in reported
        if override.profile in revision.content.positions(profiles)
    )
    return list(dict.fromkeys((*_readers_of(revision, override), *own)))


def compare(pair: RevisionPair, room_bytes: int, errors_max: int = ERRORS_MAX) -> Comparison:
    """Compare the old and new revision for each set of profiles. Return changes and new errors."""
    merger = Merger(pair)
    comparison = Comparison(room_bytes)
    validated = configurations(pair.new)
    left: dict[Profiles, list[Gap]] = {}
    listed = dict.fromkeys((*validated, *configurations(pair.old), *_combinations(pair)))
    for profiles in listed | dict.fromkeys([(), *pair.reported]):
        if _inputs(pair.old, profiles) == _inputs(pair.new, profiles):
            comparison.unchanged.append(profiles)
            continue
        old = merger.result(pair.old, profiles)
        new = merger.result(pair.new, profiles)
        changes = _changed_settings(old.configuration, new.configuration)
        first = list(islice(changes, 1))  # it spares the digests
        is_changed = bool(first) or old.identity != new.identity
        (comparison.changed if is_changed else comparison.unchanged).append(profiles)
        if is_changed and (profiles in listed or len(profiles) > 1):
            _add_changes(comparison, pair.app, profiles, chain(first, changes))
        if is_changed and profiles in listed and _is_emptied(merger, pair, profiles, new):
            comparison.emptied.append(f"profile {label_of(*profiles)}")
        is_validated = profiles in validated and not pair.new.content.selects_local(profiles)
        if is_validated:
            _add_problems(comparison, merger, pair, profiles, is_mergeable=not new.error)
            comparison.warnings += _override_warnings(
                profiles, old.configuration, new.configuration
            )
        if pair.new.refuses_gaps and (is_validated or profiles in pair.reported):
            left[profiles] = gaps.gaps_in(merger.problems(pair.new, profiles))
            if left[profiles] and profiles in pair.reported:
                _add_refusal(comparison, merger, pair, profiles)
    if not comparison.errors:
        comparison.gaps = list(islice(gaps.plan_lines(left), errors_max))
    comparison.hidden = dict(_hidden_changes(merger, pair))
    for texts in comparison.errors, comparison.override_errors, comparison.warnings:
        del texts[errors_max:]
    return comparison


def _inputs(revision: Revision, profiles: Profiles) -> object:
    """Return all that the configuration of these profiles and its problems depend on."""
    content = revision.content
    whole = content.whole_files(profiles)
    # Without a profile, a value may be missing only if there are profiles that set it.
    gap_rules = revision.refuses_gaps and (True, bool(profiles or _released_profiles(revision)))
    return revision.select(profiles), whole, content.schemas, bool(content.files), gap_rules


def _is_emptied(merger: Merger, pair: RevisionPair, profiles: Profiles, new: Result) -> bool:
    """Whether the new files alone give these profiles nothing, although the old files did."""
    sources = new.configuration.sources
    has_values = any(sources[node.layer].document for node in new.configuration.nodes)
    if has_values or pair.old.content == pair.new.content:
        return False
    before, after = (merger.files_alone(revision, profiles) for revision in (pair.old, pair.new))
    return after.is_empty and not before.is_empty


def _changed_settings(
    old: Configuration, new: Configuration
) -> Iterator[tuple[str, Setting | None, Setting | None]]:
    for name, before, after in new.differences(old):
        first = old.setting(before) if before else None
        second = new.setting(after) if after else None
        if (first and first.identity) != (second and second.identity):
            yield name, first, second


def _add_changes(
    comparison: Comparison,
    app: str,
    profiles: Profiles,
    changes: Iterable[tuple[str, Setting | None, Setting | None]],
) -> None:
    for name, first, second in changes:
        change = Change(app, "", label_of(*profiles), name, _shown(first), _shown(second))
        comparison.room_bytes -= size_bytes_of(change)
        if comparison.room_bytes < 0:
            return
        comparison.changes.append(change)


def _shown(setting: Setting | None) -> bytes | None:
    return None if setting is None else b"" if setting.is_secret else setting.json


def _add_problems(
    comparison: Comparison,
    merger: Merger,
    pair: RevisionPair,
    profiles: Profiles,
    *,
    is_mergeable: bool,
) -> None:
    """Add the merge and schema errors that the old revision did not have.

    Existing errors are tolerated, so that an application can be repaired step by step.
    """
    if not (problems := merger.errors(pair.new, profiles)):
        return
    known = set(merger.errors(pair.old, profiles) if pair.old.content.files else ())
    of_files = {problem.text for problem in merger.problems(Revision(pair.new.content), profiles)}
    for problem in (problem for problem in problems if problem not in known):
        fails_reads = not is_mergeable or (problem.gaps and pair.new.refuses_gaps)
        is_error = fails_reads or problem.text in of_files
        text = gaps.missing_text(problem) if problem.gaps else problem.text
        texts = comparison.errors if is_error else comparison.override_errors
        texts.append(f"profile {label_of(*profiles)}: {text}")


def _add_refusal(
    comparison: Comparison, merger: Merger, pair: RevisionPair, profiles: Profiles
) -> None:
    """Add what follows from the gaps of a set of profiles that an instance reports."""
    known = {gap.name for gap in gaps.gaps_in(merger.problems(pair.old, profiles))}
    problems = merger.problems(pair.new, profiles)
    if opened := [gap for gap in gaps.gaps_in(problems) if gap.name not in known]:
        text = f"profile {label_of(*profiles)}: {gaps.running_text(opened)}"
        comparison.refusals.append(text)
        comparison.errors.append(text)
    elif not pair.old.refuses_gaps:
        comparison.ends_served_gap = True


def _override_warnings(profiles: Profiles, old: Configuration, new: Configuration) -> Iterator[str]:
    from registry.appconfig.documents.configuration import displaced

    where = f"in the profile {label_of(*profiles)}"
    for name in displaced(old, new):
        yield f"{where}, the override of {name} now applies to another item of its list"


def _hidden_changes(merger: Merger, pair: RevisionPair) -> Iterator[tuple[str, bytes | None]]:
    before, after = pair.old.content, pair.new.content
    has_other_files = cache(lambda profiles: before.select(profiles) != after.select(profiles))
    for override in (override for override in pair.new.overrides if not override.secret):
        for profiles in filter(has_other_files, _readers_of(pair.new, override)):
            old, new = (
                merger.file_value(revision, profiles, override.name)
                for revision in (pair.old, pair.new)
            )
            if old != new:
                yield f"{label_of(override.profile)} {override.name}", new
                break


def file_values(pair: RevisionPair) -> list[bytes | None]:
    """For each override of the new revision, return the value in the files that it replaces."""
    merger = Merger(pair)

    def value(override: Override) -> bytes | None:
        readers = _readers_of(pair.new, override)
        values = (merger.file_value(pair.new, profiles, override.name) for profiles in readers)
        return next(filter(None, values), None)

    return list(map(value, pair.new.overrides))


def needs_approval(pair: RevisionPair) -> bool:
    """Whether the release changes the approval policy, or a configuration that it protects.

    `pair.reported` has the further sets of profiles that it protects.
    """
    policy = pair.new.content.approval
    merger = Merger(pair)
    if set(policy) != set(pair.old.content.approval) or EACH_PROFILE in policy:
        return True
    listed = dict.fromkeys((*approved_sets(pair.new.content), *pair.reported))

    def guarded(revision: Revision, profiles: Profiles) -> object:
        # Include hidden secrets, and the values that secrets hide. A rollback needs no approval,
        # and combines the present secrets with earlier files and overrides.
        active = revision.content.positions(profiles)
        secrets = {
            override.secret
            for override in revision.overrides
            if override.secret and override.profile in active
        }
        plain = replace(
            revision,
            overrides=tuple(override for override in revision.overrides if not override.secret),
        )
        return secrets, [merger.result(variant, profiles).identity for variant in (revision, plain)]

    return any(guarded(pair.old, profiles) != guarded(pair.new, profiles) for profiles in listed)


def differs(pair: RevisionPair) -> bool:
    """Whether the files' values or the plain overrides differ for a reported set of profiles.

    Without reports, any profile counts.
    """
    merger = Merger(pair)

    def seen(revision: Revision, profiles: Profiles) -> object:
        active = revision.content.positions(profiles)
        plain = (
            override
            for override in revision.overrides
            if not override.secret and override.profile in active
        )
        files = merger.files_alone(revision, profiles)
        return files.identity, {override.target: override.value for override in plain}

    return any(
        seen(pair.old, profiles) != seen(pair.new, profiles)
        for profiles in profiles_to_compare(pair)
    )


def profiles_to_compare(pair: RevisionPair) -> Iterable[Profiles]:
    possible = {(), *configurations(pair.old), *configurations(pair.new), *_combinations(pair)}
    return pair.reported or possible
