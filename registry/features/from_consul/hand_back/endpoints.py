"""`/v1/agent/consul-files`: prepares this agent's data directory for Consul."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import msgspec

from registry.agent.facade import AgentFacade
from registry.features.from_consul.hand_back import raft
from registry.features.from_consul.hand_back.keeper import HandBack, Records
from registry.features.from_consul.hand_back.losses import Loss, losses_of
from registry.http.api import ApiRequest, Routes
from registry.http.endpoints.agent_info import AGENT_WRITE
from registry.http.operations import ErrorResponse, Parsed, QueryFlag
from registry.state.backup.consul.versions import OLDEST, Version, parse_version

routes = Routes()

_PATH = "/v1/agent/consul-files"
_VERSION = Parsed(
    "version",
    "The version of Consul, such as 1.8.4. A server needs it to write; else the default is 1.7.",
    parse=parse_version,
    invalid=ErrorResponse(400, "Invalid version: …"),
)
_STOP = QueryFlag("stop", "Then stop the agent, without leaving.", is_strict=True)
_NO_VERSION = ErrorResponse(400, "Missing version")
_NO_DIRECTORY = ErrorResponse(400, "This agent has no data directory")


class ConsulFilesObject(msgspec.Struct, frozen=True, rename="pascal"):
    #: Whether Consul can start in the directory.
    written: bool
    #: The index and the peers in a server's snapshot.
    index: int
    servers: list[dict[str, Any]]
    findings: list[Loss]


@routes.get(_PATH, _VERSION, _NO_DIRECTORY, AGENT_WRITE)
async def consul_files(request: ApiRequest) -> ConsulFilesObject:
    """Tell whether Consul's files are written, and what Consul could not run in this agent's place.

    All three methods also need `operator:write`.
    """
    return await _report(await _agent_of(request), _VERSION.of(request) or OLDEST)


@routes.put(
    _PATH, _VERSION, _STOP, _NO_VERSION, _NO_DIRECTORY, ErrorResponse(409, "…"), AGENT_WRITE
)
async def write_consul_files(request: ApiRequest) -> ConsulFilesObject:
    """Write Consul's files into the data directory, and refuse registrations from now on.

    A server must have handed over (`/v1/operator/freeze`), and also writes its state.
    """
    agent = await _agent_of(request)
    version, stops = _VERSION.of(request) or OLDEST, _STOP.of(request)
    if agent.config.server and not _VERSION.of(request):
        raise _NO_VERSION.error()
    await agent.part(HandBack).write(agent, version)
    if not agent.config.server:
        await agent.sync_local()  # Consul would lack the tokens of the last deregistrations
    report = await _report(agent, version)
    if stops:
        agent.stop_for_restart()
    return report


@routes.delete(_PATH, _NO_DIRECTORY, AGENT_WRITE)
async def withdraw_consul_files(request: ApiRequest) -> None:
    """Accept registrations again. On a server, Consul can no longer start in the directory."""
    agent = await _agent_of(request)
    await agent.part(HandBack).undo(agent)


async def _agent_of(request: ApiRequest) -> AgentFacade:
    agent = request.agent
    (await agent.permissions()).validate("operator", "", "write")
    if agent.config.dev_mode or not agent.config.data_dir:
        raise _NO_DIRECTORY.error()
    return agent


async def _report(agent: AgentFacade, version: Version) -> ConsulFilesObject:
    losses = await asyncio.to_thread(losses_of, agent, Records.of(agent), version)
    peers = await asyncio.to_thread(raft.peers, Path(agent.config.data_dir))
    handover = agent.part(HandBack).handover
    if handover is None or (agent.config.server and not peers):
        return ConsulFilesObject(False, 0, [], losses)
    return ConsulFilesObject(True, handover.index, peers, losses)
