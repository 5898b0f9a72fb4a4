"""Finds out whether agents run, through the RPC connections that they have to any server."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from registry.calls.cluster import PingAgentsCall
from registry.errors import RegistryError
from registry.rpc.server import RpcServer
from registry.runtime.tasks import task_group
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers
from registry.values.members import Member

#: How long a server waits for its agents, and the leader for a server.
PING_TIMEOUT_S, SERVER_TIMEOUT_S = 1.0, 2.0

#: This many names fit into one call.
AGENTS_PER_CALL = 1000


@dataclass(frozen=True, slots=True)
class AgentPings:
    consensus: ClusterConsensus
    peers: Peers
    rpc: RpcServer
    token: str

    async def ping(self, members: Sequence[Member]) -> dict[str, bool]:
        """Whether each connected member answers. Lost servers and those of 1.0 add none."""
        agents = [(member.name, member.address) for member in members]
        followers = self.consensus.followers().items()
        others = [peer for peer, view in followers if view.silence_ms < SERVER_TIMEOUT_S * 1000]
        tasks = []
        async with task_group() as group:
            for start in range(0, len(agents), AGENTS_PER_CALL):
                call = PingAgentsCall(agents[start : start + AGENTS_PER_CALL])
                tasks.append(group.create_task(self.answer(call)))
                tasks += [group.create_task(self._ask(peer, call)) for peer in others]
        return dict(sorted(each for task in tasks for each in task.result()))  # True comes last

    async def answer(self, call: PingAgentsCall) -> list[tuple[str, bool]]:
        return await self.rpc.ping(set(call.agents), PING_TIMEOUT_S)

    async def _ask(self, server_id: str, call: PingAgentsCall) -> list[tuple[str, bool]]:
        with suppress(RegistryError, TimeoutError):
            async with asyncio.timeout(SERVER_TIMEOUT_S):
                return await self.peers.probe(self.peers.address_of(server_id), call, self.token)
        return []
