"""`/v1/agent/check…`: the agent's checks, and status reports for TTL checks."""

from functools import partial

from msgspec.structs import asdict, replace

from registry.acl.filtered_results import FilteringPermissions
from registry.agent.local.permissions import LocalPermissions
from registry.agent.records import LocalCheck
from registry.config.definition_reader import read_check
from registry.config.definition_rules import STATUSES, validate_check
from registry.enums import KnownStatus
from registry.errors import NotFound
from registry.http.api import ApiRequest, ApiResponse, Routes, filter_headers, json_response
from registry.http.endpoints.agent_services import (
    NO_SCRIPTS,
    READ_EACH,
    WRITE_EACH,
    agent_check_object,
    local_permissions,
    read_definition,
    sync_origin,
    sync_token,
)
from registry.http.endpoints.misdirected import ELSEWHERE, NAME_FOR_ID, validate_deregistration
from registry.http.operations import (
    ACL_HEADERS,
    TEXT,
    ErrorResponse,
    Parameter,
    SuccessResponse,
    argument,
    one_of,
)
from registry.http.reads import filter_of, matching
from registry.http.requests.bodies import UNDECODABLE, json_body, read_json
from registry.http.requests.costly_writes import change_local
from registry.http.requests.params import FILTER
from registry.http.schemas.catalog_objects import CheckObject
from registry.http.schemas.definition_schemas import check_schema
from registry.values.catalog import CRITICAL, PASSING, WARNING
from registry.values.text.durations import format_duration

routes = Routes(is_namespaced=True)

_CHECK = argument("check", "The id of the check.")
_NOTE = Parameter("note", "Text to show as the check's output.")
_BAD_STATUS = ErrorResponse(400, "Invalid check status: '…'")
_UNKNOWN = ErrorResponse(500, 'Unknown check "…"')
_NO_TTL = ErrorResponse(500, 'CheckID "…" does not have associated TTL')


_REPORT_SCHEMA = {
    "type": "object",
    "properties": {"Status": one_of(*STATUSES), "Output": TEXT},
    "required": ["Status"],
    "additionalProperties": False,
}


class AgentCheckObject(CheckObject, frozen=True):
    """A check of this agent. A duration that is not set is "0s", which Ansible sends back."""

    interval: str
    timeout: str


def _with_times(check: LocalCheck, node: str) -> AgentCheckObject:
    given = check.definition
    return AgentCheckObject(
        **asdict(agent_check_object(check, node)),
        interval=format_duration(given.interval_ns),
        timeout=format_duration(given.timeout_ns),
    )


@routes.get(
    "/v1/agent/checks",
    FILTER,
    SuccessResponse(dict[str, AgentCheckObject], headers=ACL_HEADERS),
    READ_EACH,
)
async def checks(request: ApiRequest) -> ApiResponse:
    """Return the checks of this agent by id."""
    local = request.agent.local
    permissions = FilteringPermissions(await request.caller.permissions())
    found = (local.checks[key] for key in sorted(local.checks))
    readable = filter(LocalPermissions(local, permissions).shows, found)
    objects = [_with_times(check, local.node_name) for check in readable]
    fits = await filter_of(request, AgentCheckObject)
    response = json_response({shown.check_id: shown for shown in await matching(fits, objects)})
    response.headers += filter_headers(request, permissions, "node", "service")
    return response


@routes.put(
    "/v1/agent/check/register",
    json_body(check_schema()),
    ErrorResponse(500, 'ServiceID "…" does not exist'),
    NO_SCRIPTS,
    WRITE_EACH,
    is_consuls=True,
)
async def register(request: ApiRequest) -> None:
    """Register a check with this agent."""
    definition = read_definition(request, await read_json(request), read_check, validate_check)
    local = request.agent.local
    permissions = await local_permissions(request)
    authorize = partial(permissions.validate_new_check, definition)
    definition = replace(definition, token=sync_token(request))
    add = partial(local.add_check, definition, authorize, sync_origin(request))
    await change_local(request, add, definition)


@routes.put(
    "/v1/agent/check/deregister/",
    _CHECK,
    ELSEWHERE,
    NAME_FOR_ID,
    ErrorResponse(500, "CheckID missing"),
    ErrorResponse(404, "Unknown check ID …"),
    WRITE_EACH,
    is_consuls=True,
)
async def deregister(request: ApiRequest) -> None:
    """Deregister a check; succeeds if no node has it."""
    local = request.agent.local
    permissions = await local_permissions(request)
    await validate_deregistration(request, "check")
    authorize = partial(permissions.validate_check_change, request.argument)
    remove = partial(
        local.remove_check, request.argument, sync_token(request), authorize, sync_origin(request)
    )
    await change_local(request, remove)


@routes.put("/v1/agent/check/pass/", _CHECK, _NOTE, _NO_TTL, _UNKNOWN, WRITE_EACH, is_consuls=True)
async def report_passing(request: ApiRequest) -> None:
    """Report that a check is passing."""
    await _report(request, PASSING, _NOTE.of(request))


@routes.put("/v1/agent/check/warn/", _CHECK, _NOTE, _NO_TTL, _UNKNOWN, WRITE_EACH, is_consuls=True)
async def report_warning(request: ApiRequest) -> None:
    """Report that a check is warning."""
    await _report(request, WARNING, _NOTE.of(request))


@routes.put("/v1/agent/check/fail/", _CHECK, _NOTE, _NO_TTL, _UNKNOWN, WRITE_EACH, is_consuls=True)
async def report_critical(request: ApiRequest) -> None:
    """Report that a check is critical."""
    await _report(request, CRITICAL, _NOTE.of(request))


@routes.put(
    "/v1/agent/check/update/",
    _CHECK,
    json_body(_REPORT_SCHEMA),
    _NO_TTL,
    _BAD_STATUS,
    _UNKNOWN,
    WRITE_EACH,
    is_consuls=True,
)
async def update(request: ApiRequest) -> None:
    """Report the status of a check."""
    status, output = _read_update(await read_json(request))
    if status not in STATUSES:
        raise _BAD_STATUS.error(status)
    await _report(request, status, output)


def _read_update(body: object) -> tuple[str, str]:
    """Return status and output. Field names are case-insensitive."""
    if not isinstance(body, dict):
        raise UNDECODABLE.error("json: cannot unmarshal into checkUpdate")
    found = {"status": "", "output": ""}
    for key, value in body.items():
        name = key.lower()
        if name not in found:
            raise UNDECODABLE.error(f'json: unknown field "{key}"')
        if value is not None and not isinstance(value, str):
            raise UNDECODABLE.error(f"json: {key} of a check update must be a string")
        found[name] = value or ""
    return found["status"], found["output"]


async def _report(request: ApiRequest, status: KnownStatus, output: str) -> None:
    local = request.agent.local
    permissions = await local_permissions(request)
    try:
        permissions.validate_check_change(_CHECK.of(request))
    except NotFound:
        # Today's Consul answers 404, but older Spring clients register again only after a 500.
        raise _UNKNOWN.error(request.argument) from None
    local.runs.update_ttl(request.argument, status, output)
    await request.agent.sync.flush(local.checks[local.check_ids.of(request.argument)].definition)
