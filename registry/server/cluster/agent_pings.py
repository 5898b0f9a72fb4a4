"""Finds out whether agents run, through the RPC connections that they have to any server."""

import asyncio
from collections.abc import Sequence
from functools import partial

import msgspec

from registry.calls.cluster import PingAgentsCall
from registry.errors import RegistryError
from registry.rpc.server import RpcServer
from registry.server.consensus import ClusterConsensus
from registry.server.peers.peers import Peers
from registry.values.members import Member

#: How long a server waits for its agents to answer, and the leader for that server's report. Two
#: pings in a row fit into 2 s, so a frozen node fails by then even if its ping had to queue.
PING_TIMEOUT_S, SERVER_TIMEOUT_S = 0.75, 2.0

#: The most agents in one `PingAgentsCall`.
AGENTS_PER_CALL = 1000


class AgentPings(msgspec.Struct, frozen=True):
    consensus: ClusterConsensus
    peers: Peers
    rpc: RpcServer
    token: str

    async def ping(self, members: Sequence[Member]) -> set[str]:
        """Return the names of the members that answer the ping of any reachable server."""
        agents = [(member.name, member.address) for member in members]
        followers = self.consensus.followers().items()
        others = [peer for peer, view in followers if view.silence_ms < SERVER_TIMEOUT_S * 1000]
        servers = [self.consensus.server_id, *others]
        ask = partial(
            self.peers.ask_each,
            servers,
            limit_s=SERVER_TIMEOUT_S,
            token=self.token,
            here=self.answer,
        )
        starts = range(0, len(agents), AGENTS_PER_CALL)
        calls = (PingAgentsCall(agents[start : start + AGENTS_PER_CALL]) for start in starts)
        names: set[str] = set()
        for answers in await asyncio.gather(*map(ask, calls)):
            for answer in answers.values():
                if not isinstance(answer, RegistryError):
                    names.update(answer)
        return names

    async def answer(self, call: PingAgentsCall) -> list[str]:
        return await self.rpc.ping(set(call.agents), PING_TIMEOUT_S)
