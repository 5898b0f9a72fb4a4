"""`/v1/drains` and `/v1/weights`: lists, sets and ends drains and weights."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from msgspec.structs import asdict

from registry.api_objects.base import AuthorObject
from registry.api_objects.steering import (
    DrainObject,
    DrainOutcomeObject,
    ObstacleObject,
    TargetWeightObject,
    UndrainOutcomeObject,
    WeightOutcomeObject,
)
from registry.features.steering.state import (
    EndDrain,
    ReadDrains,
    ReadWeights,
    SetDrain,
    SetWeight,
)
from registry.features.steering.storage import StoredDrain, StoredWeight
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.operations import ErrorResponse, Parameter, QueryFlag
from registry.http.reads import JsonList, respond
from registry.http.requests.bodies import json_body
from registry.http.requests.params import CACHED, DATACENTER, FILTER, READ, REASON, parse_time
from registry.http.requests.targets import with_origin, write
from registry.http.responses.errors import to_error
from registry.http.schemas.body_readers import (
    duration,
    fields,
    fields_of,
    integer,
    object_schema,
    read_body,
    text,
)
from registry.values.steering import ENDANGERED_HEADER, Target
from registry.values.text.durations import SECOND
from registry.values.text.times import time_text

routes = Routes(is_namespaced=True)

DRAINS_PATH: Final = "/v1/drains"
#: Proxies reject a response whose headers exceed a few kilobytes.
_NAMES_BYTES_MAX: Final = 1000
_WEIGHTS_PATH: Final = "/v1/weights"


_DRAIN_FIELDS: Final = fields_of(Target) | fields(
    label=text, reason=text, expires_at=text, ttl=duration
)
_WEIGHT_FIELDS: Final = fields_of(Target) | fields(weight=integer, reason=text)
_INVALID_DRAIN: Final = ErrorResponse(400, "Invalid drain: …")
_INVALID_WEIGHT: Final = ErrorResponse(400, "Invalid weight: …")
_FORCE: Final = QueryFlag(
    "force",
    "Drain even if a service loses its last healthy instance.",
    errors=(ErrorResponse(409, "this would leave no healthy instance of: …"),),
    is_strict=True,
)
_OF_SERVICE: Final = Parameter("service", "Leave out the targets of other services.")
_LABEL: Final = Parameter("label", "End the drain only if it has this label.")
_TARGET: Final = (
    Parameter("service", "The `Service` of the target."),
    Parameter("service-id", "Its `ServiceID`."),
    Parameter("node", "Its `Node`."),
    Parameter("zone", "Its `Zone`."),
)
#: The parameters that a request to any endpoint may have.
_COMMON_NAMES: Final = {DATACENTER.name, REASON.name, "token", "pretty", "ns", "partition"}


@routes.get(DRAINS_PATH, *READ, CACHED, FILTER, _OF_SERVICE)
async def list_drains(request: ApiRequest) -> ReadResponse[list[DrainObject]]:
    """List the drains."""
    query = ReadDrains(service=_OF_SERVICE.text_of(request))
    return await respond(request, query, JsonList(_drain_object, DrainObject))


def _drain_object(stored: StoredDrain) -> DrainObject:
    drain = stored.drain
    expires_at = time_text(drain.expires_ms) if drain.expires_ms else ""
    return DrainObject.of(drain, **_shared_fields(stored), expires_at=expires_at)


def _shared_fields(stored: StoredDrain | StoredWeight) -> dict[str, Any]:
    author = AuthorObject.of(stored.author) if stored.author else None
    return {**asdict(stored.target), "author": author, "time": time_text(stored.time_ms)}


@routes.put(
    DRAINS_PATH, DATACENTER, REASON, _FORCE, _INVALID_DRAIN, json_body(object_schema(_DRAIN_FIELDS))
)
async def drain(request: ApiRequest) -> DrainOutcomeObject:
    """Take instances out of service, whatever their agents register.

    The target is a `Node`, a `Zone` or a `Service`; a service may be narrowed by `Zone`, or by
    `Node` and `ServiceID`. This replaces the drain of that target, but a drain with a `Label` never
    replaces an unlabelled drain. The drain ends after `TTL`, or else at `ExpiresAt`. If it is
    refused for lack of `force`, the header `X-Registry-Endangered` names the services.
    """
    given = await read_body(request, _DRAIN_FIELDS, "Drain")
    if (ttl_ns := given.get("ttl", 0)) and ttl_ns < SECOND:  # a bare number is nanoseconds
        raise _INVALID_DRAIN.error('TTL is negative or below a second; write it like "60s"')
    command = SetDrain(
        target=_target_in_body(given),
        reason=given.get("reason") or REASON.text_of(request),
        label=given.get("label", ""),
        expires_ms=_expiry_ms(given.get("expires_at", "")),
        ttl_ms=-(-ttl_ns // 1_000_000),
        force=_FORCE.of(request),
    )
    outcome = await write(request, with_origin(request, command))
    if refused := outcome.refusal:
        names = outcome.endangered_names.encode()[:_NAMES_BYTES_MAX].decode(errors="ignore")
        raise to_error(refused, [(ENDANGERED_HEADER, quote(names))])
    return DrainOutcomeObject.of(outcome)


def _expiry_ms(expires_at: str) -> int:
    if not expires_at:
        return 0
    with suppress(ValueError, OverflowError):
        if ":" in expires_at:  # `parse_time` would also accept a duration, as a past time
            return max(1, parse_time(expires_at))
    raise _INVALID_DRAIN.error("ExpiresAt must be a time such as 2030-01-31T12:00:00Z")


@routes.delete(DRAINS_PATH, DATACENTER, REASON, _INVALID_DRAIN, *_TARGET, _LABEL)
async def undrain(request: ApiRequest) -> UndrainOutcomeObject:
    """End the drain of exactly this target, and report the instances that stay out of service."""
    command = EndDrain(
        target=_target_in_query(request, _INVALID_DRAIN, _LABEL),
        reason=REASON.text_of(request),
        label=_LABEL.text_of(request),
    )
    outcome = await write(request, with_origin(request, command))
    obstacles = [ObstacleObject.of(each, **asdict(each.target)) for each in outcome.obstacles]
    return UndrainOutcomeObject.of(outcome, obstacles=obstacles)


@routes.get(_WEIGHTS_PATH, *READ, CACHED, FILTER, _OF_SERVICE)
async def list_weights(request: ApiRequest) -> ReadResponse[list[TargetWeightObject]]:
    """List the weights that operators have set to override the registered weights."""
    query = ReadWeights(service=_OF_SERVICE.text_of(request))
    return await respond(request, query, JsonList(_weight_object, TargetWeightObject))


def _weight_object(stored: StoredWeight) -> TargetWeightObject:
    return TargetWeightObject.of(stored, **_shared_fields(stored))


@routes.put(
    _WEIGHTS_PATH, DATACENTER, REASON, _INVALID_WEIGHT, json_body(object_schema(_WEIGHT_FIELDS))
)
async def set_weight(request: ApiRequest) -> WeightOutcomeObject:
    """Set the `Weight` of instances, whatever their agents register. Targets are as for drains."""
    given = await read_body(request, _WEIGHT_FIELDS, "Weight")
    command = SetWeight(
        target=_target_in_body(given),
        reason=given.get("reason") or REASON.text_of(request),
        weight=given.get("weight", 0),
    )
    return WeightOutcomeObject.of(await write(request, with_origin(request, command)))


@routes.delete(_WEIGHTS_PATH, DATACENTER, REASON, _INVALID_WEIGHT, *_TARGET)
async def reset_weight(request: ApiRequest) -> WeightOutcomeObject:
    """Remove the weight of exactly this target."""
    target = _target_in_query(request, _INVALID_WEIGHT)
    command = SetWeight(target=target, reason=REASON.text_of(request), weight=None)
    return WeightOutcomeObject.of(await write(request, with_origin(request, command)))


def _target_in_body(given: Mapping[str, Any]) -> Target:
    return Target(*(given.get(name, "") for name in Target.__struct_fields__))


def _target_in_query(request: ApiRequest, invalid: ErrorResponse, *others: Parameter) -> Target:
    """Read the target from the query string.

    A name that is misspelled, empty or in the body is refused: ignoring it would widen the target.
    """
    parameters = *_TARGET, *others
    known = _COMMON_NAMES | {each.name for each in parameters}
    if any(name not in known for name, _ in request.query.pairs()):
        raise invalid.error("unknown parameter; a target has service, service-id, node and zone")
    if any(each.is_in(request) and not each.text_of(request) for each in parameters):
        raise invalid.error("a parameter is empty; leave it out for the wider target")
    if request.headers.get("content-length", "0") != "0":
        raise invalid.error("name the target by parameters, not in a body")
    return Target(*(each.text_of(request) for each in _TARGET))
