"""Releases, plans and overrides in requests and responses of the API."""

import re
import zlib
from typing import Annotated, Any, Final, Literal

from msgspec import Meta, field

from registry.api_objects.base import ApiObject, AuthorObject
from registry.api_objects.release_plans import (
    PlannedApplicationObject,
    ReleaseDriftObject,
    ReleaseOutcomeObject,
    ReleasePlanObject,
)
from registry.api_objects.releases import (
    OverrideObject,
    ReleaseContentObject,
    ReleaseObject,
)
from registry.appconfig.revisions.plan_objects import change_object, digests_of, raw_json
from registry.appconfig.revisions.revision import Assignment, Override
from registry.appconfig.uploads import Upload, pack
from registry.errors import InvalidInput
from registry.features.appconfig.proposal import Plan, PlannedApplication, Proposal
from registry.features.appconfig.rollout.decisions import duration_text
from registry.features.appconfig.rollout.schemas import RolloutBody, gap_objects
from registry.features.appconfig.store.release_queries import StoredRelease, Summary, shown_time
from registry.features.appconfig.tables.releases import MESSAGE_CHARACTERS_MAX
from registry.runtime.background import Throttle
from registry.state.authors import Author

_Name = Annotated[str, Meta(max_length=512)]

_ONE_LINE: Final = re.compile(r"([^\r\n]*+)\r?\n")


class UnsetBody(ApiObject, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An override to remove, for all profiles or for one `Profile`."""

    application: _Name
    profile: _Name = ""
    name: _Name

    def assignment(self, **fields: Any) -> Assignment:
        target = {name: getattr(self, name) for name in UnsetBody.__struct_fields__}
        return Assignment(**target, **fields)


class SetBody(UnsetBody, frozen=True, kw_only=True):
    """An override to set. Without `Type`, it gets the old value's type.

    A secret is text. Without `Type`, a secret of one line loses its line end.
    """

    value: str
    type: Literal["", "text", "json"] = ""
    secret: bool = False

    @property
    def meant_value(self) -> str:
        """The value without the line end that `echo` or an editor adds to a secret."""
        line = _ONE_LINE.fullmatch(self.value) if self.secret and not self.type else None
        return line[1] if line else self.value


class DirectoryBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """Files by path: as text, in base64, or only by the SHA-256 of their bytes.

    `Unreadable` has the error of each file in `Digests` that is needed but cannot be read.
    """

    files: dict[str, str] = field(default_factory=dict)
    binary: dict[str, bytes] = field(default_factory=dict)
    digests: dict[str, str] = field(default_factory=dict)
    unreadable: dict[str, str] = field(default_factory=dict)

    def upload(self) -> Upload:
        texts = {path: text.encode() for path, text in self.files.items()}
        return Upload(texts | self.binary, self.digests, self.unreadable)


class InitBody(DirectoryBody, frozen=True):
    """The files for which to propose a manifest. `Framework` is guessed if it is not given."""

    framework: _Name = ""


class RollbackBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """A rollback. Without `To`, it ends a rollout, or else returns to the previous release.

    `Release` is the release to undo or to reject, and 0 means the running or served release. The
    status is 409 if that is not possible. While a release waits for approval, `apply` needs
    `Release`, `To` or the `Base` of a plan.
    """

    application: Annotated[str, Meta(min_length=1, max_length=512)]
    to: Annotated[int, Meta(ge=0, le=1 << 53)] = 0
    release: Annotated[int, Meta(ge=0, le=1 << 53)] | None = None


class ReleaseBody(DirectoryBody, frozen=True):
    """A request for a release.

    It has either the files of a `Repository`, or `Set` and `Unset`, or a `Rollback`, or the name of
    a repository to `Remove`, or of an application to `Resume`, which releases its newest files.
    If they still have a rolled-back value, `Resume` needs `Force`. Without it, the plan lists the
    application as `Stopped`, and `apply` answers 409.

    For a file that the repository already has, its hash in `Digests` is enough. `Only` names the
    applications that get the files. `Prune` lets configurations become empty, and removes
    applications that are no longer claimed. `TakeOver` moves applications from other repositories.
    `Now` skips the rollout.

    `Set` is refused if a profile that it names would keep another value, unless `KeepOwn` is set.
    It needs `Force` for a new application whose name looks like a typo. An application with
    secrets or instances is removed only with `Force`, and by `Prune` only if it is in `Only`.
    """

    repository: _Name = "default"
    only: list[_Name] = field(default_factory=list)
    set: list[SetBody] = field(default_factory=list)
    unset: list[UnsetBody] = field(default_factory=list)
    rollback: RollbackBody | None = None
    remove: _Name = ""
    resume: _Name = ""
    force: bool = False
    keep_own: bool = False
    message: Annotated[str, Meta(max_length=MESSAGE_CHARACTERS_MAX)] = ""
    commit: Annotated[str, Meta(max_length=128)] = ""
    commit_author: Annotated[str, Meta(max_length=256)] = ""
    base: Annotated[str, Meta(max_length=64)] = ""
    prune: bool = False
    take_over: bool = False
    now: bool = False
    rollout: RolloutBody | None = None

    def proposal(self) -> Proposal:
        """Convert the body to a `Proposal`, or raise `InvalidInput`.

        This compresses the files, so do not call it on the event loop.
        """
        has_files = bool(self.files or self.binary or self.digests)
        if not has_files and (self.only or self.prune or self.take_over):
            raise InvalidInput("Only, Prune and TakeOver need files")
        if has_files and self.resume:
            raise InvalidInput("Resume releases stored files: send no files with it")
        if self.force and not (self.resume or self.set or self.remove or self.prune):
            raise InvalidInput("Force needs Resume, Set, Remove or Prune")
        if self.keep_own and not self.set:
            raise InvalidInput("KeepOwn needs Set")
        if self.rollout and (self.now or self.rollback or self.remove):
            raise InvalidInput("Rollout does not go with Now, Rollback or Remove")
        sets = (
            it.assignment(value=it.meant_value, type=it.type, is_secret=it.secret)
            for it in self.set
        )
        return Proposal(
            repository=self.remove or self.repository,
            upload=pack(self.upload()) if has_files else b"",
            only=tuple(self.only),
            assignments=(*(each.assignment() for each in self.unset), *sets),
            rollback=self.rollback.application if self.rollback else "",
            rollback_to=self.rollback.to if self.rollback else 0,
            removes=bool(self.remove),
            base=self.base,
            prunes=self.prune,
            takes_over=self.take_over,
            resumed=self.resume,
            is_forced=self.force,
            keeps_own=self.keep_own,
            undone=self.rollback.release if self.rollback else None,
            is_immediate=self.now,
            strategy=self.rollout.strategy() if self.rollout else None,
        )


# Plans


def outcome_object(plan: Plan, number: int, throttle: Throttle) -> ReleaseOutcomeObject:
    return ReleaseOutcomeObject.of(
        plan,
        number=number,
        changed=plan.has_changes,
        applications=[_planned_object(it, number) for it in throttle.through(plan.applications)],
    )


def _planned_object(planned: PlannedApplication, number: int) -> PlannedApplicationObject:
    return PlannedApplicationObject.of(
        planned,
        release=planned.release or number,
        bake=duration_text(planned.bake_ms) if planned.steps else "",
        gaps=gap_objects(planned.gaps),
    )


def plan_object(
    plan: Plan, throttle: Throttle, *, message_is_optional: bool = False
) -> ReleasePlanObject:
    return ReleasePlanObject.of(
        outcome_object(plan, 0, throttle),
        missing=plan.missing,
        base=plan.base,
        files=plan.files,
        changes=list(map(change_object, throttle.through(plan.changes))),
        overrides=[
            ReleaseDriftObject.of(
                each, value=raw_json(each.value), file_value=raw_json(each.file_value)
            )
            for each in throttle.through(plan.overrides)
        ],
        more=plan.has_more,
        choices=plan.choices,
        changed_profiles=plan.changed_profiles,
        message_is_optional=message_is_optional,
    )


# Stored releases


def release_object(summary: Summary) -> ReleaseObject:
    release = summary.release
    return ReleaseObject.of(
        release,
        index=release.create_index,
        time=shown_time(release.time_ms),
        author=AuthorObject.of(release.author) if release.author else None,
        head=summary.is_head,
        purged=release.is_purged,
        applications=summary.applications,
    )


def override_object(app: str, override: Override, file_value: bytes | None) -> OverrideObject:
    return OverrideObject.of(
        override,
        application=app,
        secret=bool(override.secret),
        time=shown_time(override.time_ms),
        author=AuthorObject.of(Author(*override.author)) if override.author else None,
        value=raw_json(override.value),
        file_value=raw_json(file_value),
    )


def content_object(stored: StoredRelease, throttle: Throttle) -> ReleaseContentObject:
    """Describe a release with its files.

    Raises `InvalidInput` if its applications have different versions of a file.
    """
    digests = digests_of(stored.content.tree)
    found = ReleaseContentObject(
        release_object(stored.summary), {}, {}, digests, [], stored.is_partial
    )
    for app, revision in stored.content.revisions.items():
        found.overrides.extend(override_object(app, each, None) for each in revision.overrides)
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
