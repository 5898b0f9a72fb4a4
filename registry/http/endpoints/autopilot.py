"""`/v1/operator/autopilot`: the settings of autopilot, and the health of the servers."""

from datetime import UTC, datetime
from typing import Any, TypedDict

import msgspec
from msgspec.structs import replace

from registry.agent.autopilot import configured_autopilot
from registry.api_objects.base import ApiObject
from registry.calls.cluster import AutopilotCall, FactsCall, ServerHealth
from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.operations import ErrorResponse, SuccessResponse
from registry.http.reads import ask
from registry.http.requests.bodies import json_body, read_json
from registry.http.requests.params import DATACENTER, NO_UINT, READ, uint_parameter
from registry.http.requests.targets import validate_datacenter, write
from registry.http.schemas.body_readers import json_kind
from registry.http.schemas.log_status import (
    EngineConditionObject,
    WithLogStatus,
    condition_field,
    log_field,
)
from registry.http.schemas.objects import derived_from
from registry.state.operator import (
    NO_MIN_QUORUM,
    UNSET_INDEX,
    AutopilotSettings,
    GetAutopilot,
    SetAutopilot,
    effective_settings,
)
from registry.values.text.api_names import api_name
from registry.values.text.durations import MILLISECOND, format_duration, parse_duration

routes = Routes()

#: The index that the API shows while no autopilot settings are stored. In Consul they exist from
#: the start, with an index above 1. No write can have index 2, as the log starts with two entries.
_FIRST_INDEX = 2

_CAS = uint_parameter(
    "cas",
    "Write only if this is the index of the last change.",
    ErrorResponse(400, f"Bad request: Error parsing cas value: {NO_UINT}"),
)
_BAD_BODY = ErrorResponse(400, "Bad request: Error parsing autopilot config: …")

#: The API's name of a setting -> its field. The API shows a field in nanoseconds as a duration.
_SETTINGS = {api_name(field.name): field for field in msgspec.structs.fields(AutopilotSettings)}
_INDEXES = ("CreateIndex", "ModifyIndex")

AutopilotObject: Any = TypedDict(  # type: ignore[misc]  # the fields are computed
    "AutopilotObject",
    {name: str if field.name.endswith("_ns") else field.type for name, field in _SETTINGS.items()}
    | dict.fromkeys(_INDEXES, int),
    total=False,
)


#: The API's names for the two time fields of `ServerHealth`.
_TIMES = {"last_contact_ms": "LastContact", "stable_since_ms": "StableSince"}


@derived_from(ServerHealth, "is_briefly_late", **_TIMES, condition="LogEngine")
class ServerHealthObject(ApiObject, frozen=True):
    last_contact_ms: str
    stable_since_ms: str
    condition: EngineConditionObject | msgspec.UnsetType


class AutopilotHealthObject(ApiObject, frozen=True):
    healthy: bool
    failure_tolerance: int
    servers: list[ServerHealthObject]


@derived_from(ServerHealthObject, "leader", "voter", **_TIMES, condition="LogEngine")
class AutopilotServerObject(ApiObject, frozen=True):
    node_status: str
    read_replica: bool
    status: str
    meta: dict[str, str] | None
    node_type: str
    briefly_late: bool | msgspec.UnsetType


class AutopilotStateObject(WithLogStatus):
    Healthy: bool
    FailureTolerance: int
    OptimisticFailureTolerance: int
    Servers: dict[str, AutopilotServerObject]
    Leader: str
    Voters: list[str]


@routes.get("/v1/operator/autopilot/configuration", *READ, SuccessResponse(AutopilotObject))
async def get_settings(request: ApiRequest) -> ApiResponse:
    """Return the autopilot settings.

    The header `X-Registry-Default: MinQuorum` says that this setting follows `bootstrap_expect`.
    It keeps doing so if a write leaves it out.
    """
    at_once = replace(request.options, min_index=0, wait_ms=0)
    record = (await ask(request, GetAutopilot(), at_once)).value
    facts = await request.caller.ask(FactsCall())
    configured = facts.autopilot or configured_autopilot(request.agent.config)
    settings = effective_settings(configured, record)
    rendered = {}
    for name, field in _SETTINGS.items():
        value = getattr(settings, field.name)
        rendered[name] = format_duration(value) if field.name.endswith("_ns") else value
    rendered["MinQuorum"] = max(0, settings.min_quorum or facts.default_min_quorum)
    rendered["CreateIndex"] = record.create_index if record else _FIRST_INDEX
    rendered["ModifyIndex"] = record.modify_index if record else _FIRST_INDEX
    response = json_response(rendered)
    if not settings.min_quorum:
        response.headers.append(("X-Registry-Default", "MinQuorum"))
    return response


@routes.put(
    "/v1/operator/autopilot/configuration",
    DATACENTER,
    _CAS,
    json_body(AutopilotObject),
    SuccessResponse(bool, "Whether the settings were written"),
    is_consuls=True,
)
async def set_settings(request: ApiRequest) -> bool:
    """Replace the autopilot settings."""
    try:
        settings = _read_settings(await read_json(request, _BAD_BODY))
    except ValueError as error:
        raise _BAD_BODY.error(error) from error
    cas_index = _CAS.of(request)
    validate_datacenter(request)
    if cas_index is not None and cas_index <= _FIRST_INDEX:
        stored = (await ask(request, GetAutopilot(), request.options)).value
        # While nothing is stored, clients see `_FIRST_INDEX`. So a `cas` with that index must
        # succeed, and a lower one must fail.
        if stored is None:
            cas_index = UNSET_INDEX if cas_index == _FIRST_INDEX else _FIRST_INDEX
    return await write(request, SetAutopilot(settings=settings, cas_index=cas_index))


def _read_settings(body: Any) -> AutopilotSettings:
    """Read the settings from a body. Missing ones are false, 0 or "". Raise `ValueError`."""
    if not isinstance(body, dict):
        raise ValueError(f"json: cannot unmarshal {json_kind(body)} into an object")
    known = {name.lower(): _SETTINGS.get(name) for name in (*_SETTINGS, *_INDEXES)}
    values = {}
    for name, value in body.items():
        if name.lower() not in known:
            raise ValueError(f'json: unknown field "{name}"')
        if (field := known[name.lower()]) and value is not None:
            values[field.name] = _read_setting(name, value, field)
    if values.get("min_quorum") == 0:
        values["min_quorum"] = NO_MIN_QUORUM
    return AutopilotSettings(**values)


def _read_setting(name: str, value: Any, field: msgspec.structs.FieldInfo) -> Any:
    if field.name.endswith("_ns"):
        if isinstance(value, str):
            return parse_duration(value)
        if json_kind(value) == "number" and abs(value) < 1 << 63:
            return int(value)
    elif type(value) is field.type and (field.type is not int or 0 <= value < 1 << 63):
        return value
    raise ValueError(f"json: cannot unmarshal {json_kind(value)} into field {name}")


@routes.get(
    "/v1/operator/autopilot/health",
    *READ,
    SuccessResponse(AutopilotHealthObject, "All servers are healthy"),
    SuccessResponse(AutopilotHealthObject, "At least one server is unhealthy", 429),
)
async def autopilot_health(request: ApiRequest) -> ApiResponse:
    """Return the health of the servers."""
    report = await request.caller.ask(AutopilotCall())
    body = AutopilotHealthObject.of(report, servers=list(map(server_health, report.servers)))
    return json_response(body, status=200 if report.healthy else 429)


@routes.get("/v1/operator/autopilot/state", *READ)
async def autopilot_state(request: ApiRequest) -> AutopilotStateObject:
    """Return the health and the Raft role of each server.

    `BrieflyLate` marks a server that is unhealthy only because of a delay of less than 3 s.
    """
    report = await request.caller.ask(AutopilotCall())
    return {
        "Healthy": report.healthy,
        "FailureTolerance": report.failure_tolerance,
        "OptimisticFailureTolerance": report.failure_tolerance,
        "Servers": {server.id: _server_state(server) for server in report.servers},
        "Leader": next((server.id for server in report.servers if server.leader), ""),
        "Voters": [server.id for server in report.servers if server.voter],
        **log_field(report.log),
    }


def server_health(server: ServerHealth) -> ServerHealthObject:
    since = datetime.fromtimestamp(server.stable_since_ms // 1000, UTC)
    # The API shows a negative duration if there was never any contact.
    contact_ns = server.last_contact_ms * MILLISECOND if server.last_contact_ms >= 0 else -1
    return ServerHealthObject.of(
        server,
        last_contact_ms=format_duration(contact_ns),
        stable_since_ms=since.isoformat(timespec="seconds").replace("+00:00", "Z"),
        condition=condition_field(server.condition),
    )


def _server_state(server: ServerHealth) -> AutopilotServerObject:
    return AutopilotServerObject.of(
        server_health(server),
        node_status=server.serf_status,
        read_replica=False,
        status="leader" if server.leader else "voter" if server.voter else "non-voter",
        meta=None,
        node_type="voter",
        briefly_late=server.is_briefly_late or msgspec.UNSET,
    )
