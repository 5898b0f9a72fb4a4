"""Rollouts in the API: their objects, their read, and the requests that steer them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from msgspec import Meta, field

from registry.features.appconfig.files.content import validate_name
from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.commands import (
    PauseRollout,
    PromoteRollout,
    ResumeRollout,
)
from registry.features.appconfig.rollouts.deciding import duration_text
from registry.features.appconfig.rollouts.queries import GetRollout, Progress
from registry.features.appconfig.rollouts.records import Gap, State, Trial
from registry.features.appconfig.store.rights import claim_prefix
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes, index_headers
from registry.http.errors import to_error
from registry.http.operations import UINT64, ErrorResponse, Parsed, argument
from registry.http.params import DATACENTER, READ, REASON, parse_uint
from registry.http.reads import ask, read_response
from registry.http.schemas.objects import ApiObject
from registry.http.targets import origin_of, write
from registry.state.base import Refused
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

APPLICATION: Final = argument("app", "The application.", "Missing application name")
NO_NUMBER: Final = ErrorResponse(400, 'Invalid release number "…"')
INVALID: Final = ErrorResponse(400, "…")
UNKNOWN: Final = ErrorResponse(404, "…")
CONFLICT: Final = ErrorResponse(409, "…")

_RELEASE: Final = Parsed(
    "release",
    "The number of the release; by default the application's last one.",
    UINT64,
    parse=parse_uint,
    invalid=NO_NUMBER,
)
_STEERING: Final = (APPLICATION, DATACENTER, REASON, INVALID, CONFLICT)

_Name = Annotated[str, Meta(min_length=1, max_length=512)]


class RolloutBody(ApiObject, frozen=True, forbid_unknown_fields=True):
    """Each field that is set replaces that of the manifest's section `rollout`."""

    steps: list[_Name] = field(default_factory=list)
    bake: str = ""
    grace: str = ""
    timeout: str = ""
    services: list[_Name] = field(default_factory=list)

    def terms(self) -> Terms:
        """Raises `InvalidInput`."""
        return Terms.parse(self.steps, self.bake, self.grace, self.timeout, self.services)


class RolloutInstanceObject(ApiObject, frozen=True):
    """`State` is what it reports about this release. `Ready`: a check has also passed since.

    One that never `Follows` is only watched. `Problem` is its last failure, `Error` its rejection.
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
    failures: int
    problem: str
    error: str


class RolloutStepObject(ApiObject, frozen=True):
    """The step adds `Count` instances. `Step` counts from 1, also the steps that take nobody."""

    step: int
    name: str
    count: int
    state: Literal["done", "current", "pending"]


class RolloutGapObject(ApiObject, frozen=True):
    """Why `Count` instances cannot be tried, or give weaker evidence. With 0, there are none."""

    count: int
    reason: str


class RolloutTermsObject(ApiObject, frozen=True):
    steps: tuple[str, ...]
    bake: str
    grace: str
    timeout: str
    services: tuple[str, ...]


class RolloutObject(ApiObject, frozen=True):
    """What became of one release for one application. It has had its `State` since `Time`.

    `Former` is the release that it follows. `Steps` are those that take instances, and the last
    one; after a failure, the step that failed stays `current`. `Phase` is `baking` also while an
    untried release is watched, `returning` while instances go back, and empty at the end. `Until`
    is the end of a bake. `Held` says why a judge holds it.

    `Ready` of the `Taken` instances have the release and pass their checks. `Instances` has up to
    200, those with problems first. `RequestedBy` is the author, for those who may approve.
    """

    application: str
    release: int
    former: int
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
    may_promote: bool
    taken: int
    ready: int
    instances: list[RolloutInstanceObject]
    gaps: list[RolloutGapObject]
    terms: RolloutTermsObject | None


def rollout_object(progress: Progress) -> RolloutObject:
    return RolloutObject.of(
        progress,
        time=time_text(progress.time_ms, digits_min=3),
        steps=[RolloutStepObject.of(each) for each in progress.steps],
        until=time_text(progress.until_ms, digits_min=3) if progress.until_ms else "",
        instances=list(map(_instance_object, progress.trials)),
        gaps=gap_objects(progress.gaps),
        terms=_terms_object(progress.terms) if progress.terms else None,
    )


def _terms_object(terms: Terms) -> RolloutTermsObject:
    bake, grace, timeout = map(duration_text, (terms.bake_ms, terms.grace_ms, terms.timeout_ms))
    return RolloutTermsObject(terms.steps, bake, grace, timeout, terms.services)


def gap_objects(gaps: Iterable[Gap]) -> list[RolloutGapObject]:
    return [RolloutGapObject.of(each) for each in gaps]


def _instance_object(trial: Trial) -> RolloutInstanceObject:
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


def subjects_of(claims: Iterable[str]) -> list[subjects.Subject]:
    """The subjects of some applications or claims."""
    return [each for it in claims for each in subjects.of_key(claim_prefix(it), is_prefix=True)]


@routes.get("/v1/release/rollout/", APPLICATION, *READ, _RELEASE, UNKNOWN)
async def rollout(request: ApiRequest) -> ReadResponse[RolloutObject]:
    """Return what became of a release for one application.

    It needs the right to read, approve or roll back the application. `Instances` has those whose
    service and node the token may read.
    """
    query = GetRollout(app=APPLICATION.of(request), number=_RELEASE.of(request) or 0)
    request.declare(subjects_of([query.app]))
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, tuple(index_headers(meta)))
    return read_response(query, meta, rollout_object(meta.value))


async def _steer(
    request: ApiRequest, kind: type[PromoteRollout | PauseRollout | ResumeRollout]
) -> None:
    validate_name(app := APPLICATION.of(request))
    request.declare(subjects_of([app]))
    reason = REASON.of(request) or "requested by an operator"
    await write(request, kind(app=app, reason=reason, origin=origin_of(request, reason)))


@routes.put("/v1/release/promote/", *_STEERING)
async def promote(request: ApiRequest) -> None:
    """End the rollout of an application by serving its release to all instances now.

    It needs write on all of `config/APP/`.
    """
    await _steer(request, PromoteRollout)


@routes.put("/v1/release/pause/", *_STEERING)
async def pause(request: ApiRequest) -> None:
    """Give a release to no further instance of an application. A failure still rolls it back.

    It needs write on `config/APP/rollback`.
    """
    await _steer(request, PauseRollout)


@routes.put("/v1/release/resume/", *_STEERING)
async def resume(request: ApiRequest) -> None:
    """Continue a paused rollout. It needs write on `config/APP/rollback`."""
    await _steer(request, ResumeRollout)
