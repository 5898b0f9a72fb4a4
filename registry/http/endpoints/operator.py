"""`/v1/operator`: the Raft configuration, leadership, the log engine, the freeze, and usage."""

import logging
from typing import Any, TypedDict, get_args

from registry.api_objects.operator import (
    FinishObject,
    LogStatusObject,
    MigrationObject,
    RaftConfigurationObject,
    ServiceUsageObject,
    UsageObject,
)
from registry.calls.cluster import FactsCall, RemoveCall, TransferCall
from registry.calls.log_engines import MigrateCall
from registry.calls.upgrades import UpgradePlanCall
from registry.errors import NotFound, PermissionDenied, Rejected
from registry.http.api import (
    ApiRequest,
    ApiResponse,
    HttpError,
    ReadResponse,
    Routes,
    json_response,
)
from registry.http.operations import BOOLEAN, ErrorResponse, Parameter, QueryFlag, SuccessResponse
from registry.http.reads import ask, read_response
from registry.http.requests.params import DATACENTER, READ, uint_parameter
from registry.http.requests.targets import denial_first, origin_of, write
from registry.http.responses.errors import accepted
from registry.http.schemas.log_status import log_object
from registry.state.catalog.queries import CountUsage, Usage
from registry.state.freeze import CHANGED, Freeze, GetFreeze, SetFreeze, Stage
from registry.state.level import FinishUpgrade
from registry.values.text.durations import MILLISECOND

routes = Routes()

_ID = Parameter("id", "The id of the server.")
_ADDRESS = Parameter("address", "Its address, `IP:port`; use either this or `id`.")
_NEW_LEADER = Parameter("id", "The id of the new leader, by default the most up-to-date server.")
_TO = Parameter(
    "to",
    "`raft`, or the name of a log engine such as `postgres` or `etcd`.",
    missing=ErrorResponse(
        400, "Bad request: Must specify ?to with raft or the name of a log engine"
    ),
)
_NO_STAGE = ErrorResponse(400, "Bad request: ?stage must be none, frozen or handed-over")
_STAGE = Parameter(
    "stage",
    "`frozen` refuses writes, `handed-over` also all but stale reads, and `none` ends the freeze.",
    missing=_NO_STAGE,
)
_CAS = uint_parameter("cas", "Change it only if this is its modify index.")
_GLOBAL = Parameter("global", "Accepted, but only this datacenter is counted.", BOOLEAN)
_NO_PEER = {
    given: ErrorResponse(500, f'{given.name} "…" was not found in the Raft configuration')
    for given in (_ID, _ADDRESS)
}

#: Kinds of services that are always listed, even with a count of 0.
_MESH_KINDS = (
    "api-gateway",
    "connect-proxy",
    "inference-gateway",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
)


class TransferObject(TypedDict):
    Success: bool


class FreezeObject(TypedDict):
    Stage: str
    ModifyIndex: int


@routes.get("/v1/operator/raft/configuration", *READ, SuccessResponse(RaftConfigurationObject))
async def raft_configuration(request: ApiRequest) -> dict[str, Any]:
    """List the servers that take part in consensus."""
    facts = await request.caller.ask(FactsCall())
    # Check the token here. `FactsCall` never denies access, it only omits the configuration.
    (await request.caller.permissions()).validate("operator", "", "read")
    # Consul shows 0 for the configuration with which a cluster starts; here that is entry 1.
    index = facts.configuration_index
    return {"Servers": facts.configuration, "Index": index if index > 1 else 0}


@routes.delete(
    "/v1/operator/raft/peer", DATACENTER, _ID, _ADDRESS, *_NO_PEER.values(), is_consuls=True
)
async def remove_peer(request: ApiRequest) -> None:
    """Remove a server from consensus."""
    if _ID.is_in(request) and _ADDRESS.is_in(request):
        raise HttpError(400, "Bad request: Must specify only one of ?id or ?address")
    given, field = (_ID, "ID") if _ID.is_in(request) else (_ADDRESS, "Address")
    if not given.is_in(request):
        choice = "either ?id with the server's ID or ?address with IP:port of peer to remove"
        raise HttpError(400, f"Bad request: Must specify {choice}")
    facts = await request.caller.ask(FactsCall())
    found = [server for server in facts.configuration if server[field] == given.of(request)]
    if not found:
        async with denial_first(request, "operator", "", "write"):
            raise _NO_PEER[given].error(given.of(request))
    await request.caller.ask(RemoveCall(server_id=found[0]["ID"]))


@routes.post(
    "/v1/operator/raft/transfer-leader",
    DATACENTER,
    _NEW_LEADER,
    ErrorResponse(500, "cannot find peer: there is no other voter to hand leadership to"),
    ErrorResponse(500, "… cannot lead: it is not another voter of this cluster"),
    ErrorResponse(500, "leadership was not taken over within …"),
    is_consuls=True,
)
async def transfer_leader(request: ApiRequest) -> TransferObject:
    """Transfer leadership to another server."""
    await request.caller.ask(TransferCall(server_id=_NEW_LEADER.of(request)))
    return {"Success": True}  # the old leader has stepped down by now


@routes.get("/v1/operator/log", *READ)
async def log_status(request: ApiRequest) -> LogStatusObject:
    """Return the log engine and its state as one server sees it, also without a leader."""
    agent = request.agent
    # A server that is not serving can verify only the recovery token.
    is_recovery = agent.acl.tokens.is_recovery(request.token) and not DATACENTER.is_in(request)
    if is_recovery and (own := agent.own_server.log_status()):
        return log_object(own)
    facts = await request.caller.ask(FactsCall())
    if facts.log.serving:  # if not serving, `FactsCall` has returned only public facts
        (await request.caller.permissions()).validate("operator", "", "read")
    return log_object(facts.log)


@routes.put(
    "/v1/operator/migrate",
    DATACENTER,
    _TO,
    ErrorResponse(500, "cannot migrate to …: …"),
    ErrorResponse(400, "cannot migrate to …: …"),
    ErrorResponse(400, "a migration to … is in progress"),
)
async def migrate(request: ApiRequest) -> MigrationObject:
    """Move the replicated log to another engine. A repeated request changes nothing."""
    to = _TO.of(request)
    try:
        report = await request.caller.ask(MigrateCall(to=to))
    except NotFound as error:
        reason = "a server's version has no log engines, so upgrade all servers first"
        raise HttpError(400, f"cannot migrate to {to}: {reason}") from error
    except PermissionDenied:
        raise
    except Rejected as error:
        raise HttpError(400, str(error)) from error
    return {
        "Engine": report.log_generation.engine or "raft",
        "Name": report.log_generation.name,
        "Changed": report.log_generation != report.former,
        "FormerEngine": report.former.engine or "raft",
        "FormerName": report.former.name,
        "ServersBehind": report.behind,
    }


_FORCE = QueryFlag(
    "force", "Finish despite objections. An old server always prevents it.", is_strict=True
)


@routes.put(
    "/v1/operator/finish-upgrade",
    DATACENTER,
    _FORCE,
    ErrorResponse(409, "server … is too old for …"),
    SuccessResponse(FinishObject, "The upgrade is finished, or none was open"),
    SuccessResponse(FinishObject, "The upgrade stays open because of the objections", 412),
)
async def finish_upgrade(request: ApiRequest) -> ApiResponse:
    """Raise the feature level of the data, after which the old version cannot read it."""
    is_forced = _FORCE.of(request)
    plan = await request.caller.ask(UpgradePlanCall())
    objections = [f"{each.text} {each.remedy}" for each in plan.objections.found]
    is_finished = is_forced or not objections
    level = plan.new_level if is_finished else plan.present_level
    if level > plan.present_level:
        await write(request, FinishUpgrade(to=level, origin=origin_of(request, "")))
        logging.getLogger("registry.agent").info(
            "the upgrade is finished: datacenter=%s feature_level=%d",
            request.caller.datacenter,
            level,
        )
    body = FinishObject(
        Finished=is_finished, FormerLevel=plan.present_level, Level=level, Objections=objections
    )
    return json_response(body, status=200 if is_finished else 412)


@routes.get("/v1/operator/freeze", *READ)
async def get_freeze(request: ApiRequest) -> ReadResponse[FreezeObject]:
    """Return whether the cluster is frozen."""
    query = GetFreeze()
    result = await ask(request, query)
    return read_response(query, result, _freeze(result.value))


@routes.put("/v1/operator/freeze", DATACENTER, _STAGE, _CAS, ErrorResponse(409, CHANGED.reason))
async def set_freeze(request: ApiRequest) -> FreezeObject:
    """Freeze the cluster, so that another one can take over its data, or end the freeze."""
    if (stage := _STAGE.of(request)) not in get_args(Stage):
        raise _NO_STAGE.error()
    command = SetFreeze(stage=stage, cas_index=_CAS.of(request))
    return _freeze(accepted(await request.caller.write(command)))


def _freeze(freeze: Freeze) -> FreezeObject:
    return {"Stage": freeze.stage, "ModifyIndex": freeze.modify_index}


class UsageResponseObject(UsageObject):
    """As in Consul, the body repeats headers of the read. `LastContact` is in nanoseconds."""

    LastContact: int
    KnownLeader: bool


@routes.get("/v1/operator/usage", *READ, _GLOBAL)
async def usage(request: ApiRequest) -> ReadResponse[UsageResponseObject]:
    """Count the nodes, services and instances."""
    query = CountUsage(is_whole=True)
    meta = await ask(request, query)
    body: UsageResponseObject = {
        "Usage": {request.caller.datacenter: _usage(meta.value)},
        "LastContact": meta.last_contact_ms * MILLISECOND,
        "KnownLeader": meta.known_leader,
    }
    return read_response(query, meta, body)


def _usage(found: Usage) -> ServiceUsageObject:
    mesh = {kind: found.by_kind.get(kind, 0) for kind in _MESH_KINDS}
    return {
        "Nodes": found.nodes,
        "Services": found.services,
        "ServiceInstances": found.instances,
        "ConnectServiceInstances": {"connect-native": found.native, **mesh},
        "BillableServiceInstances": found.billable,
    }
