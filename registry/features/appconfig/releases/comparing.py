"""Merges and validates one application before and after a release.

The functions run in the sandbox, and only there import parsers.
"""

from __future__ import annotations

import hashlib
import heapq
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from registry.errors import InvalidInput
from registry.features.appconfig.files.content import DEFAULT, SHARED
from registry.features.appconfig.releases.proposals import Assignment, Change
from registry.features.appconfig.rollouts.records import Variant
from registry.features.appconfig.store.revisions import EMPTY, Revision, Scope, sources_of

if TYPE_CHECKING:
    from registry.features.appconfig.documents.merging import Configuration, Setting

    _Difference = tuple[str, Setting | None, Setting | None]

#: The size of the listed changes of a plan. One of `_shared` appears for each configuration.
CHANGES_BYTES_MAX: Final = 2 << 20
_ROW_BYTES: Final = 64
ERRORS_MAX: Final = 10
WARNINGS_MAX: Final = 5  # of one kind, for one application
#: The reported variants of one application that are merged. Others count as changed.
VARIANTS_MAX: Final = 64

#: Deleting fewer values of a profile is no reason to refuse, unless they are all that it has.
_MANY_DELETED: Final = 3

_FINGERPRINTS_MAX: Final = 32

#: That of `_shared`, then the application's.
Revisions = dict[str, Revision]


class Case(msgspec.Struct, frozen=True):
    """All that is needed to compare an application, or `_shared` alone."""

    app: str
    old: Revisions
    new: Revisions
    objects: dict[str, bytes]  # their documents and schemas, compressed
    secrets: dict[str, str] = {}  # the values of new secrets, so that they are validated once
    variants: list[Variant] = []  # that its instances report
    withdrawn: dict[int, tuple[int, ...]] = {}  # fingerprints, by the number of their release
    #: In a rollback: what was served at the time to which it returns.
    former: Revisions = {}

    @property
    def overridden(self) -> tuple[str, ...]:
        return tuple(sorted({*self.old[self.app].instances, *self.new[self.app].instances}))


class Comparison(msgspec.Struct):
    room_bytes: int  # left for further changes; negative if some are left out
    changes: list[Change] = []
    errors: list[str] = []
    deletions: list[str] = []  # errors too, unless deleting is allowed
    covered: list[str] = []  # warnings about new overrides and secrets that have no effect
    broken: list[str] = []  # warnings about combinations of profiles whose reads begin to fail
    #: Each profile alone, each instance with an override, and the variants of the case.
    changed: list[Variant] = []
    unchanged: list[Variant] = []
    uncovered: list[Variant] = []  # a rollback gives them a new value, or makes their reads fail
    fingerprints: tuple[int, ...] = ()  # a sample of those of its changes
    repeated: list[int] = []  # the withdrawn releases whose changes it all has


def needed_objects(*revisions: Revision) -> set[str]:
    """The digests for `Case.objects`."""
    schemas = {each.content.schema.digest for each in revisions if each.content.schema}
    return schemas | {layer.digest for each in revisions for layer in each.content.layers}


class _Merger:
    def __init__(self, case: Case) -> None:
        self._case = case
        self.read = cache(lambda digest: zlib.decompress(case.objects[digest]))

    def merged(self, revisions: Revisions, scope: Scope, *, resolves: bool = True) -> Configuration:
        """`_shared` alone is never resolved: it may refer to names of the applications."""
        from registry.features.appconfig.documents.merging import merge

        profiles, secrets = _variant(scope).profiles, self._case.secrets
        sources = [
            replace(
                each,
                value=secrets.get(each.secret, each.value),
                has_references=each.has_references and resolves and scope.owner != SHARED,
            )
            for _, each in sources_of(revisions, profiles, scope.instance, self.read)
        ]
        return merge(sources if revisions[scope.owner] != EMPTY else [])

    def attempt(self, revisions: Revisions, scope: Scope) -> tuple[Configuration, list[str]]:
        """The configuration, unresolved if need be, and why it cannot be served."""
        try:
            return self.merged(revisions, scope), []
        except InvalidInput as error:
            try:
                return self.merged(revisions, scope, resolves=False), [str(error)]
            except InvalidInput:
                return self.merged({scope.owner: EMPTY}, scope), [str(error)]

    def violations(self, revisions: Revisions, configuration: Configuration) -> Iterator[str]:
        from registry.features.appconfig.documents.schemas import violations

        for file in filter(None, (each.content.schema for each in revisions.values())):
            try:
                found = violations(self.read(file.digest), configuration)
            except InvalidInput as error:
                yield f"{file.path} is not a schema: {error}"
            else:
                is_complete = self._case.app != SHARED
                yield from (f"does not match {file.path}: {each}" for each in found if is_complete)

    def problems(self, revisions: Revisions, scope: Scope) -> list[str]:
        configuration, errors = self.attempt(revisions, scope)
        return errors or list(self.violations(revisions, configuration))


def _variant(scope: Scope) -> Variant:
    """In this module, the profile of a scope may be several with commas."""
    return Variant(tuple(filter(None, scope.profile.split(","))), scope.instance)


def _scopes(app: str, revisions: Revisions) -> list[Scope]:
    """The configurations of an application. Without a default layer, it needs a profile."""
    own = revisions[app]
    if own == EMPTY:
        return []
    profiles = own.profiles
    if own.content.select(()) or not profiles or app == SHARED:
        profiles = sorted({"", *profiles, *revisions.get(SHARED, EMPTY).profiles})
    instances = [Scope(app, instance=name) for name in own.instances]
    return [Scope(app, name) for name in profiles] + instances


def _combinations(case: Case) -> list[Scope]:
    """The profile combinations that activate a changed document, such as "eu & prod"."""
    old, new = (
        {layer for each in revisions.values() for layer in each.content.layers if layer.needs}
        for revisions in (case.old, case.new)
    )
    names = (sorted({each.profile, *each.needs} - {"", DEFAULT}) for each in old ^ new)
    return sorted({Scope(case.app, ",".join(each)) for each in names if len(each) > 1})


def compare(case: Case, room_bytes: int, validates: bool) -> Comparison:
    """Return the changes of each configuration, and with `validates` its new problems."""
    merger, found = _Merger(case), Comparison(room_bytes)
    old_scopes, new_scopes = _scopes(case.app, case.old), _scopes(case.app, case.new)
    listed = dict.fromkeys((*new_scopes, *old_scopes, *_combinations(case)))
    fingerprints = set[int]()
    reported = (Scope(case.app, ",".join(each.profiles), each.instance) for each in case.variants)
    # A report must not decide whether a rollback needs approval.
    guarded = {*listed, *(Scope(case.app, it) for it in case.old[case.app].content.approval)}
    for scope in listed | dict.fromkeys(reported):
        (old, old_errors), (new, errors) = (
            merger.attempt(it, scope) for it in (case.old, case.new)
        )
        old_files, new_files = _whole_files(case.old, scope), _whole_files(case.new, scope)
        is_same = (old.digest, old_files, not old_errors) == (new.digest, new_files, not errors)
        (found.unchanged if is_same else found.changed).append(_variant(scope))
        may_uncover = case.former and scope in guarded and not is_same
        if may_uncover and ((errors and not old_errors) or _uncovers(merger, case, scope)):
            found.uncovered.append(_variant(scope))
        if scope in listed and not is_same:
            differences = list(_differences(old, new))
            _add_changes(found, scope, differences)
            found.deletions += _displacements(scope, old, new) if validates else ()
            news = [(name, _identity(setting)) for name, _, setting in differences]
            news += (
                (name, new_files.get(name)) for name, _ in old_files.items() ^ new_files.items()
            )
            fingerprints.update(_fingerprint(scope, *each) for each in news or [("", new.digest)])
        elif not is_same and ("," in scope.profile or scope.instance):
            _add_changes(found, scope, list(_differences(old, new)))
        if scope in new_scopes:
            found.covered += islice(_covered(scope, old, new), WARNINGS_MAX - len(found.covered))
        elif errors and not old_errors and ("," in scope.profile or scope.instance):
            found.broken.append(f"reads of {case.app} ({scope.label}) will fail: {errors[0]}")
        if validates and scope in new_scopes and len(found.errors) < ERRORS_MAX:
            errors = errors or list(merger.violations(case.new, new))
            errors = _new_problems(merger, case, scope, errors) if errors else []
            found.errors += (f"{case.app} ({scope.label}): {each}" for each in errors[:ERRORS_MAX])
    old_layers, new_layers = (set(it[case.app].content.layers) for it in (case.old, case.new))
    for profile in sorted({each.profile for each in old_layers ^ new_layers}) if validates else ():
        _judge_files(found, merger, case, Scope(case.app, profile))
    del found.errors[ERRORS_MAX:], found.deletions[ERRORS_MAX:], found.broken[WARNINGS_MAX:]
    found.fingerprints = tuple(heapq.nsmallest(_FINGERPRINTS_MAX, fingerprints))
    found.repeated = [at for at, own in case.withdrawn.items() if own and fingerprints >= set(own)]
    return found


def _uncovers(merger: _Merger, case: Case, scope: Scope) -> bool:
    """Whether a value is neither the present nor the former one.

    A rollback mixes old files with today's secrets and `_shared`, which can reveal a covered value.
    """

    def values(revisions: Revisions) -> dict[tuple[str, str], object]:
        settings = merger.merged(revisions, scope, resolves=False).settings()
        files = {("file", name): it for name, it in _whole_files(revisions, scope).items()}
        return {**files, **{("value", name): it.identity for name, it in settings.items()}}

    if case.new == case.former:
        return False
    try:
        old, former, new = map(values, (case.old, case.former, case.new))
    except InvalidInput:
        return True
    return any(new.get(name) not in (old.get(name), former.get(name)) for name in old | new)


def _covered(scope: Scope, old: Configuration, new: Configuration) -> Iterator[str]:
    """Warn of each new override or secret that a higher layer masks."""
    known = {(each.origin, each.name, each.value) for each in old.sources}
    last = {each.name: at for at, each in enumerate(new.sources)}
    for at, each in enumerate(new.sources):
        if each.name and (each.origin, each.name, each.value) not in known:
            with suppress(InvalidInput):
                if (top := max(last[each.name], new.layers.layer_of(each.name))) > at:
                    yield (
                        f"this does not change {each.name} in {scope.owner} ({scope.label}): "
                        f"{new.sources[top].origin} takes precedence"
                    )


def _new_problems(merger: _Merger, case: Case, scope: Scope, errors: list[str]) -> list[str]:
    """Only new problems count, so that an application can be repaired value by value."""
    if not case.new[case.app].content.files:
        return []  # it has only secrets so far
    if scope.instance:  # its profile is not known, so one has to work
        for profile in case.new[case.app].profiles:
            if not merger.problems(case.new, scope._replace(profile=profile)):
                return []
    known = merger.problems(case.old, scope) if case.old[case.app].content.files else []
    return [each for each in errors if each not in known]


def _whole_files(revisions: Revisions, scope: Scope) -> dict[str, str]:
    """The digest of each file that is served whole, by its name."""
    profiles = {"", *_variant(scope).profiles}
    files = (file for each in revisions.values() for file in each.content.files)
    return {
        f"{it.profile}/{it.name}": it.digest
        for it in files
        if it.role == "whole" and it.profile in profiles
    }


def _fingerprint(scope: Scope, name: str, value: object) -> int:
    return int.from_bytes(hashlib.sha256(msgspec.msgpack.encode((scope, name, value))).digest()[:4])


def _differences(old: Configuration, new: Configuration) -> Iterator[_Difference]:
    before, after = old.settings(), new.settings()
    pairs = ((name, before.get(name), after.get(name)) for name in {**after, **before})
    return (each for each in pairs if _identity(each[1]) != _identity(each[2]))


def _displacements(scope: Scope, old: Configuration, new: Configuration) -> Iterator[str]:
    from registry.features.appconfig.documents.merging import displaced

    for name in displaced(old, new):
        yield (
            f"{name} of {scope.owner} ({scope.label}) would go to another item of its list: "
            "keep the item's position, unset it first, or use -allow-deletes"
        )


def _add_changes(found: Comparison, scope: Scope, differences: list[_Difference]) -> None:
    for name, first, second in differences:
        change = Change(scope.owner, scope.label, name, _shown(first), _shown(second))
        found.room_bytes -= _ROW_BYTES + len(msgspec.msgpack.encode(change))
        if found.room_bytes < 0:
            return
        found.changes.append(change)


def _identity(setting: Setting | None) -> object:
    return None if setting is None else setting.identity


def _shown(setting: Setting | None) -> bytes | None:
    return None if setting is None else b"" if setting.is_secret else setting.json


def _judge_files(found: Comparison, merger: _Merger, case: Case, scope: Scope) -> None:
    """Judge the names that the files of one profile set by themselves."""

    def names(revision: Revision) -> set[str]:
        layers = tuple(each for each in revision.content.layers if each.profile == scope.profile)
        alone = Revision(replace(revision.content, layers=layers, has_references=False))
        return set(merger.attempt({case.app: alone}, scope)[0].settings())

    before, after = names(case.old[case.app]), names(case.new[case.app])
    where, count = f"{case.app} ({scope.label})", len(before - after)
    # A file that is missing, cut off or in the wrong folder must not take an application down.
    if (count and not after) or (count >= _MANY_DELETED and 2 * count > len(before)):
        text = f"it would delete {count} of {len(before)} values of {where}"
        found.deletions.append(f"{text}: if that is intended, use -allow-deletes")


def without_contained(case: Case) -> Revision:
    """The new revision without the overrides that no longer change any configuration."""
    merger, kept = _Merger(case), case.new[case.app]
    profiles = ["", *sorted({name for each in case.new.values() for name in each.profiles})]

    def digest(revision: Revision, scope: Scope) -> str:
        return merger.attempt(case.new | {case.app: revision}, scope)[0].digest

    # While a wider override stays, a narrower one of the same name is needed to undo it.
    plain = (each for each in kept.overrides if not each.secret)
    for override in sorted(plain, key=lambda each: (bool(each.instance), bool(each.profile))):
        fewer = replace(kept, overrides=tuple(it for it in kept.overrides if it is not override))
        groups = kept.content.activators(override.profile)
        names = [override.profile, *groups] if override.profile else profiles
        scopes = (Scope(case.app, name, override.instance) for name in names)
        if all(digest(kept, each) == digest(fewer, each) for each in scopes):
            kept = fewer
    return kept


def typed(case: Case, assignments: list[Assignment]) -> list[str]:
    """The JSON for the value of each assignment."""
    from registry.features.appconfig.documents.merging import typed_value

    merger = _Merger(case)
    merged = cache(lambda scope: merger.attempt(case.new, scope)[0])
    schemas = filter(None, (each.content.schema for each in reversed(case.new.values())))
    schema = next((merger.read(each.digest) for each in schemas), None)

    def json_of(each: Assignment) -> str:
        text = each.value or ""
        if each.type == "json":
            return _valid_json(each.name, text)
        if each.type == "text" or (each.is_secret and not schema) or each.value is None:
            return msgspec.json.encode(text).decode()
        # An override for all profiles may name a value that only one of them has.
        known = (
            it
            for it in (each.scope, *_scopes(case.app, case.new))
            if each.name in merged(it).settings()
        )
        configuration = merged(next(known, each.scope))
        return typed_value(text, each.name, configuration, schema, is_secret=each.is_secret)

    return list(map(json_of, assignments))


def _valid_json(name: str, text: str) -> str:
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError:
        raise InvalidInput(f"the value of {name} is not JSON") from None
    return text.strip()
