"""The progress of a release on the instances of one application.

Servers store `State`, and send `RolloutObject` to other agents, so a change to them needs a feature
level.
"""

import enum
from typing import Annotated, Literal

import msgspec

from registry.api_objects.base import ApiObject
from registry.values.fields.levels import Since


class State(enum.StrEnum):
    WAITING = "waiting"  # for approval
    RUNNING = "running"
    APPLIED = "applied"  # served at once
    PROMOTED = "promoted"  # rolled out
    UNTRIED = "untried"  # served at once, because no instance could try it
    FAILED = "failed"  # the release has harmed an instance, or a judge has rejected it
    # Rolled back, because a step timed out without proof that the release works.
    UNCONFIRMED = "unconfirmed"
    ABORTED = "aborted"  # by a person, a revert or a restore
    REPLACED = "replaced"  # by a later release

    @property
    def is_unfinished(self) -> bool:
        return self in (State.WAITING, State.RUNNING)

    @property
    def is_published(self) -> bool:
        """Whether a release in this state has become its application's current release."""
        return self in (State.APPLIED, State.PROMOTED, State.UNTRIED)


class RolloutInstanceObject(ApiObject, frozen=True):
    """An instance in a rollout. `State` is what it reports about this release.

    `Ready` means that a check has also passed since. Without `Follows`, the instance does not
    reload its configuration, and is only watched. `Problem` is its last failure, and `Error` is why
    it has rejected the release.
    """

    node: str
    instance: str
    service: str
    profiles: list[str]
    step: int
    follows: bool
    has_checks: bool
    state: Literal["", "fetched", "applied", "rejected"]
    ready: bool
    health: str
    problem: str
    error: str


class RolloutStepObject(ApiObject, frozen=True):
    """A step that adds `Count` instances. `Step` counts from 1, and includes empty steps."""

    step: int
    name: str
    count: int
    state: Literal["done", "current", "pending"]


class RolloutGapObject(ApiObject, frozen=True):
    """Why `Count` instances cannot try the release, or give weaker evidence.

    A `Count` of 0 means that expected instances do not exist.
    """

    count: int
    reason: str


class RolloutTermsObject(ApiObject, frozen=True):
    steps: tuple[str, ...]
    bake: str
    grace: str
    timeout: str
    services: tuple[str, ...]


class RolloutObject(ApiObject, frozen=True):
    """The rollout of one release for one application. It has had its `State` since `Time`.

    `Steps` omits steps without instances. After a failure, the step that failed stays `current`.
    `Phase` is `baking` also while an untried release is watched, `returning` while instances go
    back, and empty at the end. `Until` is the end of a bake. `Held` says why the rollout waits for
    a judge or another rollout. If a later release carries the change on, this is its rollout.

    `Taken` counts the instances that were given the release, and `Ready` those that run it and pass
    their checks. `Instances` lists up to 200, those with problems first. `RequestedBy` is the
    author, shown to tokens that may approve. `Carries` has the earlier releases whose changes are
    part of this rollout. `Rejected`: it is `aborted`, and was never served.
    """

    application: str
    release: int
    state: State
    reason: str
    time: str
    message: str
    steps: list[RolloutStepObject]
    phase: Literal["starting", "baking", "confirming", "returning", ""]
    until: str
    paused: bool
    wait_reason: str = msgspec.field(name="Held")
    requested_by: str
    may_approve: bool
    taken: int
    ready: int
    instances: list[RolloutInstanceObject]
    gaps: list[RolloutGapObject]
    terms: RolloutTermsObject | None
    carries: Annotated[list[int], Since(7)] = msgspec.field(default_factory=list)
    rejected: Annotated[bool, Since(7)] = False
    approved_by: Annotated[str, Since(7)] = ""
    rejected_by: Annotated[str, Since(7)] = ""


class ReleaseReportObject(ApiObject, frozen=True, omit_defaults=True):
    """The report of one instance, which has had its `Release` since `Time`.

    `State` is fetched, applied or rejected.

    `Canary`: the instance gets the release of the running rollout. `Follows`: it takes a new
    release while it runs, so a rollout can try it. `Rejected` is the release of its `Error`.
    `Warning` names its profiles that select nothing, and variables that its program does not get.
    `Excused`: it is out of service, but not because of a release that was just rolled back.
    """

    node: str
    instance: str
    service: str
    health: str
    canary: bool = False
    follows: bool = False
    release: int = 0
    profiles: list[str] = msgspec.field(default_factory=list)
    digest: str = ""
    state: str = ""
    error: str = ""
    rejected: int = 0
    time: str = ""
    warning: str = ""
    excused: bool = False


class ReleaseStatusObject(ApiObject, frozen=True, omit_defaults=True):
    """The current `Release` of an application. During a `Rollout`, canaries get a newer release.

    `Behind` means that the `Repository` has newer files for the application.
    """

    release: int
    repository: str
    behind: bool
    instances: list[ReleaseReportObject]
    rollout: RolloutObject | None = None
