"""After the last fault, the cluster soon takes writes, and later all its members work again."""

import asyncio

from registry.raft.membership import voter_ids
from simulation.checks.base import Check
from simulation.cluster.agent import Agent

#: TCP may wait 6 s before it sends again, and an election takes up to 10 s and may fail.
_WRITE_S = 40

#: Gossip takes a new address only once the old one is declared dead. If a partition has hidden the
#: new address, that takes 24 probe intervals, which last 3 s in most runs.
MOVED_S = 72

#: Gossip retries a failed member at random every 30 s; autopilot then watches it for 10 s.
_WHOLE_S = 180


class Recovery(Check):
    async def verify(self) -> None:
        cluster = self.cluster
        moved_s = MOVED_S if cluster.scheduler.counts["address changed"] else 0
        await cluster.within(_WRITE_S + moved_s, "recovery", self._leader_error)
        await cluster.within(_WHOLE_S, "recovery", self._members_error)

    async def _write_error(self, agent: Agent) -> str:
        reply = await self.cluster.http(agent, "PUT", "/v1/kv/recovery")
        return "" if reply.status == 200 else f"{agent.name} answers {reply.status} {reply.body!r}"

    async def _leader_error(self) -> str:
        leader = self.cluster.leader()
        return await self._write_error(leader) if leader else "there is no leader"

    async def _members_error(self) -> str:
        if (leader := self.cluster.leader()) is None:
            return "there is no leader"
        index = leader.driver.commit_index
        await asyncio.sleep(0.5)
        for server in self.cluster.servers:
            if server.driver.server_id not in voter_ids(leader.driver.configuration):
                return f"{server.name} is no voter"
            if server.driver.applied_index < index:
                return f"{server.name} has not applied entry {index}"
        if len(listed := leader.driver.configuration.servers) > len(self.cluster.servers):
            return f"a dead server is still listed: {listed}"
        return "".join([await self._write_error(agent) for agent in self.cluster.agents])
