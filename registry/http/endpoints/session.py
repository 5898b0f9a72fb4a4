"""`/v1/session/`: creates, destroys, renews and lists sessions (compatibility.md, section 1.4)."""

from __future__ import annotations

from typing import Any, Final, NotRequired, TypedDict

import msgspec

from registry.http import errors, params
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    Routes,
    encode_json,
    index_headers,
    json_response,
)
from registry.http.long_answers import list_response
from registry.http.operations import Operation, Refusal
from registry.http.options import DATACENTER, READ, argument, json_body, reads, shows
from registry.http.reads import ask, required_argument
from registry.http.shapes.body_readers import (
    anything,
    fields,
    many,
    object_schema,
    read_fields,
    struct,
    text,
    texts,
    unsigned,
)
from registry.state.base import Query, Refused
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionInfo,
    SessionList,
    SessionRenew,
    SessionsOfNode,
)
from registry.values.durations import HOUR, format_duration, parse_duration
from registry.values.session import DELETE, RELEASE, ServiceCheck, Session

routes = Routes()

DEFAULT_LOCK_DELAY_NS: Final = 15_000_000_000
DEFAULT_CHECK: Final = "serfHealth"
TTL_NS_MAX: Final = 24 * HOUR

#: A number below this is a lock delay in seconds; larger ones are nanoseconds.
_SECONDS_BELOW: Final = 1000

_INT64_HALF: Final = 1 << 63

_SESSION: Final = argument("session", "The id of the session.", "Missing session")
_NODE: Final = argument("node", "The name of the node.", "Missing node name")
_NO_UUID: Final = Refusal(500, "failed session lookup: index error: …")
_INVALID_SESSION: Final = tuple(
    Refusal(500, text)
    for text in (
        "Must provide Node",
        "Invalid Behavior setting '…'",
        "Session TTL '…' invalid: …",
        "Invalid Session TTL '…', must be between […]",
        "Missing node registration",
        "Missing check '…' registration",
        "Check '…' is in … state",
    )
)


class ServiceCheckObject(TypedDict):
    ID: str
    Namespace: str


class SessionObject(TypedDict):
    ID: str
    Name: str
    Node: str
    LockDelay: int
    Behavior: str
    TTL: str
    NodeChecks: tuple[str, ...] | None
    ServiceChecks: list[ServiceCheckObject] | None
    Checks: NotRequired[tuple[str, ...]]
    CreateIndex: int
    ModifyIndex: int


class CreatedObject(TypedDict):
    ID: str


_CREATE_FIELDS: Final = fields(
    id=text,  # ignored: the server chooses the id
    name=text,
    node=text,
    lock_delay=anything,
    behavior=text,
    ttl=text,
    node_checks=texts,
    service_checks=many(
        struct(
            lambda id="", namespace="": ServiceCheck(id, namespace),
            fields(id=text, namespace=text),
            lenient=True,
        )
    ),
    checks=texts,
    create_index=unsigned,
    modify_index=unsigned,
)


def session_json(session: Session) -> dict[str, Any]:
    """Return a session as a `SessionObject`."""
    shown: dict[str, Any] = {
        "ID": session.id,
        "Name": session.name,
        "Node": session.node,
        "LockDelay": session.lock_delay_ns,
        "Behavior": session.behavior,
        "TTL": session.ttl,
        "NodeChecks": session.node_checks,
        "ServiceChecks": _service_checks_json(session.service_checks),
    }
    if session.checks:
        shown["Checks"] = session.checks
    shown["CreateIndex"] = session.create_index
    shown["ModifyIndex"] = session.modify_index
    return shown


def _service_checks_json(checks: tuple[ServiceCheck, ...] | None) -> list[dict[str, str]] | None:
    if checks is None:
        return None
    return [{"ID": check.id, "Namespace": check.namespace} for check in checks]


@routes.put(
    "/v1/session/create",
    Operation(
        summary="Create a session",
        parameters=(DATACENTER,),
        body=json_body(object_schema(_CREATE_FIELDS), required=False),
        answers=shows(CreatedObject),
        refusals=_INVALID_SESSION,
    ),
)
async def create(request: ApiRequest) -> ApiResponse:
    """Create a session and return its id. Without a body, all values are defaults."""
    body = await request.body()
    if body.isspace():
        raise HttpError(400, "Request decode failed: EOF")
    value = params.decode_json(request, body)
    given = {} if value is None else value
    try:
        found = read_fields(given, _CREATE_FIELDS, "Session", lenient=True)
        command = _create_command(request, {**_null_lists(given), **found})
    except ValueError as problem:
        raise HttpError(400, f"Request decode failed: {problem}") from None
    params.datacenter(request)
    command = _with_ttl(request, command)
    session: Session = errors.check(await request.agent.write(command))
    return json_response({"ID": session.id})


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
    """Read a duration text, nanoseconds, or a small number of seconds. Raise `ValueError`."""
    if "lock_delay" not in given:
        return DEFAULT_LOCK_DELAY_NS
    value, delay = given["lock_delay"], 0
    if isinstance(value, str):
        delay = parse_duration(value)
    elif isinstance(value, int | float) and not isinstance(value, bool):
        delay = int(value)
    if delay < _SECONDS_BELOW:
        delay *= 1_000_000_000
    # Wrap to a signed 64-bit integer, as the API shows it. A negative delay means none.
    return (delay + _INT64_HALF) % (2 * _INT64_HALF) - _INT64_HALF


def _with_ttl(request: ApiRequest, command: SessionCreate) -> SessionCreate:
    """Validate the command and add its parsed TTL. Raise `HttpError` 500 if it is invalid."""
    if not command.node:
        raise HttpError(500, "Must provide Node")
    if command.behavior not in (RELEASE, DELETE):
        raise HttpError(500, f"Invalid Behavior setting '{command.behavior}'")
    return msgspec.structs.replace(command, ttl_ns=_ttl_ns(request, command.ttl))


def _ttl_ns(request: ApiRequest, ttl: str) -> int:
    if not ttl:
        return 0
    try:
        ttl_ns = parse_duration(ttl)
    except ValueError as problem:
        raise HttpError(500, f"Session TTL '{ttl}' invalid: {problem}") from None
    least_ns = request.agent.config.session_ttl_min_ns
    if ttl_ns and not least_ns <= ttl_ns <= TTL_NS_MAX:
        raise HttpError(
            500,
            f"Invalid Session TTL '{ttl_ns}', must be between "
            f"[{format_duration(least_ns)}={format_duration(TTL_NS_MAX)}]",
        )
    return ttl_ns


@routes.put(
    "/v1/session/destroy/",
    Operation(
        summary="Destroy a session; its locked keys are released or deleted",
        path=(_SESSION,),
        parameters=(DATACENTER,),
        answers=shows(bool),
        refusals=(_NO_UUID,),
    ),
)
async def destroy(request: ApiRequest) -> ApiResponse:
    session_id = required_argument(request, "Missing session")
    params.datacenter(request)
    errors.check(await request.agent.write(SessionDestroy(id=session_id)))
    return json_response(True)


@routes.put(
    "/v1/session/renew/",
    Operation(
        summary="Renew a session, which restarts its TTL",
        path=(_SESSION,),
        parameters=READ,
        answers=shows(list[SessionObject]),
        refusals=(_NO_UUID, Refusal(404, "Session id '…' not found")),
    ),
)
async def renew(request: ApiRequest) -> ApiResponse:
    """Renew a session and return it in a list. Raise `HttpError` 404 if it does not exist."""
    params.read_options(request)  # validates all; only `?dc=` has an effect
    session_id = required_argument(request, "Missing session")
    session: Session | None = errors.check(await request.agent.write(SessionRenew(id=session_id)))
    if session is None:
        raise HttpError(404, f"Session id '{session_id}' not found")
    return json_response([session_json(session)])


@routes.get(
    "/v1/session/info/",
    Operation(
        summary="Return a session in a list, which is empty if it does not exist",
        path=(_SESSION,),
        parameters=READ,
        answers=reads(list[SessionObject]),
        refusals=(_NO_UUID,),
    ),
)
async def info(request: ApiRequest) -> ApiResponse:
    session_id = required_argument(request, "Missing session")
    return await _sessions(request, SessionInfo(id=session_id))


@routes.get(
    "/v1/session/node/",
    Operation(
        summary="List the sessions of a node",
        path=(_NODE,),
        parameters=READ,
        answers=reads(list[SessionObject]),
    ),
)
async def of_node(request: ApiRequest) -> ApiResponse:
    node = required_argument(request, "Missing node name")
    return await _sessions(request, SessionsOfNode(node=node))


@routes.get(
    "/v1/session/list",
    Operation(summary="List all sessions", parameters=READ, answers=reads(list[SessionObject])),
)
async def list_all(request: ApiRequest) -> ApiResponse:
    return await _sessions(request, SessionList())


async def _sessions(request: ApiRequest, query: Query) -> ApiResponse:
    meta = await ask(request, query, takes_pages=True)
    if isinstance(meta.value, Refused):
        raise HttpError(500, meta.value.reason, tuple(index_headers(meta)))
    return await list_response(meta, lambda session: encode_json(session_json(session)))
