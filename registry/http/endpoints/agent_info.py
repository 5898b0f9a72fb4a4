"""`/v1/agent`: information about the agent, and commands to it.

Configuration, host, members, live log, plugins, watches; join, leave, reload and its tokens.
"""

import asyncio
import os
import platform
import re
import sys
import threading
from collections.abc import AsyncIterator
from typing import Any, TypedDict

import msgspec

from registry import REVISION
from registry.acl.filtered_results import FilteringPermissions
from registry.acl.permissions import READ_ALL
from registry.agent.acl.tokens import KINDS, OLD_KINDS
from registry.agent.facade import AgentFacade
from registry.agent.local.state import LocalState
from registry.agent.process.logs import LogTap
from registry.agent.watches.handlers import handler_labels
from registry.agent.watches.status import WatchList
from registry.api_objects.agent import PluginObject, ReloadObject, WatchObject
from registry.config.log_levels import level_of
from registry.enums import Resource
from registry.errors import (
    ConfigError,
    EngineUnavailable,
    NotFound,
    OtherCluster,
    RegistryError,
    Rejected,
)
from registry.http.api import (
    TEXT_TYPE,
    ApiRequest,
    ApiResponse,
    HttpError,
    Routes,
    filter_headers,
    json_response,
)
from registry.http.endpoints.coordinate import CoordinateObject, point_object
from registry.http.operations import (
    ACL_DISABLED,
    ACL_HEADERS,
    ANY_TOKEN,
    EACH,
    OWN_NODE,
    PLAIN_TEXT,
    TEXT,
    ErrorResponse,
    Parameter,
    QueryFlag,
    Requires,
    SuccessResponse,
    argument,
    one_of,
    rejections,
)
from registry.http.reads import filter_of, matching
from registry.http.requests.bodies import json_body
from registry.http.requests.params import FILTER
from registry.http.schemas.body_readers import fields, read_body, text
from registry.http.schemas.debug_config import debug_config, render_config
from registry.plugins.redacted_settings import redacted_unread
from registry.values.definitions import WatchDefinition
from registry.values.members import Member
from registry.values.text.quote import listed
from registry.values.text.times import time_text
from registry.values.watch_types import RESOURCES

routes = Routes()

AGENT_READ = Requires("agent", OWN_NODE, "read")
AGENT_WRITE = Requires("agent", OWN_NODE, "write")

_NO_SEGMENTS = ErrorResponse(500, "Network segments are not supported in this version of Consul")
_WAN_SEGMENT = ErrorResponse(400, "Cannot provide a segment with wan=true")
_NO_SERVER = ErrorResponse(500, "Must be a server to join WAN cluster")
_NO_NODE = ErrorResponse(500, "agent: No node found with name '…'")
_NO_WAN = ErrorResponse(400, "Only servers are in the WAN pool: send this request to a server")

_LIST_WAN = QueryFlag("wan", "List the WAN pool, which spans all datacenters.")
_JOIN_WAN = QueryFlag("wan", "Join the WAN pool, which spans all datacenters.", is_strict=True)
_SEGMENT = Parameter("segment", "Segments are not supported: `_all` or empty.", one_of("", "_all"))
_PRUNE = QueryFlag("prune", "Also remove it from the list of members.", is_strict=True)
_LEAVE_WAN = QueryFlag("wan", "The member is a server of the WAN pool: `NODE.DATACENTER`.")
_LOG_JSON = QueryFlag("logjson", "Send each line as JSON.")
_LOG_LEVEL = Parameter(
    "loglevel",
    "The lowest level to send.",
    one_of("trace", "debug", "info", "warn", "error"),
    errors=(ErrorResponse(400, "Bad request: Unknown log level: …"),),
)

#: Go's zero `time.Time`, shown where there is no date.
_NO_DATE = "0001-01-01T00:00:00Z"

#: Separates the reasons of a failed join, one for each address of the host.
_NEXT_REASON = re.compile("; (?=Failed to )")


#: A `Member` in a response: it has every field, and the status is a plain number.
MemberObject: Any = TypedDict(  # type: ignore[misc]  # the fields are computed
    "MemberObject",
    {field.encode_name: field.type for field in msgspec.structs.fields(Member)} | {"Status": int},
)


class SelfObject(TypedDict):
    Config: dict[str, Any]
    DebugConfig: dict[str, Any]
    Coord: CoordinateObject | None
    Member: MemberObject
    Stats: dict[str, dict[str, str]]
    Meta: dict[str, str]


class VersionObject(TypedDict):
    SHA: str
    BuildDate: str
    HumanVersion: str
    FIPS: str


class HostObject(TypedDict):
    Memory: dict[str, float]
    CPU: list[dict[str, Any]]
    Host: dict[str, Any]
    Disk: dict[str, Any]
    CollectionTime: int
    Errors: list[str] | None


@routes.get("/v1/agent/self", AGENT_READ)
async def self_(request: ApiRequest) -> SelfObject:
    """Return the agent's configuration, member and statistics."""
    agent = request.agent
    coordinate = agent.membership.coordinate()
    return {
        "Config": {
            "Datacenter": request.caller.datacenter,
            "PrimaryDatacenter": agent.config.primary_datacenter,
            "NodeName": agent.node_name,
            "NodeID": agent.node_id,
            "Revision": REVISION,
            "Server": agent.config.server,
            "Version": agent.config.reported_version,
        },
        "DebugConfig": {**debug_config(agent.config), "Plugins": _render_plugins(agent)},
        "Coord": None if agent.config.disable_coordinates else point_object(coordinate),
        "Member": msgspec.to_builtins(agent.membership.local_member()),
        "Stats": statistics(agent),
        "Meta": agent.config.own_node_meta,
    }


@routes.get("/v1/agent/version", ANY_TOKEN)
async def version(request: ApiRequest) -> VersionObject:
    """Return the Consul version that the API is compatible with."""
    reported = request.agent.config.reported_version
    return {"SHA": "", "BuildDate": _NO_DATE, "HumanVersion": reported, "FIPS": ""}


def _render_plugins(agent: AgentFacade) -> dict[str, Any]:
    """Return the `plugins` section of the configuration.

    Settings that a plugin has parsed are shown with their effective values, including defaults.
    """
    section = agent.config.plugins
    unread = {name: redacted_unread(given) for name, given in section.settings.items()}
    active = agent.plugins.redacted_settings()
    return {**render_config(section), "Settings": {**unread, **active}}


#: Architecture names as Go spells them.
_GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}


def statistics(agent: AgentFacade) -> dict[str, dict[str, str]]:
    """Return the blocks that `registry info` shows. All values are text."""
    blocks = {
        "agent": _local_statistics(agent.local),
        "build": {"prerelease": "", "revision": REVISION, "version": agent.config.reported_version},
        "consul": {"server": str(agent.config.server).lower()},
        "runtime": {
            "arch": _GO_ARCHITECTURES.get(platform.machine(), platform.machine()),
            "cpu_count": str(os.cpu_count() or 1),
            # Python has no goroutines, so count tasks and threads.
            "goroutines": str(len(asyncio.all_tasks()) + threading.active_count()),
            "max_procs": str(os.cpu_count() or 1),
            "os": sys.platform,
            "version": f"python{platform.python_version()}",
        },
        "serf_lan": agent.membership.statistics(),
    }
    if wan := agent.membership.statistics(wan=True):
        blocks["serf_wan"] = wan
    for name, values in agent.servers.backend.statistics().items():
        blocks[name] = {**blocks.get(name, {}), **values}
    if agent.config.acl.enabled:
        blocks["consul"]["acl"] = (
            "observe (not enforced)" if agent.config.acl.observes else "enabled"
        )
    return blocks


def _local_statistics(local: LocalState) -> dict[str, str]:
    checks = list(local.checks.values())
    ttls = sum(1 for check in checks if check.definition.ttl_ns)
    return {
        "check_monitors": str(sum(1 for check in checks if check.definition.args)),
        "check_ttls": str(ttls),
        "checks": str(len(checks)),
        "services": str(len(local.services)),
    }


@routes.get(
    "/v1/agent/members",
    _LIST_WAN,
    _SEGMENT,
    FILTER,
    SuccessResponse(list[MemberObject] | None, headers=ACL_HEADERS),
    _NO_SEGMENTS,
    _WAN_SEGMENT,
    Requires("node", EACH, "read"),
    is_namespaced=True,
)
async def members(request: ApiRequest) -> ApiResponse:
    """List the members of the gossip pool."""
    wan = _LIST_WAN.of(request)
    if _SEGMENT.of(request) not in ("", "_all"):
        raise (_WAN_SEGMENT if wan else _NO_SEGMENTS).error()
    fits = await filter_of(request, MemberObject)
    permissions = FilteringPermissions(await request.caller.permissions())
    found = request.agent.membership.members(wan=wan)
    rendered = [
        member for member in found if permissions.allows("node", _node_of(member, wan), "read")
    ]
    # An empty list is sent as null, or as [] if ACLs hide all members. This choice ignores
    # `?filter=`, which could otherwise be used to learn about hidden members.
    response = json_response(
        await matching(fits, rendered) or ([] if found and not rendered else None)
    )
    response.headers += filter_headers(request, permissions, "node")
    return response


def _node_of(member: Member, wan: bool) -> str:
    return member.name.removesuffix(f".{member.tags.get('dc')}") if wan else member.name


@routes.put(
    "/v1/agent/join/",
    argument("address", "Address of that agent: `IP` or `IP:port`."),
    _JOIN_WAN,
    *rejections("1 error occurred:\n\t* Failed to …", "… errors occurred:\n\t* Failed to …"),
    _NO_SERVER,
    AGENT_WRITE,
    is_namespaced=True,
    is_consuls=True,
)
async def join(request: ApiRequest) -> None:
    """Join the gossip pool of another agent."""
    wan = _JOIN_WAN.of(request)
    if wan and not request.agent.config.server:
        raise _NO_SERVER.error()
    membership = request.agent.membership
    try:
        await membership.join(request.argument, wan=wan)
    except RegistryError as error:
        may_follow = isinstance(error, OtherCluster) and not wan
        if may_follow and await membership.follow([request.argument]):
            return
        host = request.argument.rpartition(":")[0] or request.argument
        reasons = _NEXT_REASON.split(str(error))
        if not reasons[0].startswith(("Failed to join", "Failed to resolve")):
            reasons = [f"Failed to join {host}: {error}"]
        raise HttpError(500, listed(reasons)) from error


@routes.put(
    "/v1/agent/force-leave/",
    argument("node", "The name of the member."),
    _PRUNE,
    _LEAVE_WAN,
    _NO_NODE,
    _NO_WAN,
    Requires("operator", "", "write"),
    is_namespaced=True,
    is_consuls=True,
)
async def force_leave(request: ApiRequest) -> None:
    """Mark a failed member as left."""
    prune = _PRUNE.of(request)
    wan = _LEAVE_WAN.of(request)
    if wan and not request.agent.config.server:
        raise _NO_WAN.error()
    try:
        await request.agent.membership.force_leave(request.argument, prune=prune, wan=wan)
    except NotFound as error:
        raise _NO_NODE.error(request.argument) from error


_RESTART = QueryFlag(
    "restart",
    "Announce a restart: the node keeps its services, sessions and vote for `restart_grace`.",
    is_strict=True,
)


@routes.put("/v1/agent/leave", _RESTART, AGENT_WRITE, is_consuls=True)
async def leave(request: ApiRequest) -> None:
    """Leave the gossip pool and stop the agent."""
    await request.agent.process.leave(_RESTART.of(request))


_FORCE = QueryFlag(
    "force", "Take over even if other servers are alive. They stop answering.", is_strict=True
)
_NO_TAKEOVER = ErrorResponse(400, "cannot take over: …")


# Needs `agent:write`, not `operator:write`: without a cluster only the recovery token works.
@routes.put("/v1/agent/take-over", _FORCE, _NO_TAKEOVER, AGENT_WRITE)
async def take_over(request: ApiRequest) -> None:
    """Take over the cluster's log in an external log engine from the former servers."""
    try:
        await request.agent.own_server.take_over_log(_FORCE.of(request))
    except (Rejected, EngineUnavailable) as error:
        raise _NO_TAKEOVER.error(getattr(error, "reason", str(error))) from error


@routes.put(
    "/v1/agent/reload",
    SuccessResponse(about="Nothing changed, and no restart is pending"),
    SuccessResponse(ReloadObject, "The changed items and the outcome for each"),
    ErrorResponse(500, "…"),
    AGENT_WRITE,
    is_consuls=True,
)
async def reload(request: ApiRequest) -> ApiResponse:
    """Read the configuration files again."""
    try:
        report = await request.agent.reloads.reload()
    except ConfigError as error:
        raise HttpError(500, str(error)) from error
    return (
        json_response(report.plain()) if report.items or report.pending_restart else ApiResponse()
    )


_DISABLED = QueryFlag("disabled", "Also list the features and plugins that are disabled.")


@routes.get("/v1/agent/plugins", _DISABLED, SuccessResponse(list[PluginObject]), AGENT_READ)
async def plugins(request: ApiRequest) -> list[dict[str, Any]]:
    """List the plugins with their statistics and errors."""
    return request.agent.plugins.report(with_disabled=_DISABLED.of(request))


# Watches


@routes.get(
    "/v1/agent/watches", SuccessResponse(list[WatchObject], headers=ACL_HEADERS), AGENT_READ
)
async def watches(request: ApiRequest) -> ApiResponse:
    """List the agent's watches, each with the last run of its handler.

    `Result` is `waiting` (for the first data), `running`, `ok`, `failed` or `retrying`. A watch is
    left out if the token may not read the key, service or event that the watch names.
    """
    permissions = FilteringPermissions(await request.caller.permissions())
    visible = [
        (watch, status)
        for watch, status in request.agent.part(WatchList).entries
        if _may_see_watch(request.agent.local, permissions, watch)
    ]
    handlers = handler_labels([watch for watch, _ in visible])
    found = [
        WatchObject(
            Watch=watch.label,
            Handler=handler,
            Runs=status.runs,
            LastRun=time_text(status.last_run_ms) if status.runs else None,
            Result=status.result,
            Error=status.error,
            ReadError=status.read_error,
        )
        for (watch, status), handler in zip(visible, handlers, strict=True)
    ]
    response = json_response(found)
    response.headers += filter_headers(request, permissions, "key", "service", "event")
    return response


def _may_see_watch(
    local: LocalState, permissions: FilteringPermissions, watch: WatchDefinition
) -> bool:
    service = local.service(watch.service_id)
    name = service.definition.name if service else watch.subject
    if watch.app:
        name = f"config/{watch.app}/default/"
    return not name or permissions.allows(RESOURCES[watch.type], name, "read")


# Tokens

_TOKEN_KINDS = {kind: kind for kind in KINDS} | OLD_KINDS
_KIND = argument("kind", "The kind of token.", schema=one_of(*_TOKEN_KINDS))
_TOKEN = json_body({"type": "object", "properties": {"Token": TEXT}})
_UNKNOWN_KIND = ErrorResponse(404, 'Token "…" is unknown')


@routes.put(
    "/v1/agent/token/",
    _KIND,
    _TOKEN,
    ACL_DISABLED,
    _UNKNOWN_KIND,
    AGENT_WRITE,
    has_secret_ids=True,
    is_consuls=True,
)
async def set_token(request: ApiRequest) -> None:
    """Replace one of the agent's own tokens."""
    if not request.agent.config.acl.enabled:
        raise ACL_DISABLED.error()
    (await request.caller.permissions()).enforced.validate(
        "agent", request.agent.node_name, "write"
    )
    given = await read_body(request, fields(token=text), "api.AgentToken")
    if (kind := _TOKEN_KINDS.get(request.argument)) is None:
        raise _UNKNOWN_KIND.error(_KIND.of(request))
    await request.agent.acl.tokens.set(kind, given.get("token", ""))


# The live log


@routes.get("/v1/agent/monitor", _LOG_LEVEL, _LOG_JSON, PLAIN_TEXT, AGENT_READ)
async def monitor(request: ApiRequest) -> ApiResponse:
    """Stream the log until the client disconnects.

    Unless the token may read all names, the variable parts of each line are hidden.
    """
    try:
        level = level_of(_LOG_LEVEL.of(request) or "INFO")
    except ValueError as error:
        raise HttpError(400, f"Bad request: {error}") from error
    is_bare = not await _reads_all_names(request)
    lines = _lines(
        request.agent.process.log_tap, level, as_json=_LOG_JSON.of(request), is_bare=is_bare
    )
    return ApiResponse(200, content_type=TEXT_TYPE, stream=lines, is_feed=True)


async def _reads_all_names(request: ApiRequest) -> bool:
    if request.agent.acl.tokens.is_recovery(request.token):
        return True  # the recovery token needs the full log for repairs
    permissions = await request.caller.permissions()
    named: tuple[Resource, ...] = ("key", "service", "node", "session", "event", "query")
    return permissions.allows("acl", "", "read") and all(
        permissions.allows(each, "", READ_ALL) for each in named
    )


async def _lines(tap: LogTap, level: int, *, as_json: bool, is_bare: bool) -> AsyncIterator[bytes]:
    with tap.watch(level, as_json=as_json) as watcher:
        watcher.hides_arguments = is_bare
        async for line in watcher.lines():
            yield line.encode("utf-8", "backslashreplace")


# The host


@routes.get("/v1/agent/host", SuccessResponse(HostObject), Requires("operator", "", "read"))
async def host(request: ApiRequest) -> dict[str, Any]:
    """Return facts about the agent's host."""
    path = request.agent.config.data_dir or "/"
    return await asyncio.to_thread(_host_facts, path)


def _host_facts(path: str) -> dict[str, Any]:
    from registry.http.schemas.host_facts import host_facts  # loads psutil, in this thread

    return host_facts(path)
