"""`/v1/overrides`: lists, sets and removes overrides."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import asdict

from registry.features.overrides.state import Outcome, ReadOverrides, SetOverride
from registry.features.overrides.storage import StoredOverride
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.bodies import json_body
from registry.http.errors import to_error
from registry.http.operations import ErrorResponse, Parameter, QueryFlag
from registry.http.params import CACHED, CAS, DATACENTER, FILTER, READ, REASON, parse_time
from registry.http.reads import JsonList, respond
from registry.http.schemas.authors import AuthorObject
from registry.http.schemas.body_readers import (
    anything,
    duration,
    fields_of,
    object_schema,
    read_body,
    text,
)
from registry.http.schemas.objects import ApiObject
from registry.http.targets import with_origin, write
from registry.values.durations import SECOND
from registry.values.overrides import Override, Target
from registry.values.times import time_text

routes = Routes(is_namespaced=True)

PATH: Final = "/v1/overrides"


class InstanceOverrideObject(ApiObject, frozen=True):
    """The first four fields are its target. `ExpiresAt` is "" for never. The program that has set
    a `DrainLabel` may end that drain."""

    service: str
    service_id: str
    node: str
    zone: str
    drained: bool
    drain_label: str
    weight: int | None
    add_tags: tuple[str, ...]
    remove_tags: tuple[str, ...]
    meta: dict[str, str]
    reason: str
    expires_at: str
    author: AuthorObject | None
    time: str
    modify_index: int


class OverrideOutcomeObject(ApiObject, frozen=True):
    """`Written` is false if `cas` did not match. Else the target has so many `Instances` now, of
    which this or another override has `Drained` so many. For `Shadowed` of them, the weight of a
    more specific override wins."""

    written: bool
    instances: int
    drained: int
    shadowed: int


#: `Author`, `Time` and `ModifyIndex` are ignored, so that a client can send back what it has read.
_FIELDS: Final = fields_of(Target) | fields_of(
    Override, "target", "expires_ms", expires_at=text, ttl=duration, author=anything, time=text
)
_INVALID: Final = ErrorResponse(400, "Invalid override: …")
_WRITE: Final = (DATACENTER, CAS, REASON, _INVALID, ErrorResponse(409, "server … is too old for …"))
_FORCE: Final = QueryFlag(
    "force",
    "Write even if a service loses its last healthy instance.",
    errors=(ErrorResponse(409, "this would leave no healthy instance of: …"),),
    is_strict=True,
)
_OF_SERVICE: Final = Parameter("service", "Leave out the overrides of other services.")
_TARGET: Final = (
    Parameter("service", "The `Service` of the override."),
    Parameter("service-id", "Its `ServiceID`."),
    Parameter("node", "Its `Node`."),
    Parameter("zone", "Its `Zone`."),
)
#: To ignore a misspelled name would remove the override of a wider target.
_DELETE_NAMES: Final = {
    *(each.name for each in (*_TARGET, DATACENTER, CAS, REASON, _FORCE)),
    *("token", "pretty", "ns", "partition"),
}


def _override_object(stored: StoredOverride) -> InstanceOverrideObject:
    override = stored.override
    return InstanceOverrideObject.of(
        override,
        **asdict(override.target),
        expires_at=time_text(override.expires_ms) if override.expires_ms else "",
        author=AuthorObject.of(stored.author) if stored.author else None,
        time=time_text(stored.time_ms),
    )


@routes.get(PATH, *READ, CACHED, FILTER, _OF_SERVICE)
async def list_overrides(request: ApiRequest) -> ReadResponse[list[InstanceOverrideObject]]:
    """List the overrides."""
    query = ReadOverrides(service=_OF_SERVICE.text_of(request))
    return await respond(request, query, JsonList(_override_object, InstanceOverrideObject))


@routes.put(PATH, *_WRITE, _FORCE, json_body(object_schema(_FIELDS)))
async def set_override(request: ApiRequest) -> OverrideOutcomeObject:
    """Drain instances, or set their weight, tags or metadata, whatever their agents register.

    The target is a `Node`, a `Zone` or a `Service`; a service may be narrowed by `Zone`, or by
    `Node` and `ServiceID`. This replaces the override of that target, and removes it if the body
    sets nothing. It ends after `TTL`, or else at `ExpiresAt`.
    """
    given = await read_body(request, _FIELDS, "Override")
    target = Target(*(given.get(name, "") for name in Target.__struct_fields__))
    if (ttl_ns := given.get("ttl", 0)) and ttl_ns < SECOND:  # a bare number is nanoseconds
        raise _INVALID.error('TTL is negative or below a second; write it like "60s"')
    given["expires_ms"] = _expiry_ms(given.get("expires_at", ""))
    given["reason"] = given.get("reason") or REASON.of(request) or ""
    wanted = {name: given[name] for name in Override.__struct_fields__ if name in given}
    override, ttl_ms = Override(target=target, **wanted), -(-ttl_ns // 1_000_000)
    command = SetOverride(
        override=override, force=_FORCE.of(request), ttl_ms=ttl_ms, cas=CAS.of(request)
    )
    return await _write(request, command)


@routes.delete(PATH, *_WRITE, _FORCE, *_TARGET)
async def remove_override(request: ApiRequest) -> OverrideOutcomeObject:
    """Remove the override with exactly this target, if there is one."""
    if any(name not in _DELETE_NAMES for name, _ in request.query.pairs()):
        raise _INVALID.error("unknown parameter; a target has service, service-id, node and zone")
    if any(each.is_in(request) and not each.text_of(request) for each in _TARGET):
        raise _INVALID.error("a parameter of the target is empty; omit it for the wider target")
    if request.headers.get("content-length", "0") != "0":
        raise _INVALID.error("name the target by parameters, not in a body")
    target = Target(*(each.text_of(request) for each in _TARGET))
    command = SetOverride(
        override=Override(target=target), force=_FORCE.of(request), cas=CAS.of(request)
    )
    return await _write(request, command)


def _expiry_ms(expires_at: str) -> int:
    if not expires_at:
        return 0
    with suppress(ValueError, OverflowError):
        if ":" in expires_at:  # else it would be read as a duration before now
            return max(1, parse_time(expires_at))
    raise _INVALID.error("ExpiresAt must be a time such as 2030-01-31T12:00:00Z")


async def _write(request: ApiRequest, command: SetOverride) -> OverrideOutcomeObject:
    outcome: Outcome = await write(request, with_origin(request, command))
    if refused := outcome.refusal:
        raise to_error(refused)
    return OverrideOutcomeObject.of(outcome)
