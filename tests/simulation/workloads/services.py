"""A service that an agent has accepted survives its crashes, and appears in DNS."""

import asyncio
import itertools
import json
from functools import partial

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.lookups import look_up
from simulation.workloads.base import Workload

#: Anti-entropy repairs the catalog every one to two minutes.
_SYNC_S = 180


class Services(Workload):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._numbers = itertools.count()
        self._accepted: dict[str, Agent] = {}
        self._files: dict[str, object] = {}  # of the agent, when it was asked

    async def step(self) -> None:
        agent = self.cluster.any_agent()
        name = f"web{next(self._numbers)}"
        body = json.dumps({"Name": name, "Port": 80})
        self._files[name], ip = agent.files.inodes, agent.ip
        reply = await self.cluster.http(agent, "PUT", "/v1/agent/service/register", body)
        if reply.status == 200 and agent.ip == ip:  # otherwise another agent may have answered
            self._accepted[name] = agent

    async def verify(self) -> None:
        for name, agent in self._accepted.items():
            if agent not in self.cluster.agents or agent.files.inodes is not self._files[name]:
                continue  # only the agent stores a registration, and it has lost that disk
            await self.cluster.within(_SYNC_S, "discovery", partial(self._lookup_error, name))
            self.cluster.note("services resolved", name)

    async def _lookup_error(self, name: str) -> str:
        found = await look_up(self.cluster, name, "A")
        if found == [self._accepted[name].ip]:
            return ""
        await asyncio.sleep(2)  # a question costs more than a second of an idle cluster
        return f"{name} of {self._accepted[name].name} resolves to {found}"
