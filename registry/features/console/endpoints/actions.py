"""`/v1/internal/ui`: shows where instances come from, removes them, and switches maintenance mode.

These endpoints work for the nodes of all agents: they store an action that the node's agent
executes (`state.agent_actions`). Nodes without an agent exist only in the catalog and are changed
there.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, Literal, TypedDict, cast

from registry.agent.local.maintenance import maintenance_check, maintenance_id
from registry.errors import NotFound
from registry.features.console.state import agent_actions
from registry.features.console.state.agent_actions import (
    ActionsOfNode,
    PendingActions,
    RegistrationSource,
    RequestAction,
)
from registry.http import subjects
from registry.http.api import ApiRequest, HttpError, Routes
from registry.http.operations import ErrorResponse, Parameter
from registry.http.params import CONSISTENCY, DATACENTER, ENABLE, REASON
from registry.http.reads import ask
from registry.http.targets import with_origin, write
from registry.state.base import Command, ReadOptions
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.health import NodeHealth, NodeOverview
from registry.values.catalog import CRITICAL, SERF_CHECK_ID, SERVERS_SERVICE_ID, Check

routes = Routes(is_namespaced=True)

#: How long a response waits for the agent to carry out an action, in seconds.
DONE_S: Final = 3.0

_NODE: Final = Parameter(
    "node",
    "The name of the node.",
    missing=ErrorResponse(400, "Missing node name"),
    errors=(ErrorResponse(404, "there is no node …"),),
)
_SERVICE: Final = Parameter(
    "service",
    "The id of the service instance; by default the node itself.",
    errors=(
        ErrorResponse(404, "there is no service with the id …"),
        ErrorResponse(409, "the servers keep their own service …"),
    ),
)
_TOO_OLD: Final = ErrorResponse(409, "server … is too old for …")

_Source = Literal["file", "http", "catalog"]


class OriginObject(TypedDict):
    Source: _Source
    Detail: str


class RemovedObject(TypedDict):
    Removed: bool
    Note: str


class MaintenanceObject(TypedDict):
    Enabled: bool
    Note: str


@routes.get("/v1/internal/ui/origins", DATACENTER, *CONSISTENCY, _NODE)
async def origins(request: ApiRequest) -> dict[str, OriginObject]:
    """Return where the services of a node were registered.

    By service id: `file` with its path, `http` with the address of the client that registered it
    with the node's agent unless that was on the same machine, or `catalog`. A new service
    may appear a minute later.
    """
    request.declare(subjects.of_node(_NODE.of(request)))
    target = await _find_target(request)
    return {
        service.id: {"Source": cast("_Source", source.kind), "Detail": source.detail}
        for service in target.node.services
        if (source := target.source(service.id)) is not None
    }


@routes.put(
    "/v1/internal/ui/remove",
    DATACENTER,
    _NODE,
    _SERVICE,
    REASON,
    _TOO_OLD,
    ErrorResponse(409, "the agent of … is running…"),
)
async def remove(request: ApiRequest) -> RemovedObject:
    """Remove a service instance or a node permanently.

    An instance leaves the catalog at once, and the agent that it was registered with deregisters
    it. `Note` says if something remains to be done.
    """
    paths = ["/v1/catalog/deregister"]
    if named := _SERVICE.of(request):
        paths.append(f"/v1/agent/service/deregister/{named}")
    elif _SERVICE.is_in(request):
        raise HttpError(400, "The service id is empty: leave it out to remove the whole node")
    else:
        paths.append(f"/v1/agent/force-leave/{_NODE.of(request)}")
    request.declare(subjects.of_paths(*paths))
    target = await _find_target(request)
    service_id = target.wanted_service(request)
    if not service_id:
        note = await _remove_node(request, target)
    elif target.agent is None:
        await _write(request, Deregister(node=target.name, service_id=service_id))
        note = ""
    else:
        note = await _request_action(request, target, service_id, agent_actions.REMOVE)
        source = target.source(service_id)
        if not note and source is not None and source.kind == agent_actions.FILE:
            note = f"it is defined in {source.detail} and comes back when that agent restarts"
    return {"Removed": True, "Note": note}


@routes.put("/v1/internal/ui/maintenance", DATACENTER, _NODE, _SERVICE, ENABLE, REASON, _TOO_OLD)
async def maintenance(request: ApiRequest) -> MaintenanceObject:
    """Switch maintenance mode of a service instance or a node on or off.

    Works for the nodes of all agents. The checks show `reason`. `Note` says if the agent has not
    done it yet.
    """
    enabled, reason = bool(ENABLE.of(request)), REASON.text_of(request)
    named = _SERVICE.of(request)
    path = f"/v1/agent/service/maintenance/{named}" if named else "/v1/agent/maintenance"
    request.declare(subjects.of_paths(path))
    target = await _find_target(request)
    service_id = target.wanted_service(request)
    if target.agent is None:
        await _write(request, _maintenance_check(target.name, service_id, enabled, reason))
        note = ""
    else:
        kind = agent_actions.BEGIN_MAINTENANCE if enabled else agent_actions.END_MAINTENANCE
        note = await _request_action(request, target, service_id, kind, reason)
    return {"Enabled": enabled, "Note": note}


class _Target:
    """A node, the status of its agent (None if it has none), and what that agent has reported."""

    def __init__(self, node: NodeOverview, standing: PendingActions) -> None:
        self.node = node
        self.name = node.node.node
        self.standing = standing
        states = (check.status for check in node.checks if check.check_id == SERF_CHECK_ID)
        self.agent = next(states, None)

    def source(self, service_id: str) -> RegistrationSource | None:
        if self.agent is None or service_id == SERVERS_SERVICE_ID:
            return RegistrationSource("catalog")
        told = self.standing.sources
        return (
            None if told is None else told.get(service_id, RegistrationSource(agent_actions.HTTP))
        )

    def wanted_service(self, request: ApiRequest) -> str:
        """Return `?service=`. Raise `HttpError` if the instance is missing or protected."""
        service_id = _SERVICE.text_of(request)
        if service_id and all(service.id != service_id for service in self.node.services):
            raise HttpError(404, f"there is no service with the id {service_id} on {self.name}")
        if service_id == SERVERS_SERVICE_ID and self.agent is not None:
            raise HttpError(409, "the servers keep their own service in the catalog")
        return service_id


async def _find_target(request: ApiRequest) -> _Target:
    """Read the node that the request names. Raise `HttpError` if it does not exist."""
    options = request.options
    name = _NODE.of(request)
    found = await ask(request, NodeHealth(node=name), options)
    if not found.value:
        raise HttpError(404, f"there is no node {name}")
    standing = await ask(request, ActionsOfNode(node=name), options)
    return _Target(found.value[0], standing.value)


async def _write(request: ApiRequest, command: Command) -> int:
    result: int = await write(request, with_origin(request, command))
    return result


async def _request_action(
    request: ApiRequest, target: _Target, service_id: str, kind: str, reason: str = ""
) -> str:
    """Store an action for the node's agent. Return a note if it is not done yet, else ""."""
    action = RequestAction(node=target.name, service_id=service_id, kind=kind, reason=reason)
    index = await _write(request, action)
    who = f"the agent of {target.name}"
    if target.agent == CRITICAL:
        return f"{who} is down, and will do it if it is back within three days"
    with suppress(TimeoutError):
        async with asyncio.timeout(DONE_S):
            await _wait_until_done(request, target.name, index)
            return ""
    return f"{who} has not done it yet"


async def _wait_until_done(request: ApiRequest, node: str, index: int) -> None:
    """Return when the agent has finished the action with this index."""
    seen = 0
    while True:
        options = ReadOptions(
            datacenter=request.agent.datacenter, min_index=seen, wait_ms=int(DONE_S * 1000)
        )
        found = await ask(request, ActionsOfNode(node=node), options)
        if all(action.modify_index != index for action in found.value.actions):
            return
        seen = found.index


async def _remove_node(request: ApiRequest, target: _Target) -> str:
    agent, note = request.agent, ""
    if target.agent is not None and target.agent != CRITICAL:
        text = f"the agent of {target.name} is running, and would register it again: stop it first"
        raise HttpError(409, text)
    if target.agent is not None and agent.is_home:
        permissions = await agent.permissions()
        permissions.validate("node", target.name, "write")
        permissions.validate("operator", "", "write")  # as for force-leave
        with suppress(NotFound):
            await agent.membership.force_leave(target.name)
    elif target.agent is not None:
        note = f"it comes back until an agent of {agent.datacenter} removes it from the gossip pool"
    await _write(request, Deregister(node=target.name))
    return note


def _maintenance_check(node: str, service_id: str, enabled: bool, reason: str) -> Command:
    """Return the command that switches maintenance mode of a node without an agent."""
    if not enabled:
        return Deregister(node=node, check_id=maintenance_id(service_id))
    made = maintenance_check(service_id, reason)
    check = Check(
        check_id=made.id,
        name=made.name,
        status=CRITICAL,
        notes=made.notes,
        service_id=service_id,
    )
    return Register(node=node, skip_node_update=True, checks=(check,))
