"""`/v1/internal/ui`: times of changes, problems, locks and the state of servers, for the web UI."""

from __future__ import annotations

import time
from typing import Any, TypedDict

import msgspec

from registry.http.api import ApiRequest, ApiResponse, ReadResponse, Routes, json_response
from registry.http.endpoints.kv import key_json
from registry.http.operations import Answer, Parameter
from registry.http.params import DATACENTER, READ
from registry.http.reads import ask, read_response
from registry.server.autopilot import AutopilotReport, ServerHealth
from registry.server.rpc.calls import AutopilotCall
from registry.state.catalog.flapping import FlappingCheck, FlappingChecks
from registry.state.locks import LockWaits
from registry.state.times import ChangeTimes

routes = Routes()

_SESSION = Parameter("session", "The ID of the session.")


class FlappingObject(TypedDict):
    Node: str
    CheckID: str
    Name: str
    ServiceName: str
    Changes: int
    SinceMs: int


class OverviewObject(TypedDict):
    Flapping: list[FlappingObject]
    WaitsForRestart: list[str]


class WaitObject(TypedDict):
    Key: str
    Count: int


class ServerObject(TypedDict):
    ID: str
    Name: str
    Address: str
    Voter: bool
    Healthy: bool
    Leader: bool
    AppliedIndex: int
    CommitIndex: int
    LagEntries: int
    LastContactMs: int
    Version: str


class ClusterObject(TypedDict):
    Leader: str
    Term: int
    Servers: list[ServerObject]


@routes.get("/v1/internal/ui/times", *READ)
async def times(request: ApiRequest) -> ReadResponse[list[list[int]]]:
    """Return when changes were made.

    Pairs of an index and a time in milliseconds since 1970, ascending by index. A change with some
    `ModifyIndex` was made at the time of the last pair whose index is not greater. The error is
    some seconds, or 2% of the time since then. The times of older changes are unknown.
    """
    query = ChangeTimes()
    meta = await ask(request, query, at_once=True)
    return read_response(request, query, meta, meta.value)


@routes.get("/v1/internal/ui/lock-waits", DATACENTER, _SESSION, Answer(list[WaitObject]))
async def lock_waits(request: ApiRequest) -> ApiResponse:
    """Count the requests that wait for changes of a session's locked keys.

    Clients wait for a lock with blocking reads of its key, and holders notice its loss in the same
    way. Keys that no request waits for are left out.
    """
    found = await request.agent.read(LockWaits(session=_SESSION.of(request)), request.options)
    return json_response(
        [{"Key": msgspec.Raw(key_json(key)), "Count": count} for key, count in found.value]
    )


@routes.get("/v1/internal/ui/overview", DATACENTER, Answer(OverviewObject))
async def overview(request: ApiRequest) -> ApiResponse:
    """List problems that no other page shows.

    `Flapping`: checks whose status has changed four times or more in the last ten minutes, as far
    as the leader remembers. `WaitsForRestart`: settings that have changed in this agent's
    configuration files since it started, and that need a restart.
    """
    query = FlappingChecks(now_ms=time.time_ns() // 1_000_000)
    found = await request.agent.read(query, request.options)
    flapping = [_flapping(check) for check in found.value]
    waiting = request.agent.pending_restart
    return json_response({"Flapping": flapping, "WaitsForRestart": waiting})


def _flapping(check: FlappingCheck) -> dict[str, Any]:
    return {
        "Node": check.node,
        "CheckID": check.check_id,
        "Name": check.name,
        "ServiceName": check.service_name,
        "Changes": check.changes,
        "SinceMs": check.since_ms,
    }


@routes.get("/v1/internal/ui/cluster", DATACENTER, Answer(ClusterObject))
async def cluster(request: ApiRequest) -> ApiResponse:
    """Return how far each server has replicated the log.

    As the leader knows it. `CommitIndex` is the last committed entry that a server has,
    `AppliedIndex` the last one in its state, and `LagEntries` the number of committed entries that
    it lacks. `LastContactMs` is how long its response is overdue, -1 if there was none.
    """
    report = await request.agent.backend.ask(AutopilotCall())
    return json_response(
        {
            "Leader": next((server.id for server in report.servers if server.leader), ""),
            "Term": report.term,
            "Servers": [_server(server, report) for server in report.servers],
        }
    )


def _server(server: ServerHealth, report: AutopilotReport) -> dict[str, Any]:
    # A leader of an earlier version does not report its commit index.
    committed = min(server.last_index, report.commit_index or server.last_index)
    return {
        "ID": server.id,
        "Name": server.name,
        "Address": server.address,
        "Voter": server.voter,
        "Healthy": server.healthy,
        "Leader": server.leader,
        # Servers apply committed entries at once.
        "AppliedIndex": committed,
        "CommitIndex": committed,
        "LagEntries": max(0, report.commit_index - server.last_index),
        "LastContactMs": server.last_contact_ms,
        "Version": server.version,
    }
