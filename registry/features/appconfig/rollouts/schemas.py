"""The objects of rollouts in the API."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Literal

from msgspec import Meta, field

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.deciding import duration_text
from registry.features.appconfig.rollouts.records import Gap, State, Trial
from registry.http.schemas.objects import ApiObject

_Name = Annotated[str, Meta(min_length=1, max_length=512)]


class RolloutBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """The terms of a rollout. Each field that is set overrides `rollout` in the manifest."""

    steps: list[_Name] = field(default_factory=list)
    bake: str = ""
    grace: str = ""
    timeout: str = ""

    def terms(self) -> Terms:
        """Convert to `Terms`. Raises `InvalidInput`."""
        return Terms.parse(self.steps, self.bake, self.grace, self.timeout, ())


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
    author, shown to tokens that may approve.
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
    held: str
    requested_by: str
    may_approve: bool
    taken: int
    ready: int
    instances: list[RolloutInstanceObject]
    gaps: list[RolloutGapObject]
    terms: RolloutTermsObject | None


def terms_object(terms: Terms) -> RolloutTermsObject:
    bake, grace, timeout = map(duration_text, (terms.bake_ms, terms.grace_ms, terms.timeout_ms))
    return RolloutTermsObject(terms.steps, bake, grace, timeout, terms.services)


def gap_objects(gaps: Iterable[Gap]) -> list[RolloutGapObject]:
    return [RolloutGapObject.of(each) for each in gaps]


def instance_object(trial: Trial) -> RolloutInstanceObject:
    instance = trial.instance
    state = "applied" if trial.has_applied else "fetched" if trial.has_release else ""
    return RolloutInstanceObject.of(
        trial,
        node=instance.node,
        instance=instance.id,
        service=instance.service,
        profiles=list(instance.profiles or ()),
        step=trial.step + 1,
        follows=instance.follows,
        has_checks=instance.has_checks,
        state="rejected" if trial.error else state,
        ready=trial.is_ready,
    )
