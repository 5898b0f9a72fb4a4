"""Rollouts in the API: their objects, their read, and the requests that steer them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

from msgspec import Meta, field
from msgspec.structs import replace

from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.rollouts.commands import (
    AbortRollout,
    ApproveRollout,
    PauseRollout,
    PromoteRollout,
    ResumeRollout,
    RolloutCommand,
)
from registry.features.appconfig.rollouts.deciding import duration_text
from registry.features.appconfig.rollouts.queries import GetRollout, Progress
from registry.features.appconfig.rollouts.records import Gap, Trial
from registry.features.appconfig.store.rights import folder_of
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes, index_headers
from registry.http.errors import accepted, to_error
from registry.http.operations import UINT64, ErrorResponse, Parameter, argument
from registry.http.params import DATACENTER, READ, REASON, parse_uint
from registry.http.reads import ask, read_response
from registry.http.schemas.objects import ApiObject
from registry.http.targets import origin_of, write
from registry.state.base import Refused
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

NUMBER: Final = argument("number", "The number of the release.", "Missing release number", UINT64)
NO_NUMBER: Final = ErrorResponse(400, 'Invalid release number "…"')
UNKNOWN: Final = ErrorResponse(404, "…")
CONFLICT: Final = ErrorResponse(409, "…")
#: What a change of one release takes and answers.
CHANGING: Final = (NUMBER, DATACENTER, REASON, NO_NUMBER, UNKNOWN, CONFLICT)

_APPROVED: Final = Parameter("app", "Approve only for this application.", repeated=True)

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
    """`Running`: it reports the release. `Ready`: its checks have also run and passed since.

    One that never `Follows` is only watched. `Problem` is its last failure, `Error` its rejection.
    """

    application: str
    node: str
    instance: str
    service: str
    profiles: list[str]
    step: int
    follows: bool
    has_checks: bool
    running: bool
    ready: bool
    health: str
    failures: int
    problem: str
    error: str


class RolloutGapObject(ApiObject, frozen=True):
    """Why `Count` instances cannot be tried, or give weaker evidence. With 0, there are none."""

    application: str
    count: int
    reason: str


class RolloutTermsObject(ApiObject, frozen=True):
    """The terms in force, for those `Applications` that the token may read."""

    applications: list[str]
    steps: tuple[str, ...]
    bake: str
    grace: str
    timeout: str
    services: tuple[str, ...]


class RolloutObject(ApiObject, frozen=True):
    """`Ready` of the `Taken` instances run the release with passing checks.

    `Phase` is empty after the end. `Until` is the end of a bake. `Held` says why a judge holds it.
    `Instances` has up to 200, those with problems first. `MayPromote`: the token's rules allow all
    that the release has changed.
    """

    release: int
    state: Literal["running", "promoted", "aborted", "applied"]
    reason: str
    applications: list[str]
    step: int
    steps: int
    phase: Literal["approval", "starting", "baking", "confirming", ""]
    until: str
    paused: bool
    held: str
    unapproved: list[str]
    may_promote: bool
    taken: int
    ready: int
    instances: list[RolloutInstanceObject]
    untried: list[RolloutGapObject]
    terms: list[RolloutTermsObject]


def rollout_object(progress: Progress) -> RolloutObject:
    return RolloutObject.of(
        progress,
        until=time_text(progress.until_ms, digits_min=3) if progress.until_ms else "",
        instances=list(map(_instance_object, progress.trials)),
        untried=gap_objects(progress.gaps),
        terms=[_terms_object(*each) for each in progress.terms],
    )


def _terms_object(terms: Terms, apps: list[str]) -> RolloutTermsObject:
    bake, grace, timeout = map(duration_text, (terms.bake_ms, terms.grace_ms, terms.timeout_ms))
    return RolloutTermsObject(apps, terms.steps, bake, grace, timeout, terms.services)


def gap_objects(gaps: Iterable[Gap]) -> list[RolloutGapObject]:
    return [RolloutGapObject(each.app, each.count, each.reason) for each in gaps]


def _instance_object(trial: Trial) -> RolloutInstanceObject:
    instance = trial.instance
    return RolloutInstanceObject.of(
        trial,
        application=instance.app,
        node=instance.node,
        instance=instance.id,
        service=instance.service,
        profiles=list(instance.variant.profiles) if instance.variant else [],
        step=trial.step + 1,
        follows=instance.follows,
        has_checks=instance.has_checks,
        running=trial.has_release,
        ready=trial.is_ready,
    )


def subjects_of(apps: Iterable[str]) -> list[subjects.Subject]:
    return [each for app in apps for each in subjects.of_key(folder_of(app), is_prefix=True)]


def number_of(request: ApiRequest) -> int:
    try:
        return parse_uint(text := NUMBER.of(request))
    except ValueError:
        raise NO_NUMBER.error(text) from None


@routes.get("/v1/release/rollout/", NUMBER, *READ, NO_NUMBER, UNKNOWN)
async def rollout(request: ApiRequest) -> ReadResponse[RolloutObject]:
    """Return the rollout of a release, also after its end.

    It needs the right to read, approve or roll back one of its applications. `Instances` has those
    whose service and node the token may read.
    """
    query = GetRollout(number=number_of(request))
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, tuple(index_headers(meta)))
    request.declare(subjects_of(meta.value.applications))
    return read_response(query, meta, rollout_object(meta.value))


async def _steer(request: ApiRequest, command: RolloutCommand) -> None:
    found = accepted((await ask(request, GetRollout(number=command.number), at_once=True)).value)
    request.declare(subjects_of(found.applications))
    reason = REASON.of(request) or "requested by an operator"
    await write(request, replace(command, reason=reason, origin=origin_of(request, reason)))


@routes.put("/v1/release/promote/", *CHANGING)
async def promote(request: ApiRequest) -> None:
    """End a rollout by serving its release to all instances now, whatever their checks say.

    It needs the permissions that the release has needed.
    """
    await _steer(request, PromoteRollout(number=number_of(request)))


@routes.put("/v1/release/abort/", *CHANGING)
async def abort(request: ApiRequest) -> None:
    """End a rollout by serving the former release to all instances again.

    It needs write on `config/APP/rollback` for one of its applications, or the permissions that
    the release has needed.
    """
    await _steer(request, AbortRollout(number=number_of(request)))


@routes.put("/v1/release/pause/", *CHANGING)
async def pause(request: ApiRequest) -> None:
    """Give a release to no further instance. A failure still rolls it back.

    It needs the permissions of an abort.
    """
    await _steer(request, PauseRollout(number=number_of(request)))


@routes.put("/v1/release/resume/", *CHANGING)
async def resume(request: ApiRequest) -> None:
    """Continue a paused rollout. It needs the permissions of an abort."""
    await _steer(request, ResumeRollout(number=number_of(request)))


@routes.put("/v1/release/approve/", *CHANGING, _APPROVED)
async def approve(request: ApiRequest) -> None:
    """Approve a release that waits for that.

    It needs write on `config/APP/approve`, with another token than the one of the release.
    """
    apps = tuple(_APPROVED.of(request))
    await _steer(request, ApproveRollout(number=number_of(request), applications=apps))
