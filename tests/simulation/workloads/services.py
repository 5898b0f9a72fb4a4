"""A service that an agent has accepted survives its crashes, and appears in DNS."""

from __future__ import annotations

import asyncio
import itertools
import json
import socket
from functools import partial

import dns.message

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.workloads.base import Workload
from simulation.world.sockets import Socket

#: Anti-entropy repairs the catalog every one to two minutes.
_SYNC_S = 180

_DNS_PORT = 8600


class Services(Workload):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._numbers = itertools.count()
        self._accepted: dict[str, Agent] = {}
        self._files: dict[str, object] = {}  # of the agent, when it was asked

    async def step(self) -> None:
        agent, name = self.cluster.any_agent(), f"web{next(self._numbers)}"
        body = json.dumps({"Name": name, "Port": 80})
        self._files[name] = agent.files.inodes
        reply = await self.cluster.http(agent, "PUT", "/v1/agent/service/register", body)
        if reply.status == 200:
            self._accepted[name] = agent

    async def verify(self) -> None:
        for name, agent in self._accepted.items():
            if agent.files.inodes is not self._files[name]:
                continue  # only the agent stores a registration, and it has lost that disk
            await self.cluster.within(_SYNC_S, "discovery", partial(self._lookup_error, name))
            self.cluster.note("services resolved", name)

    async def _lookup_error(self, name: str) -> str:
        question = dns.message.make_query(f"{name}.service.consul", "A", id=1)
        with Socket(self.cluster.tester, socket.SOCK_DGRAM) as sock:
            sock.bind(("", 0))
            sock.sendto(question.to_wire(), (self.cluster.any_agent().ip, _DNS_PORT))
            async with asyncio.timeout(30):
                packet, _ = await sock.take()
        found = [str(record) for rows in dns.message.from_wire(packet).answer for record in rows]
        if found == [self._accepted[name].ip]:
            return ""
        await asyncio.sleep(2)  # a question costs more than a second of an idle cluster
        return f"{name} of {self._accepted[name].name} resolves to {found}"
