"""What a client asks the leader to release, and the plan that it gets."""

from __future__ import annotations

from typing import Literal

import msgspec

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.records import Gap, State
from registry.http.schemas.objects import ApiObject


class Assignment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Sets an override or a secret. Without a `value`, it drops one."""

    application: str
    profile: str = ""
    name: str
    value: str | None = None
    type: str = ""  # "text", "json", or "" for the type that the name has
    is_secret: bool = False

    def __repr__(self) -> str:
        return f"Assignment({self.name!r})"


class Proposal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One of `upload`, `assignments`, `rollback` and `removes` says what is wanted."""

    repository: str = ""  # of the upload, or the one to remove
    upload: bytes = b""  # from `uploads.pack`
    only: tuple[str, ...] = ()  # the applications that get the upload; none for all
    assignments: tuple[Assignment, ...] = ()
    rollback: str = ""  # an application
    rollback_to: int = 0  # a release; 0 for the one that was served before
    removes: bool = False
    base: str = ""  # of the plan that was reviewed; "" for any
    prunes: bool = False  # whether results may become empty, and unclaimed applications go
    takes_over: bool = False  # whether it may take applications from other repositories
    is_retry: bool = False  # whether it may have changes that were rolled back
    lists_earlier_stops: bool = False  # a dry run otherwise only warns of them
    is_immediate: bool = False  # whether it skips the rollout
    terms: Terms | None = None  # over those of the manifest


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One name. Its values are JSON, empty for a secret, and None if it does not exist."""

    application: str  # "" for a change of one file
    path: str  # of that file
    profile: str  # or "default"
    name: str
    old: bytes | None
    new: bytes | None


FileAction = Literal["", "added", "changed", "removed"]


class ReleaseFileObject(ApiObject, frozen=True):
    """`Meaning` says how a plan has understood the file."""

    path: str
    action: FileAction
    meaning: str


#: "hides": it stays, and hides a change of the files. "contained": the files now have its value.
DriftAction = Literal["set", "kept", "hides", "dropped", "contained"]


class Drift(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a release does with an override or a secret."""

    application: str
    profile: str
    name: str
    value: str  # JSON; empty for a secret
    action: DriftAction
    file_value: bytes | None = None  # the JSON that it hides


StopKind = Literal["broken", "invalid", "withdrawn", "empty"]


class StoppedObject(ApiObject, frozen=True):
    """An application that stays on its release. It could select a `broken` file, its result is
    `invalid` or would become `empty`, or the changes were rolled back and are `withdrawn`.
    """

    application: str
    kind: StopKind
    reason: str


class ReleaseStepObject(ApiObject, frozen=True):
    """The step adds `Count` instances. `Instances` are the first few."""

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
    replaces: int = 0  # an unfinished rollout
    rollback_of: int = 0
    steps: list[ReleaseStepObject] = []
    bake_ms: int = 0
    gaps: list[Gap] = []


class Plan(msgspec.Struct, kw_only=True):
    """What a proposal does. With `missing`, nothing else is known yet."""

    #: The files that were named by a digest, and have to be sent.
    missing: list[str] = []
    repository: str = ""
    claims: list[str] = []  # the names and prefixes that it is about
    base: str = ""
    has_changes: bool = False  # whether anything is written
    applications: list[PlannedApplication] = []
    stopped: list[StoppedObject] = []
    behind: list[str] = []  # afterwards
    unclaimed: list[str] = []  # they are served, but the directory no longer has them
    foreign: list[str] = []  # the directory has them, but they belong to another repository
    taken_over: list[str] = []
    warnings: list[str] = []
    files: list[ReleaseFileObject] = []
    overrides: list[Drift] = []
    changes: list[Change] = []
    has_more: bool = False  # whether changes are left out: too many, or hidden from the token
