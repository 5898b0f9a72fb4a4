"""`/v1/operator`: state of the servers, leadership transfer, and catalog usage."""

from __future__ import annotations

from typing import Any, TypedDict

from registry.http.api import ApiRequest, ApiResponse, Routes, json_response
from registry.http.endpoints.operator import server_health
from registry.http.operations import BOOLEAN, Operation, Parameter, Refusal
from registry.http.options import DATACENTER, READ, reads, shows
from registry.http.params import datacenter, read_options, read_response
from registry.http.reads import ask
from registry.server.autopilot import ServerHealth
from registry.server.rpc.calls import AutopilotCall, TransferCall
from registry.state.catalog.queries import CountUsage, Usage

routes = Routes()

#: Kinds of services that are always listed, even with a count of 0.
_MESH_KINDS = (
    "api-gateway",
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
)


class AutopilotServerObject(TypedDict):
    ID: str
    Name: str
    Address: str
    NodeStatus: str
    Version: str
    LastContact: str
    LastTerm: int
    LastIndex: int
    Healthy: bool
    StableSince: str
    ReadReplica: bool
    Status: str
    Meta: dict[str, str] | None
    NodeType: str


class AutopilotStateObject(TypedDict):
    Healthy: bool
    FailureTolerance: int
    OptimisticFailureTolerance: int
    Servers: dict[str, AutopilotServerObject]
    Leader: str
    Voters: list[str]


class TransferObject(TypedDict):
    Success: bool


class ServiceUsageObject(TypedDict):
    Nodes: int
    Services: int
    ServiceInstances: int
    ConnectServiceInstances: dict[str, int]
    BillableServiceInstances: int


class UsageObject(TypedDict):
    Usage: dict[str, ServiceUsageObject]


@routes.get(
    "/v1/operator/autopilot/state",
    Operation(
        summary="Return the health and the Raft role of each server",
        parameters=READ,
        answers=shows(AutopilotStateObject),
    ),
)
async def autopilot_state(request: ApiRequest) -> ApiResponse:
    read_options(request)
    report = await request.agent.backend.ask(AutopilotCall())
    return json_response(
        {
            "Healthy": report.healthy,
            "FailureTolerance": report.failure_tolerance,
            "OptimisticFailureTolerance": report.failure_tolerance,
            "Servers": {server.id: _server_state(server) for server in report.servers},
            "Leader": next((server.id for server in report.servers if server.leader), ""),
            "Voters": [server.id for server in report.servers if server.voter],
        }
    )


def _server_state(server: ServerHealth) -> dict[str, Any]:
    shown = server_health(server)
    is_leader, is_voter = shown.pop("Leader"), shown.pop("Voter")
    return {
        **shown,
        "NodeStatus": shown.pop("SerfStatus"),
        "ReadReplica": False,
        "Status": "leader" if is_leader else "voter" if is_voter else "non-voter",
        "Meta": None,
        "NodeType": "voter",
    }


@routes.post(
    "/v1/operator/raft/transfer-leader",
    Operation(
        summary="Transfer leadership to another server",
        parameters=(
            DATACENTER,
            Parameter("id", "The id of the new leader, by default the most up-to-date server."),
        ),
        answers=shows(TransferObject),
        refusals=(
            Refusal(500, "there is no other voter to hand leadership to"),
            Refusal(500, "… can not lead: it is not another voter of this cluster"),
            Refusal(500, "leadership was not taken over within …"),
        ),
    ),
)
async def transfer_leader(request: ApiRequest) -> ApiResponse:
    """Transfer leadership. Respond after the old leader has stepped down."""
    datacenter(request)
    await request.agent.backend.ask(TransferCall(server_id=request.query.get("id")))
    return json_response({"Success": True})


@routes.get(
    "/v1/operator/usage",
    Operation(
        summary="Count the nodes, services and instances",
        parameters=(
            *READ,
            Parameter("global", "Accepted, but only this datacenter is counted.", BOOLEAN),
        ),
        answers=reads(UsageObject),
    ),
)
async def usage(request: ApiRequest) -> ApiResponse:
    query = CountUsage()
    meta = await ask(request, query)
    name = request.query.get("dc") or request.agent.datacenter
    return read_response(request, query, meta, {"Usage": {name: _usage(meta.value)}})


def _usage(found: Usage) -> dict[str, Any]:
    mesh = {kind: found.by_kind.get(kind, 0) for kind in _MESH_KINDS}
    return {
        "Nodes": found.nodes,
        "Services": found.services,
        "ServiceInstances": found.instances,
        "ConnectServiceInstances": {"connect-native": found.native, **mesh},
        "BillableServiceInstances": found.billable,
    }
