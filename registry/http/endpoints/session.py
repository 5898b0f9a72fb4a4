"""`/v1/session/`: creates, destroys, renews and lists sessions (api-conventions.md)."""

from functools import partial
from math import isfinite
from typing import Any, Final, Literal, TypedDict

import msgspec
from msgspec import UNSET, UnsetType

from registry.api_objects.base import ApiObject
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.endpoints.catalog import NODE_NAME
from registry.http.operations import ErrorResponse, argument, rejections
from registry.http.reads import JsonList, respond
from registry.http.requests.bodies import UNDECODABLE, decode_json, json_body, json_bytes
from registry.http.requests.params import DATACENTER, READ, REASON
from registry.http.requests.targets import denial_first, validate_datacenter, with_origin, write
from registry.http.schemas.body_readers import STRICT_BODY, anything, fields_of, ignore_unknown
from registry.http.schemas.objects import derived_from
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionInfo,
    SessionList,
    SessionRenew,
    SessionsOfNode,
)
from registry.values.fields.decoder import ListKind, ObjectKind
from registry.values.session import DELETE, RELEASE, TTL_NS_MAX, ServiceCheck, Session
from registry.values.text.durations import format_duration, parse_duration
from registry.values.text.uuids import loose_uuid_error

routes = Routes(is_namespaced=True)

DEFAULT_LOCK_DELAY_NS: Final = 15_000_000_000
DEFAULT_CHECK: Final = "serfHealth"

#: A number below this is a lock delay in seconds; larger ones are nanoseconds.
_SECONDS_BELOW: Final = 1000

_INT64_HALF: Final = 1 << 63

#: No session has this id, because ids are random UUIDs.
_NIL_UUID: Final = "00000000-0000-0000-0000-000000000000"

_SESSION: Final = argument("session", "The id of the session.", "Missing session")
_NOT_FOUND: Final = ErrorResponse(404, "Session id '…' not found")
_NO_NODE: Final = ErrorResponse(500, "Must provide Node")
_BAD_BEHAVIOR: Final = ErrorResponse(500, "Invalid Behavior setting '…'")
_BAD_TTL: Final = ErrorResponse(500, "Session TTL '…' invalid: …")
_TTL_RANGE: Final = ErrorResponse(500, "Invalid Session TTL '…', must be between […]")
_UNHEALTHY: Final = rejections(
    "Missing node registration", "Missing check '…' registration", "Check '…' is in … state"
)
_INVALID_SESSION: Final = (_NO_NODE, _BAD_BEHAVIOR, _BAD_TTL, _TTL_RANGE, *_UNHEALTHY)


@derived_from(ServiceCheck)
class ServiceCheckObject(ApiObject, frozen=True):
    pass


@derived_from(Session, "ttl_ns")
class SessionObject(ApiObject, frozen=True):
    behavior: Literal["release", "delete"]
    service_checks: list[ServiceCheckObject] | None
    checks: tuple[str, ...] | UnsetType


class CreatedObject(TypedDict):
    ID: str


_CHECK_KIND = ObjectKind(
    fields_of(ServiceCheck), partial(ServiceCheck, id=""), ignores=ignore_unknown
)
#: Reads the body of `/v1/session/create`. The server ignores an id or indexes in it.
_CREATE_KIND: Final = ObjectKind(
    fields_of(Session, "ttl_ns", lock_delay_ns=anything, service_checks=ListKind(_CHECK_KIND)),
    ignores=ignore_unknown,
)


def session_object(session: Session) -> SessionObject:
    checks = session.service_checks
    rendered = None if checks is None else list(map(ServiceCheckObject.of, checks))
    return SessionObject.of(session, service_checks=rendered, checks=session.checks or UNSET)


@routes.put(
    "/v1/session/create",
    DATACENTER,
    json_body(STRICT_BODY.schema(_CREATE_KIND), required=False),
    *_INVALID_SESSION,
    is_consuls=True,
)
async def create(request: ApiRequest) -> CreatedObject:
    """Create a session.

    It holds the keys that are written with `?acquire`. It ends when it is not renewed within its
    `TTL` (10s to 24h; by default none), or when one of its `NodeChecks` (by default `serfHealth`)
    or `ServiceChecks` is critical. Its keys are then released, or deleted if `Behavior` is
    `delete`, and nobody can acquire them for `LockDelay` (15s). `Node` is by default the agent's.
    `Checks` is the old form of `NodeChecks`. `ID` and the indexes are ignored.
    """
    body = await json_bytes(request)
    value = decode_json(body) if body else None  # without a body, all values are defaults
    given = {} if value is None else value
    try:
        found = STRICT_BODY.read(_CREATE_KIND, given, "Session")
        command = _create_command(request, {**_null_lists(given), **found})
    except ValueError as error:
        raise UNDECODABLE.error(error) from None
    validate_datacenter(request)
    async with denial_first(request, "session", command.node, "write"):
        command = _with_ttl(request, command)
    session = await write(request, command)
    return {"ID": session.id}


def _create_command(request: ApiRequest, given: dict[str, Any]) -> SessionCreate:
    """Build the command. Raise `ValueError` if a value is invalid."""
    checks, node_checks = _checks_of(given)
    service_checks = given.get("service_checks")
    return SessionCreate(
        name=given.get("name", ""),
        node=given.get("node", request.agent.node_name),
        lock_delay_ns=_lock_delay_ns(given),
        behavior=given.get("behavior") or RELEASE,
        ttl=given.get("ttl", ""),
        node_checks=node_checks,
        service_checks=None if service_checks is None else tuple(service_checks),
        checks=checks,
    )


_Names = tuple[str, ...] | None


def _checks_of(given: dict[str, Any]) -> tuple[_Names, _Names]:
    """Return the session's checks from the old field `Checks` and the new field `NodeChecks`.

    Both default to `serfHealth`. An empty list in one of them also removes the default of the
    other.
    """
    checks = given.get("checks", (DEFAULT_CHECK,))
    node_checks = given.get("node_checks", (DEFAULT_CHECK,))
    if not checks:
        return None, ()
    if checks == (DEFAULT_CHECK,) or not node_checks:
        return None, node_checks
    return checks, node_checks


def _null_lists(given: Any) -> dict[str, None]:
    """Return the check lists that the client set to null. A missing list would get the default."""
    names = {"checks": "checks", "nodechecks": "node_checks"}
    said = given.items() if isinstance(given, dict) else ()
    found = (names.get(key.lower()) for key, value in said if value is None)
    return {name: None for name in found if name}


def _lock_delay_ns(given: dict[str, Any]) -> int:
    """Return `LockDelay` in nanoseconds. Raise `ValueError` if it is invalid.

    Clients send a text such as "15s", or a number: seconds if below 1000, otherwise nanoseconds.
    """
    if "lock_delay_ns" not in given:
        return DEFAULT_LOCK_DELAY_NS
    value = given["lock_delay_ns"]
    delay = 0
    if isinstance(value, str):
        delay = parse_duration(value)
    elif isinstance(value, float) and not isfinite(value):
        raise ValueError("LockDelay: the number is too large")
    elif isinstance(value, int | float) and not isinstance(value, bool):
        delay = int(value)
    if delay < _SECONDS_BELOW:
        delay *= 1_000_000_000
    # Wrap to a signed 64-bit integer, as the API shows it. A negative delay means none.
    return (delay + _INT64_HALF) % (2 * _INT64_HALF) - _INT64_HALF


def _with_ttl(request: ApiRequest, command: SessionCreate) -> SessionCreate:
    """Validate the command and add its parsed TTL. Raise `HttpError` 500 if it is invalid."""
    if not command.node:
        raise _NO_NODE.error()
    if command.behavior not in (RELEASE, DELETE):
        raise _BAD_BEHAVIOR.error(command.behavior)
    try:
        ttl_ns = parse_duration(command.ttl) if command.ttl else 0
    except ValueError as error:
        raise _BAD_TTL.error(command.ttl, error) from None
    least_ns = request.agent.config.session_ttl_min_ns
    if ttl_ns and not least_ns <= ttl_ns <= TTL_NS_MAX:
        raise _TTL_RANGE.error(ttl_ns, f"{format_duration(least_ns)}={format_duration(TTL_NS_MAX)}")
    return msgspec.structs.replace(command, ttl_ns=ttl_ns)


def _session_id(request: ApiRequest) -> str:
    """Return the id to look up. A text that is no UUID stands for an unknown session.

    The request still goes to the servers, which check its token and supply the index.
    """
    given = _SESSION.of(request)
    return _NIL_UUID if loose_uuid_error(given) else given


@routes.put("/v1/session/destroy/", _SESSION, DATACENTER, REASON, is_consuls=True)
async def destroy(request: ApiRequest) -> bool:
    """Destroy a session; its locked keys are released or deleted."""
    await write(request, with_origin(request, SessionDestroy(id=_session_id(request))))
    return True


@routes.put("/v1/session/renew/", _SESSION, *READ, _NOT_FOUND, is_consuls=True)
async def renew(request: ApiRequest) -> list[SessionObject]:
    """Renew a session, which restarts its TTL."""
    session = await write(request, SessionRenew(id=_session_id(request)))
    if session is None:
        raise _NOT_FOUND.error(_SESSION.of(request))
    return [session_object(session)]


@routes.get("/v1/session/info/", _SESSION, *READ)
async def info(request: ApiRequest) -> ReadResponse[list[SessionObject]]:
    """Return a session in a list, which is empty if it does not exist."""
    return await respond(request, SessionInfo(id=_session_id(request)), JsonList(session_object))


@routes.get("/v1/session/node/", NODE_NAME, *READ)
async def of_node(request: ApiRequest) -> ReadResponse[list[SessionObject]]:
    """List the sessions of a node."""
    return await respond(
        request, SessionsOfNode(node=NODE_NAME.of(request)), JsonList(session_object)
    )


@routes.get("/v1/session/list", *READ)
async def list_all(request: ApiRequest) -> ReadResponse[list[SessionObject]]:
    """List all sessions."""
    return await respond(request, SessionList(), JsonList(session_object))
