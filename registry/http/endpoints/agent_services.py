"""`/v1/agent/service…`: the services of the agent and their health.

If there is a leader, a new service is in the catalog before the client gets its response.
"""

import asyncio
import hashlib
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from registry.acl.filtered_results import FilteringPermissions
from registry.agent.acl.revocation import until_permissions_change
from registry.agent.local.anti_entropy import catalog_service
from registry.agent.local.permissions import LocalPermissions
from registry.agent.local.state import LocalState
from registry.agent.records import LocalCheck, LocalService
from registry.api_objects.base import ApiObject
from registry.config.definition_bodies import transformed
from registry.config.definition_reader import read_service
from registry.config.definition_rules import service_warnings, validate_service
from registry.errors import ConfigError
from registry.http.api import ApiRequest, ApiResponse, Routes, filter_headers, json_response
from registry.http.endpoints.misdirected import ELSEWHERE, NAME_FOR_ID, validate_deregistration
from registry.http.operations import (
    ACL_HEADERS,
    ARGUMENT,
    EACH,
    JSON_MEDIA,
    TEXT,
    TEXT_MEDIA,
    ErrorResponse,
    Parameter,
    QueryFlag,
    Requires,
    SuccessResponse,
    argument,
    one_of,
)
from registry.http.reads import filter_of, matching
from registry.http.requests.bodies import UNDECODABLE, json_body, read_json
from registry.http.requests.costly_writes import change_local
from registry.http.requests.params import BLOCKING, FILTER, WAIT
from registry.http.requests.targets import blocking_ms, origin_of
from registry.http.schemas.catalog_objects import (
    AddressObject,
    CheckObject,
    LocalityObject,
    NodeServiceObject,
    PortObject,
    WeightsObject,
    check_object,
    locality_object,
    ports_object,
)
from registry.http.schemas.definition_schemas import service_schema
from registry.http.schemas.mesh_settings import proxy_object
from registry.state.base import WriteOrigin
from registry.values.catalog import (
    CRITICAL,
    FROM_FILE_HEADER,
    PASSING,
    WARNING,
    fold,
    is_maintenance_id,
)
from registry.values.definitions import ServiceDefinition
from registry.values.sizes.limits import printable
from registry.values.steering import adjusted, drain_check
from registry.values.watch_types import NO_DEFINITION

routes = Routes(is_namespaced=True)


_SERVICE = argument("service", "The id of the service.")
_HASH = Parameter("hash", "Wait while the service's content has this hash.")
_FORMAT = Parameter("format", "`text` for only the status.", one_of("text"))
_REPLACE = QueryFlag(
    "replace-existing-checks",
    "Remove the service's checks that are not in the body.",
    is_strict=True,
)

READ_EACH = Requires("service", EACH, "read")
WRITE_EACH = Requires("service", EACH, "write")

UNKNOWN_SERVICE = ErrorResponse(404, "Unknown service ID …")
NO_SCRIPTS = ErrorResponse(500, "Scripts are disabled on this agent…")
_UNKNOWN = ErrorResponse(404, "unknown service ID: …")
_NO_ID = ErrorResponse(500, "Bad request: Missing serviceID")
_NO_NAME = ErrorResponse(500, "Bad request: Missing service Name")

#: A registration with up to this many health checks is parsed before its token is checked. Parsing
#: that many takes about a millisecond.
_FEW_CHECKS = 32

MAINTENANCE = "maintenance"

#: From best to worst.
_SEVERITY = (PASSING, WARNING, CRITICAL, MAINTENANCE)
_HEALTH_STATUS = {PASSING: 200, WARNING: 429, CRITICAL: 503, MAINTENANCE: 503}

_PROXY_KINDS = ("connect-proxy", "mesh-gateway", "terminating-gateway", "ingress-gateway")

_encode_sorted = msgspec.json.Encoder(order="sorted").encode


class AgentServiceObject(ApiObject, frozen=True):
    """A service of this agent. UNSET fields are omitted."""

    kind: str | UnsetType
    id: str
    service: str
    tags: tuple[str, ...]
    meta: dict[str, str]
    port: int
    ports: list[PortObject] | UnsetType
    address: str
    socket_path: str | UnsetType
    tagged_addresses: dict[str, AddressObject] | UnsetType
    weights: WeightsObject
    enable_tag_override: bool
    content_hash: str | UnsetType
    proxy: dict[str, Any] | UnsetType
    connect: dict[str, Any] | UnsetType
    datacenter: str
    locality: LocalityObject | UnsetType


class ServiceHealthObject(ApiObject, frozen=True):
    """A service with the aggregated status of its checks."""

    aggregated_status: str
    service: AgentServiceObject | None
    checks: list[CheckObject] | None


def _health_responses(shape: Any) -> tuple[SuccessResponse, ...]:
    """Describe the response for each health status, as JSON and text."""
    abouts = {
        200: "Passing",
        404: "Not found",
        429: "Warning",
        503: "Critical, or in maintenance mode",
    }
    return tuple(
        SuccessResponse(kind, about, status, (media,), ("X-Consul-Reason",))
        for status, about in abouts.items()
        for kind, media in ((shape if status != 404 else {}, JSON_MEDIA), (TEXT, TEXT_MEDIA))
    )


def agent_service_object(service: LocalService, datacenter: str) -> AgentServiceObject:
    given = service.definition
    weights = given.weights
    addresses = {
        name: AddressObject(each.address, each.port)
        for name, each in sorted(given.tagged_addresses.items())
    }
    native = bool(given.connect and given.connect.get("Native"))
    return AgentServiceObject(
        kind=given.kind or UNSET,
        id=given.id,
        service=given.name,
        tags=given.tags,
        meta=given.meta,
        port=given.port,
        address=given.address,
        enable_tag_override=given.enable_tag_override,
        ports=ports_object(given.ports),
        tagged_addresses=addresses or UNSET,
        weights=WeightsObject(weights.passing, weights.warning) if weights else WeightsObject(1, 1),
        content_hash=UNSET,
        proxy=proxy_object(given.proxy, local=True) if given.kind in _PROXY_KINDS else UNSET,
        connect={"Native": True} if native else UNSET,
        socket_path=given.socket_path or UNSET,
        datacenter=datacenter,
        locality=locality_object(given.locality),
    )


def content_hash(shown: AgentServiceObject) -> str:
    """Return a hash of the service. Equal content always gives the same hash."""
    return hashlib.blake2b(_encode_sorted(shown), digest_size=8).hexdigest()


# Permissions


async def local_permissions(request: ApiRequest) -> LocalPermissions:
    return LocalPermissions(request.agent.local, await request.caller.permissions())


def sync_token(request: ApiRequest) -> str:
    """Return the request's token, with which the registration will be written to the catalog.

    For the default token it returns "", so that syncs keep working when that token is replaced.
    """
    agent = request.agent
    if not agent.config.acl.enabled:
        return ""
    token = request.token or "anonymous"
    return "" if token == agent.acl.tokens.default else token


def sync_origin(request: ApiRequest) -> WriteOrigin | None:
    """Return the author that the catalog records for a local change; None stands for the agent.

    A change made with the default token has no author, because that token may have been replaced by
    the time of the sync.
    """
    has_default_token = request.agent.config.acl.enabled and not sync_token(request)
    return None if has_default_token else origin_of(request, "")


# Reading


@routes.get(
    "/v1/agent/services",
    FILTER,
    SuccessResponse(dict[str, AgentServiceObject], headers=ACL_HEADERS),
    READ_EACH,
)
async def services(request: ApiRequest) -> ApiResponse:
    """Return the services of this agent by id."""
    permissions = FilteringPermissions(await request.caller.permissions())
    found = request.agent.local.services
    objects = [agent_service_object(found[key], request.caller.datacenter) for key in sorted(found)]
    objects = [shown for shown in objects if permissions.allows("service", shown.service, "read")]
    fits = await filter_of(request, NodeServiceObject)
    response = json_response({shown.id: shown for shown in await matching(fits, objects)})
    response.headers += filter_headers(request, permissions, "service")
    return response


@routes.get(
    "/v1/agent/service/",
    _SERVICE,
    _HASH,
    *BLOCKING,
    SuccessResponse(AgentServiceObject, headers=("X-Consul-ContentHash", FROM_FILE_HEADER)),
    _UNKNOWN,
    READ_EACH,
)
async def service(request: ApiRequest) -> ApiResponse:
    """Return a service of this agent. `X-Registry-From-File` is set if a file defines it."""
    local = request.agent.local
    known_hash = _HASH.of(request)
    deadline = time.monotonic() + blocking_ms(request, WAIT.of(request)) / 1000
    while True:
        permissions = await request.caller.permissions()
        with local.waiting_for_service(request.argument) as waiter:
            if (found := local.service(request.argument)) is None:
                raise _UNKNOWN.error(request.argument)
            LocalPermissions(local, permissions).validate_service(request.argument, "read")
            shown = agent_service_object(found, request.caller.datacenter)
            found_hash = content_hash(shown)
            left = deadline - time.monotonic()
            if found_hash != known_hash or left <= 0:
                rendered = msgspec.structs.replace(shown, content_hash=found_hash)
                response = json_response(rendered)
                response.headers.append(("X-Consul-Contenthash", found_hash))
                if local.is_from_file(request.argument):
                    response.headers.append((FROM_FILE_HEADER, "true"))
                return response
            with suppress(TimeoutError):  # the next iteration returns the unchanged service
                async with (
                    asyncio.timeout(left),
                    until_permissions_change(request.caller, permissions),
                ):
                    await waiter.event.wait()


# Health


@routes.get(
    "/v1/agent/health/service/id/",
    _SERVICE,
    _FORMAT,
    *_health_responses(ServiceHealthObject),
    _NO_ID,
    READ_EACH,
)
async def health_by_id(request: ApiRequest) -> ApiResponse:
    """Return the health of a service of this agent; the status code shows it, too."""
    service_id = request.argument
    if not service_id:
        raise _NO_ID.error()
    local = request.agent.local
    permissions = FilteringPermissions(await request.caller.permissions())
    found = local.service(service_id)
    if found is None:
        reason = f"ServiceId {_SERVICE.of(request)} not found"
        if _wants_text(request):  # Consul labels this plain text as JSON
            return _with_reason(json_response(reason, status=404), reason)
        return _health_response(request, reason, ServiceHealthObject(CRITICAL, None, None))
    LocalPermissions(local, permissions).validate_service(service_id, "read")
    health = service_health(local, found, LocalPermissions(local, permissions))
    response = _health_response(request, health.aggregated_status, health)
    response.headers += filter_headers(request, permissions, "node")
    return response


@routes.get(
    "/v1/agent/health/service/name/",
    argument("name", "The name of the service."),
    _FORMAT,
    *_health_responses(list[ServiceHealthObject]),
    _NO_NAME,
    Requires("service", ARGUMENT, "read"),
)
async def health_by_name(request: ApiRequest) -> ApiResponse:
    """Return the health of a service's local instances; the worst one sets the status code."""
    name = request.argument
    if not name:
        raise _NO_NAME.error()
    local = request.agent.local
    permissions = FilteringPermissions(await request.caller.permissions())
    # Check each instance's own name below, because ACL rules are case-sensitive.
    allowed = await request.caller.permissions()
    named = (each for each in local.services.values() if fold(each.definition.name) == fold(name))
    found = [each for each in named if allowed.allows("service", each.definition.name, "read")]
    if not found:
        return _health_response(request, f"ServiceName {name} Not Found", [])
    found.sort(key=lambda each: each.definition.id)
    healths = [service_health(local, each, LocalPermissions(local, permissions)) for each in found]
    response = _health_response(request, worst(each.aggregated_status for each in healths), healths)
    response.headers += filter_headers(request, permissions, "node")
    return response


def service_health(
    local: LocalState, found: LocalService, permissions: LocalPermissions
) -> ServiceHealthObject:
    """Return a service with its checks and its overall status.

    The status includes checks that the token may not see. A drained service is in "maintenance".
    """
    checks = local.checks_of(found.definition.id, with_node=True)
    status = worst(
        MAINTENANCE if is_maintenance_id(check.check_id) else check.status for check in checks
    )
    rendered = [
        _health_check(check, local.node_name) for check in checks if permissions.shows(check)
    ]
    by = local.adjustments.get(found.definition.id)
    if by and (drain := drain_check(adjusted(catalog_service(found), by))):
        status = MAINTENANCE
        rendered.append(check_object(msgspec.structs.replace(drain, node=local.node_name)))
    return ServiceHealthObject(
        status, agent_service_object(found, local.config.datacenter), rendered
    )


def worst(statuses: Iterable[str]) -> str:
    return max(statuses, key=_SEVERITY.index, default=PASSING)


def agent_check_object(check: LocalCheck, node: str) -> CheckObject:
    return CheckObject(
        node=node,
        check_id=check.check_id,
        name=check.name,
        status=check.status,
        output=check.output,
        service_id=check.service_id,
        service_name=check.service_name,
        service_tags=check.service_tags,
        notes=check.definition.notes,
        type=check.type_name,
        definition={},
        create_index=0,
        modify_index=0,
    )


def _health_check(check: LocalCheck, node: str) -> CheckObject:
    rendered = agent_check_object(check, node)
    tags = check.service_tags or None
    return msgspec.structs.replace(rendered, service_tags=tags, type="", definition=NO_DEFINITION)


def _wants_text(request: ApiRequest) -> bool:
    return request.headers.get("accept", "").startswith(TEXT_MEDIA) or _FORMAT.of(request) == "text"


def _health_response(request: ApiRequest, reason: str, body: Any) -> ApiResponse:
    """Return `body` as JSON, or `reason` if the client wants text.

    `reason` is the health status, or says what was not found.
    """
    code = _HEALTH_STATUS.get(reason, 404)
    if not _wants_text(request):
        return _with_reason(json_response(body, status=code), reason)
    text = reason.encode("utf-8", "surrogateescape")
    return _with_reason(ApiResponse(code, text, TEXT_MEDIA), reason)


def _with_reason(response: ApiResponse, reason: str) -> ApiResponse:
    # A header is one line of Latin-1, but a name may contain any character.
    rendered = printable(reason).encode("ascii", "replace").decode()
    response.headers.append(("X-Consul-Reason", rendered))
    return response


# Registering

NODE_ADDRESS_HEADER = "X-Registry-Node-Address"


@routes.put(
    "/v1/agent/service/register",
    _REPLACE,
    json_body(service_schema()),
    NO_SCRIPTS,
    ErrorResponse(500, "ServiceTaggedAddresses['…'] …"),
    WRITE_EACH,
    SuccessResponse(headers=(NODE_ADDRESS_HEADER,)),
    is_consuls=True,
)
async def register(request: ApiRequest) -> ApiResponse:
    """Register a service with this agent.

    `X-Registry-Node-Address` is the address that clients get for a service without its own.
    """
    definition = await _read_definition(request)
    replace = _REPLACE.of(request)
    local = request.agent.local
    authorize = partial((await local_permissions(request)).validate_new_service, definition)
    add = partial(
        local.add_service,
        definition,
        replace_checks=replace,
        authorize=authorize,
        origin=sync_origin(request),
    )
    await change_local(request, add, *definition.checks)
    request.agent.warn_of_registration(service_warnings(definition))
    return ApiResponse(headers=[(NODE_ADDRESS_HEADER, request.agent.config.advertise_addr)])


async def _read_definition(request: ApiRequest) -> ServiceDefinition:
    body = await read_json(request)
    if (name := _name_if_large(body)) is not None:  # check the token before the costly parsing
        (await request.caller.permissions()).validate("service", name, "write")
    definition = read_definition(request, body, read_service, validate_service)
    if transforms := request.agent.plugins.service_transforms():
        authorize = partial((await local_permissions(request)).validate_new_service, definition)
        request.agent.local.validate_caller(definition.checks, authorize)
        check_types = request.agent.plugins.check_types()
        definition = await transformed(transforms, definition, "http", check_types)
    checks = tuple(msgspec.structs.replace(check, token="") for check in definition.checks)
    return msgspec.structs.replace(definition, token=sync_token(request), checks=checks)


def _name_if_large(body: Any) -> str | None:
    """Return the service's name if the registration `body` has many checks, otherwise None."""
    members = {key.lower(): body[key] for key in body} if isinstance(body, dict) else {}
    name = members.get("name") or ""
    checks = members.get("checks")
    is_large = isinstance(checks, list) and len(checks) > _FEW_CHECKS
    return name if is_large and isinstance(name, str) else None


def read_definition[Definition](
    request: ApiRequest,
    body: Any,
    read: Callable[..., Definition],
    validate: Callable[[Definition], None],
) -> Definition:
    """Return the valid definition in the body. Raise `HttpError` or `DefinitionRefused`."""
    try:
        definition = read(body, source="http", check_types=request.agent.plugins.check_types())
    except ConfigError as error:
        raise UNDECODABLE.error(error.reason) from None
    validate(definition)
    return definition


@routes.put(
    "/v1/agent/service/deregister/",
    _SERVICE,
    ELSEWHERE,
    NAME_FOR_ID,
    ErrorResponse(500, "ServiceID missing"),
    UNKNOWN_SERVICE,
    WRITE_EACH,
    is_consuls=True,
)
async def deregister(request: ApiRequest) -> None:
    """Deregister a service and its checks; succeeds if no node has it."""
    local = request.agent.local
    permissions = await local_permissions(request)
    await validate_deregistration(request, "service")
    authorize = partial(permissions.validate_service, request.argument, "write")
    remove = partial(
        local.remove_service, request.argument, sync_token(request), authorize, sync_origin(request)
    )
    await change_local(request, remove)
