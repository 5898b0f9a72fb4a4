"""The endpoints that read, promote, pause and resume a rollout."""

from collections.abc import Iterable
from typing import Final

from registry.api_objects.reasons import other_rollout_text
from registry.api_objects.rollouts import RolloutObject
from registry.appconfig.files.profile_selection import validate_name
from registry.errors import ServerTooOld
from registry.features.appconfig.rollout.commands import (
    PauseRollout,
    PromoteRollout,
    ResumeRollout,
)
from registry.features.appconfig.rollout.queries import GetRollout
from registry.features.appconfig.tables.permissions import claim_prefix
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes, index_headers
from registry.http.operations import UINT64, ErrorResponse, Parsed, QueryFlag, argument
from registry.http.reads import ask, read_response
from registry.http.requests.params import DATACENTER, READ, REASON, parse_uint
from registry.http.requests.targets import origin_of, write
from registry.http.responses.errors import accepted, to_error
from registry.state.base import Refused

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
_RUNNING: Final = Parsed(
    "release",
    "The release to promote. The status is 409 if another release is being rolled out.",
    UINT64,
    parse=parse_uint,
    invalid=NO_NUMBER,
)
_BRIEF: Final = QueryFlag(
    "brief",
    "Return only the state, the counts and the times of `Terms`. It needs read on "
    "`config/APP/default/`, and no further right.",
)
_STEERING: Final = (APPLICATION, DATACENTER, REASON, INVALID, CONFLICT)


def subjects_of(claims: Iterable[str]) -> list[subjects.Subject]:
    """Return the key prefixes that a request about these applications or claims touches."""
    return [each for it in claims for each in subjects.of_key(claim_prefix(it), is_prefix=True)]


@routes.get("/v1/release/rollout/", APPLICATION, *READ, _RELEASE, _BRIEF, UNKNOWN)
async def rollout(request: ApiRequest) -> ReadResponse[RolloutObject]:
    """Return the rollout of a release for one application: its state, steps and instances.

    It needs permission to read, approve or roll back the application. `Instances` lists only the
    instances whose service and node the token may read.
    """
    query = GetRollout(
        app=APPLICATION.of(request), number=_RELEASE.of(request) or 0, is_brief=_BRIEF.of(request)
    )
    request.declare(subjects_of([query.app]))
    meta = await ask(request, query)
    if isinstance(meta.value, Refused):
        raise to_error(meta.value, tuple(index_headers(meta)))
    return read_response(query, meta, meta.value)


async def _steer(
    request: ApiRequest, kind: type[PromoteRollout | PauseRollout | ResumeRollout], number: int = 0
) -> None:
    validate_name(app := APPLICATION.of(request))
    request.declare(subjects_of([app]))
    reason = REASON.of(request) or "requested by an operator"
    await write(
        request, kind(app=app, reason=reason, number=number, origin=origin_of(request, reason))
    )


@routes.put("/v1/release/promote/", *_STEERING, _RUNNING, NO_NUMBER)
async def promote(request: ApiRequest) -> None:
    """End the rollout of an application by serving its release to all instances now.

    It needs write on all of `config/APP/`.
    """
    number = _RUNNING.of(request) or 0
    try:
        await _steer(request, PromoteRollout, number)
    except ServerTooOld:  # nothing was executed; until the upgrade is finished, compare it here
        app = APPLICATION.of(request)
        found = accepted((await ask(request, GetRollout(app=app), at_once=True)).value)
        if found.release != number:
            raise CONFLICT.error(other_rollout_text(app, number, found.release)) from None
        await _steer(request, PromoteRollout)


@routes.put("/v1/release/pause/", *_STEERING)
async def pause(request: ApiRequest) -> None:
    """Give a release to no further instance of an application. A failure still rolls it back.

    It needs write on `config/APP/rollback`.
    """
    await _steer(request, PauseRollout)


@routes.put("/v1/release/resume/", *_STEERING)
async def resume(request: ApiRequest) -> None:
    """Continue a paused rollout. It needs write on `config/APP/rollback`.

    To release files that are held or have failed, send `Resume` to `/v1/release/apply`.
    """
    await _steer(request, ResumeRollout)
