"""What a client asks the leader to release, and the plan that it gets."""

from __future__ import annotations

from typing import Literal

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.records import Gap, State
from registry.http.schemas.objects import ApiObject


class Assignment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Sets an override or a secret, or removes it if `value` is None."""

    application: str
    profile: str = ""
    name: str
    value: str | None = None
    type: str = ""  # "text", "json", or "" to keep the type of the present value
    is_secret: bool = False

    def __repr__(self) -> str:
        return f"Assignment({self.name!r})"


class Proposal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A client's request for a release.

    It has one of `upload`, `assignments`, `rollback` and `removes`.
    """

    repository: str = ""  # the repository to upload to, or to remove
    upload: bytes = b""  # from `uploads.pack`
    only: tuple[str, ...] = ()  # the applications that get the upload; empty for all
    assignments: tuple[Assignment, ...] = ()
    rollback: str = ""  # the application to roll back
    rollback_to: int = 0  # the number of a release; 0 for the previous release
    removes: bool = False
    base: str = ""  # `Plan.base` of the plan that was reviewed; "" skips this check
    prunes: bool = False  # allows empty results, and removes unclaimed applications
    takes_over: bool = False  # whether the release may take applications from other repositories
    is_retry: bool = False  # whether the release may repeat changes that were rolled back
    # If False, a dry run only warns about applications that an earlier release has already stopped.
    lists_earlier_stops: bool = False
    is_immediate: bool = False  # whether it skips the rollout
    terms: Terms | None = None  # overrides the rollout terms of the manifest


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The change of one setting. A value is JSON, empty for a secret, or None if absent."""

    application: str  # "" if this is the change of a single file
    path: str  # the path of that file
    profile: str  # "default" for a change without a profile
    name: str
    old: bytes | None
    new: bytes | None


FileAction = Literal["", "added", "changed", "removed"]


class ReleaseFileObject(ApiObject, frozen=True):
    """A file of a release. `Meaning` says how the plan has understood it."""

    path: str
    action: FileAction
    meaning: str


#: "hides": the override stays, and hides a change in the files. "contained": the files now have the
#: override's value.
DriftAction = Literal["set", "kept", "hides", "dropped", "contained"]


class Drift(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a release does with an override or a secret."""

    application: str
    profile: str
    name: str
    value: str  # JSON; empty for a secret
    action: DriftAction
    file_value: bytes | None = None  # the JSON value in the files that the override hides


StopKind = Literal["broken", "invalid", "withdrawn", "empty"]


class StoppedObject(ApiObject, frozen=True):
    """An application that stays on its present release.

    Either it could select a `broken` file, or its result is `invalid` or would become `empty`, or
    the same changes were rolled back before and are `withdrawn`.
    """

    application: str
    kind: StopKind
    reason: str


class ReleaseStepObject(ApiObject, frozen=True):
    """A planned step of a rollout. It adds `Count` instances, and `Instances` has the first few."""

    step: int
    name: str
    count: int
    instances: list[str]


#: "continues": an unfinished rollout already has what is wanted. "ends": that rollout is aborted.
Action = Literal["releases", "removes", "continues", "ends"]


class PlannedApplication(msgspec.Struct, frozen=True, kw_only=True):
    application: str
    action: Action
    release: int = 0  # the rollout that continues or ends
    state: State
    reason: str = ""
    after_approval: State | None = None
    replaces: int = 0  # the number of the unfinished rollout that it replaces
    rollback_of: int = 0
    steps: list[ReleaseStepObject] = []
    bake_ms: int = 0
    gaps: list[Gap] = []


class Plan(msgspec.Struct, kw_only=True):
    """What a proposal would do. If files are `missing`, the other fields are not known yet."""

    #: The files for which the client sent only a digest, but whose content the servers need.
    missing: list[str] = []
    repository: str = ""
    claims: list[str] = []  # the application names and prefixes that the proposal concerns
    base: str = ""
    has_changes: bool = False  # whether anything is written
    applications: list[PlannedApplication] = []
    stopped: list[StoppedObject] = []
    behind: list[str] = []  # applications that will have older files than their repository
    unclaimed: list[str] = []  # applications that are served, but no longer in the directory
    foreign: list[str] = []  # applications in the directory that another repository owns
    taken_over: list[str] = []
    warnings: list[str] = []
    files: list[ReleaseFileObject] = []
    overrides: list[Drift] = []
    changes: list[Change] = []
    has_more: bool = False  # whether changes are left out: too many, or hidden from the token
