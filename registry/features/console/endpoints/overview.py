"""`/v1/internal/ui`: totals, problems, locks and the state of servers, for the web UI."""

from typing import Literal, TypedDict, cast

import msgspec
from msgspec import UnsetType

from registry import __version__, version_in_build
from registry.api_objects.base import ApiObject
from registry.api_objects.diagnostics import AbsentNode, BlockedRecord
from registry.calls.cluster import (
    AbsentNodesCall,
    AutopilotCall,
    AutopilotReport,
    ReplicationHistoryCall,
    ServerHealth,
)
from registry.calls.syncs import BlockedRecordsCall
from registry.features.console.state.overview import COUNTED_MAX, KvCount, LockWaits
from registry.features.console.state.times import ChangeTimes
from registry.http import subjects
from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, json_response
from registry.http.endpoints.kv import key_json
from registry.http.operations import (
    ANY_TOKEN,
    OWN_NODE,
    Parameter,
    Requires,
    SuccessResponse,
)
from registry.http.reads import ask, read_response
from registry.http.requests.params import CONSISTENCY, DATACENTER, READ
from registry.http.schemas.log_status import EngineConditionObject, condition_field
from registry.runtime.wall_clock import now_ms
from registry.state.catalog.queries import CountUsage

routes = Routes(is_namespaced=True)

_KEY_PLUGINS = {"appconfig", "kv"}

_SESSION = Parameter("session", "The ID of the session.")
_SERVICE = Parameter("service", "Only the records of the service with this name.")


class OverviewObject(ApiObject, frozen=True):
    waits_for_restart: tuple[str, ...]


class WaitObject(TypedDict):
    Key: str
    Count: int


class ServerObject(ApiObject, frozen=True):
    id: str
    name: str
    address: str
    voter: bool
    healthy: bool
    leader: bool
    applied_index: int
    commit_index: int
    lag_entries: int
    last_contact_ms: int
    version: str
    log_engine: EngineConditionObject | UnsetType


class SampleObject(ApiObject, frozen=True):
    age_ms: int
    commit_index: int
    lag_entries: dict[str, int]


class ClusterObject(ApiObject, frozen=True):
    leader: str
    term: int
    servers: list[ServerObject]


class TotalsObject(ApiObject, frozen=True):
    """The totals of a datacenter. `HasMoreKeys` means that counting stopped at `Keys`."""

    nodes: int
    services: int
    instances: int
    keys: int
    has_more_keys: bool


_AccessControl = Literal["off", "enforce", "observe"]


class StartObject(ApiObject, frozen=True):
    """What the UI needs before a sign-in. `AccessControl` is "off", "enforce" or "observe".

    `KeyPlugins` lists which of the plugins "appconfig" and "kv" are enabled. `Version` is the
    registry's own version, not the Consul version that it reports elsewhere. `Timeline` says
    whether the timeline is enabled, and `ReleaseDirectory` whether the agent serves a directory.
    `TimeMs` is the agent's clock, which the browser's may not match.
    """

    datacenter: str
    access_control: _AccessControl
    key_plugins: list[str]
    version: str
    timeline: bool
    release_directory: bool
    time_ms: int


@routes.get("/v1/internal/ui/start", ANY_TOKEN)
async def start(request: ApiRequest) -> StartObject:
    """Return the facts that the web UI needs before a user signs in. Needs no token."""
    agent = request.agent
    acl = agent.config.acl
    installed = {plugin["Name"] for plugin in agent.plugins.report()}
    mode = cast("_AccessControl", acl.mode) if acl.enabled else "off"
    key_plugins = sorted(installed & _KEY_PLUGINS)
    return StartObject(
        datacenter=request.caller.datacenter,
        access_control=mode,
        key_plugins=key_plugins,
        version=__version__,
        timeline="timeline" in installed,
        release_directory=bool(agent.config.release_dir),
        time_ms=now_ms(),
    )


@routes.get("/v1/internal/ui/summary", DATACENTER, *CONSISTENCY)
async def summary(request: ApiRequest) -> TotalsObject:
    """Return the numbers of nodes, services, instances and keys."""
    options = request.options
    usage = (await ask(request, CountUsage(), options)).value
    keys = (await ask(request, KvCount(), options)).value
    return TotalsObject.of(usage, keys=keys, has_more_keys=keys == COUNTED_MAX)


@routes.get("/v1/internal/ui/times", *READ)
async def times(request: ApiRequest) -> ReadResponse[list[list[int]]]:
    """Return a table that maps indexes to the approximate times of their changes.

    The rows are `[index, Unix time in milliseconds]`, sorted by index. To date a `ModifyIndex`,
    take the last row whose index is not greater. The result may be off by a few seconds, or by 2%
    of its age. Changes before the first row cannot be dated.
    """
    query = ChangeTimes()
    meta = await ask(request, query, at_once=True)
    return read_response(query, meta, [list(row) for row in meta.value])


@routes.get(
    "/v1/internal/ui/lock-waits",
    DATACENTER,
    *CONSISTENCY,
    _SESSION,
    SuccessResponse(list[WaitObject]),
)
async def lock_waits(request: ApiRequest) -> ApiResponse:
    """Count the requests that wait for changes of a session's locked keys.

    Clients wait for a lock with blocking reads of its key, and holders notice its loss in the same
    way. Keys that no request waits for are left out.
    """
    request.declare(subjects.of_paths("/v1/session/list", "/v1/kv/"))
    found = await ask(request, LockWaits(session=_SESSION.of(request)), request.options)
    return json_response(
        [{"Key": msgspec.Raw(key_json(key)), "Count": count} for key, count in found.value]
    )


@routes.get("/v1/internal/ui/overview")
async def overview(request: ApiRequest) -> OverviewObject:
    """List problems of this agent that no other page shows.

    `WaitsForRestart`: settings that have changed in this agent's configuration files since it
    started, and that need a restart.
    """
    request.declare(subjects.of_paths("/v1/agent/self"))
    agent = request.agent
    pending = agent.reloads.pending_restart
    if pending and not (await request.caller.permissions()).allows(
        "agent", agent.node_name, "read"
    ):
        pending = ()
    return OverviewObject(pending)


@routes.get("/v1/internal/ui/absent-nodes", DATACENTER)
async def absent_nodes(request: ApiRequest) -> list[AbsentNode]:
    """List the nodes that the catalog shows as healthy, although they are absent from gossip.

    There are three reasons. `restarting`: the agent is being restarted. `no-gossip`: it answers the
    servers, but not over gossip. `unknown`: a new leader is still waiting for it to connect.
    """
    request.declare(subjects.of_paths("/v1/agent/members", "/v1/catalog/nodes"))
    return await request.caller.ask(AbsentNodesCall())


@routes.get("/v1/internal/ui/blocked-records", DATACENTER, _SERVICE)
async def blocked_records(request: ApiRequest) -> list[BlockedRecord]:
    """List the nodes, services and checks that their agents cannot write to the catalog.

    The list has at most 32 records per agent, and 2,000 in all.
    """
    service = _SERVICE.of(request)
    request.declare(
        subjects.of_service(service) if service else subjects.of_paths("/v1/health/state/any")
    )
    return await request.caller.ask(BlockedRecordsCall(service=service))


@routes.get("/v1/internal/ui/cluster", DATACENTER)
async def cluster(request: ApiRequest) -> ClusterObject:
    """Return how far each server has replicated the log.

    The figures come from the leader. `CommitIndex` is the last committed entry that a server has,
    `AppliedIndex` the last one in its state, and `LagEntries` the number of committed entries that
    it lacks. `LastContactMs` is how long its response is overdue, -1 if there was none.
    """
    request.declare(subjects.of_paths("/v1/operator/autopilot/state"))
    report = await request.caller.ask(AutopilotCall())
    leader = next((server.id for server in report.servers if server.leader), "")
    builds = {
        member.tags.get("id"): member.tags.get("build", "")
        for member in request.agent.membership.members()
    }
    servers = [_server(each, report, builds.get(each.id, "")) for each in report.servers]
    return ClusterObject(leader, report.term, servers)


@routes.get("/v1/internal/ui/cluster-history", DATACENTER, Requires("agent", OWN_NODE, "read"))
async def cluster_history(request: ApiRequest) -> list[SampleObject]:
    """Return how the log has advanced in the last half hour, oldest first.

    The leader takes a sample every two seconds and keeps it in memory, so a new leader starts with
    none. `LagEntries` maps each follower's ID to its lag. Needs the permissions of both the metrics
    and the state of autopilot.
    """
    request.declare(subjects.of_paths("/v1/agent/metrics", "/v1/operator/autopilot/state"))
    samples = await request.caller.ask(ReplicationHistoryCall())
    return [SampleObject(each.age_ms, each.commit_index, each.lag_entries) for each in samples]


def _server(server: ServerHealth, report: AutopilotReport, build: str) -> ServerObject:
    committed = min(server.last_index, report.commit_index)
    lag = max(0, report.commit_index - server.last_index)
    ours = version_in_build(build)  # "" while gossip does not list the server
    # Servers apply committed entries at once.
    return ServerObject.of(
        server,
        healthy=server.healthy or server.is_briefly_late,
        applied_index=committed,
        commit_index=committed,
        lag_entries=lag,
        version=f"registry {ours}" if ours else server.version,
        log_engine=condition_field(server.condition),
    )
