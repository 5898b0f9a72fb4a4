"""Releases, plans and overrides in requests and responses of the API."""

from __future__ import annotations

import zlib
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, field

from registry.errors import InvalidInput
from registry.features.appconfig.releases.proposals import Assignment, Change, Edit, Plan, Proposal
from registry.features.appconfig.releases.queries import StoredRelease
from registry.features.appconfig.releases.uploads import Upload, pack
from registry.features.appconfig.rollouts.deciding import duration_text
from registry.features.appconfig.rollouts.endpoints import (
    RolloutBody,
    RolloutGapObject,
    gap_objects,
)
from registry.features.appconfig.store.releases import MESSAGE_CHARACTERS_MAX, Release
from registry.features.appconfig.store.revisions import Override
from registry.http.schemas.authors import AuthorObject
from registry.http.schemas.objects import ApiObject
from registry.runtime.background import Throttle
from registry.state.authors import Author
from registry.values.times import time_text

_Name = Annotated[str, Meta(max_length=512)]


class UnsetBody(ApiObject, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An override for all profiles, for one `Profile`, or for one `Instance`."""

    application: _Name
    profile: _Name = ""
    instance: _Name = ""
    name: _Name

    def assignment(self, **fields: Any) -> Assignment:
        target = {name: getattr(self, name) for name in UnsetBody.__struct_fields__}
        return Assignment(**target, **fields)


class SetBody(UnsetBody, frozen=True, kw_only=True):
    """Without `Type`, the value gets that of the schema or the old value. A secret is text."""

    value: str
    type: Literal["", "text", "json"] = ""
    secret: bool = False


class DirectoryBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """Files by path: as text, in base64, or only by the SHA-256 of their bytes."""

    files: dict[str, str] = field(default_factory=dict)
    binary: dict[str, bytes] = field(default_factory=dict)
    digests: dict[str, str] = field(default_factory=dict)

    def upload(self) -> Upload:
        texts = {path: text.encode() for path, text in self.files.items()}
        return Upload(texts | self.binary, self.digests)


class EditBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """Changes some served files of an application, and of the readable ones that share them.

    `Before` has the SHA-256 that each has now, or "" for a new one. An unsent one is deleted.
    """

    application: _Name
    before: Annotated[dict[_Name, _Name], Meta(min_length=1, max_length=1000)]


class ReleaseBody(DirectoryBody, frozen=True):
    """Either any of a directory, `Set` and `Unset`, or the number for a `Rollback`, or `Remove`.

    A file that the servers have may be in `Digests`. `Only` names the applications to take, and
    `Profiles` the profiles. `Force` lets a rollback or `_shared` break configurations.
    `Now` skips the rollout. `Retry` allows changes that were rolled back. With `Secrets`, a
    rollback also returns to the secrets of that time.
    """

    edit: EditBody | None = None
    rollback: Annotated[int, Meta(ge=0, le=1 << 53)] = 0
    only: list[_Name] = field(default_factory=list)
    profiles: list[_Name] = field(default_factory=list)
    set: list[SetBody] = field(default_factory=list)
    unset: list[UnsetBody] = field(default_factory=list)
    remove: list[_Name] = field(default_factory=list)
    message: Annotated[str, Meta(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    commit: Annotated[str, Meta(max_length=128)] = ""
    base: Annotated[str, Meta(max_length=64)] = ""
    allow_deletes: bool = False
    drop_overrides: bool = False
    force: bool = False
    secrets: bool = False
    retry: bool = False
    now: bool = False
    rollout: RolloutBody | None = None

    def proposal(self) -> Proposal:
        """Raises `InvalidInput`. It compresses the files, so call it in the background."""
        has_files = bool(self.files or self.binary or self.digests or self.edit)
        if self.edit and (self.digests or self.profiles or self.drop_overrides):
            raise InvalidInput("an Edit takes no Digests, Profiles or DropOverrides")
        if self.edit and {*self.files, *self.binary} - self.edit.before.keys():
            raise InvalidInput("name each file of an Edit in its Before")
        if sum(map(bool, (has_files or self.set or self.unset, self.rollback, self.remove))) != 1:
            raise InvalidInput("send either Files, Set and Unset, or Rollback, or Remove")
        if not has_files and (
            self.drop_overrides or self.profiles or (self.only and not self.rollback)
        ):
            raise InvalidInput(
                "Only needs Files or Rollback; DropOverrides and Profiles need Files"
            )
        if self.now and self.rollout:
            raise InvalidInput("send either Now or Rollout")
        sets = (it.assignment(value=it.value, type=it.type, is_secret=it.secret) for it in self.set)
        return Proposal(
            upload=pack(self.upload()) if has_files else b"",
            edit=Edit(self.edit.application, self.edit.before) if self.edit else None,
            rollback=self.rollback,
            only=tuple(self.only),
            profiles=tuple(self.profiles),
            assignments=(*(each.assignment() for each in self.unset), *sets),
            removed=tuple(self.remove),
            base=self.base,
            allows_deletes=self.allow_deletes,
            drops_overrides=self.drop_overrides,
            is_forced=self.force,
            restores_secrets=self.secrets,
            is_retry=self.retry,
            is_immediate=self.now,
            terms=self.rollout.terms() if self.rollout else None,
        )


class ReleaseObject(ApiObject, frozen=True, omit_defaults=True):
    """`Changed` are those of its `Applications` that it has changed, at `Index`.

    `State` is applied, running, promoted or aborted. The last two have a `Reason`. `Purged`: its
    files were erased. `Unaffected` are those of `Changed` whose configurations stayed the same.
    """

    number: int
    index: int
    time: str
    message: str
    applications: tuple[str, ...]
    changed: tuple[str, ...]
    state: Literal["applied", "running", "promoted", "aborted"]
    reason: str = ""
    author: AuthorObject | None = None
    commit: str = ""
    rollback_of: int = 0
    purged: bool = False
    unaffected: list[str] = field(default_factory=list)


def release_object(release: Release) -> ReleaseObject:
    return ReleaseObject.of(
        release,
        index=release.modify_index,
        time=time_text(release.time_ms, digits_min=3),
        applications=release.applications,
        author=AuthorObject.of(release.author) if release.author else None,
        purged=release.is_purged,
        unaffected=[app for app in release.changed if app not in release.changes],
    )


class OverrideObject(ApiObject, frozen=True):
    """A value that is not in the files. A `Secret` has no `Value` here."""

    application: str
    profile: str
    instance: str
    name: str
    secret: bool
    time: str
    message: str
    author: AuthorObject | None
    value: Any = UNSET


def override_object(app: str, override: Override) -> OverrideObject:
    return OverrideObject.of(
        override,
        application=app,
        secret=bool(override.secret),
        time=time_text(override.time_ms, digits_min=3),
        author=AuthorObject.of(Author(*override.author)) if override.author else None,
        value=_raw(override.value),
    )


class ReleaseContentObject(ApiObject, frozen=True):
    """`Files`, `Binary` and `Digests` are as in `apply`. The `Edited` paths differ from the
    directory that was last released. `More`: the token may not read all applications.
    """

    release: ReleaseObject
    files: dict[str, str]
    binary: dict[str, bytes]
    overrides: list[OverrideObject]
    more: bool
    digests: dict[str, str]
    edited: list[str]


def content_object(stored: StoredRelease, throttle: Throttle) -> ReleaseContentObject:
    """Raises `InvalidInput` if its applications came from directories that cannot be joined."""
    digests: dict[str, str] = {}
    edited = sorted({it.path for each in stored.revisions.values() for it in each.edits})
    found = ReleaseContentObject(
        release_object(stored.release), {}, {}, [], stored.is_partial, digests, edited
    )
    for app, revision in stored.revisions.items():
        found.overrides.extend(override_object(app, each) for each in revision.overrides)
        for file in throttle.through(revision.content.files):
            if digests.setdefault(file.path, file.digest) != file.digest:
                raise InvalidInput(f"its applications differ in {file.path}: name one of them")
    for path in throttle.through(sorted(digests)):
        data = zlib.decompress(stored.objects[digests[path]])
        try:
            found.files[path] = data.decode()
        except UnicodeDecodeError:
            found.binary[path] = data
    return found


class ReleaseChangeObject(ApiObject, frozen=True):
    """`Profile` is also `default`, `instance ID`, `prod,eu` or `instance ID with prod,eu`.

    A value is missing if the name does not exist on that side, or if it contains a secret.
    """

    application: str
    profile: str
    name: str
    action: Literal["added", "changed", "removed"]
    old: Any = UNSET
    new: Any = UNSET


class ReleaseFileObject(ApiObject, frozen=True):
    """`Meaning` says how a plan has understood the file."""

    path: str
    action: Literal["", "added", "changed", "removed"]
    meaning: str


class ReleaseDriftObject(ApiObject, frozen=True):
    """An override is `contained` if the files now have its value. A secret has no `Value`."""

    application: str
    profile: str
    name: str
    action: Literal["set", "kept", "dropped", "contained"]
    value: Any = UNSET


class ReleaseDifferenceObject(ApiObject, frozen=True):
    """`More`: changes may be missing, because they are too many or the token may not read them."""

    files: list[ReleaseFileObject]
    changes: list[ReleaseChangeObject]
    overrides: list[ReleaseDriftObject]
    more: bool


class ReleaseComparisonObject(ReleaseDifferenceObject, frozen=True):
    """`Lines` is a unified diff of the files, if it was asked for."""

    lines: list[str]
    warnings: list[str]


class ReleaseStepObject(ApiObject, frozen=True):
    """The step adds `Count` instances of the application. `Instances` are the first few."""

    application: str
    step: int
    name: str
    count: int
    instances: list[str]


class ReleasePlanObject(ReleaseDifferenceObject, frozen=True):
    """With `Errors`, the release would be refused. `Aborts` are the numbers of running rollouts,
    and `Running` of those that already have what it wants. Without `Steps`, it has no rollout.

    If files are `Missing`, nothing else is known yet: ask again with their content.
    """

    missing: list[str]
    base: str
    changed: list[str]
    aborts: list[int]
    running: list[int]
    steps: list[ReleaseStepObject]
    bake: str
    untried: list[RolloutGapObject]
    unapproved: list[str]
    warnings: list[str]
    errors: list[str]


class ManifestObject(ApiObject, frozen=True):
    """If files are `Missing`, ask again with their content."""

    manifest: str
    missing: list[str]


def plan_object(plan: Plan, throttle: Throttle) -> ReleasePlanObject:
    overrides = throttle.through(plan.overrides)
    return ReleasePlanObject.of(
        plan,
        files=[ReleaseFileObject.of(each) for each in throttle.through(plan.files)],
        changes=list(map(_change_object, throttle.through(plan.changes))),
        overrides=[ReleaseDriftObject.of(each, value=_raw(each.value)) for each in overrides],
        more=plan.has_more,
        steps=[ReleaseStepObject.of(each) for each in throttle.through(plan.steps)],
        bake=duration_text(plan.bake_ms),
        untried=gap_objects(plan.gaps),
    )


def _change_object(change: Change) -> ReleaseChangeObject:
    action = "added" if change.old is None else "removed" if change.new is None else "changed"
    return ReleaseChangeObject.of(change, action=action, old=_raw(change.old), new=_raw(change.new))


def _raw(json: str | bytes | None) -> Any:
    return msgspec.Raw(json) if json else UNSET
