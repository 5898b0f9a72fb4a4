"""No watch misses the last change, and the index rises whenever its answer changes."""

from __future__ import annotations

import asyncio
import itertools
import json

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.base import Workload

_PATHS = (
    "kv/watched/a?",
    "kv/watched/?recurse&",
    "catalog/node/watched?",
    "catalog/service/watched?",
    "health/service/watched?",
)


class BlockingReads(Workload):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._path = "/v1/" + self.chance.choice(_PATHS)
        self._numbers = itertools.count(1)
        self._tasks: list[asyncio.Task[None]] = []
        self._seen = [Reply(), Reply()]

    async def step(self) -> None:
        if not self._tasks:
            self._tasks = [self.cluster.tester.spawn(self._watch(number)) for number in (0, 1)]
        await self._change(removes=False)
        await self._change(removes=self.chance.random() < 0.5)

    async def _change(self, *, removes: bool) -> None:
        http, agent, number = self.cluster.http, self.cluster.victim(), next(self._numbers)
        if "/kv/" in self._path:
            await http(agent, "DELETE" if removes else "PUT", "/v1/kv/watched/a", str(number))
        elif removes:
            await http(agent, "PUT", "/v1/catalog/deregister", '{"Node": "watched"}')
        else:
            service = {"Service": "watched", "Port": number}
            body = json.dumps({"Node": "watched", "Address": "10.9.9.9", "Service": service})
            await http(agent, "PUT", "/v1/catalog/register", body)

    async def _watch(self, number: int) -> None:
        index = 0
        while True:
            reply = await self._ask(self.cluster.any_agent(), index)
            if reply.status not in (200, 404):
                await asyncio.sleep(2)
                continue
            before, index = index, int(reply.headers[b"x-consul-index"])
            if index < before or (index == before and reply.body != self._seen[number].body):
                self.cluster.fail("index", f"{self._path}: {self._seen[number]}, then {reply}")
            self._seen[number] = reply
            self.cluster.note("watches answered")

    async def _ask(self, agent: Agent, index: int) -> Reply:
        """Wait so long that no timeout hides a missed change."""
        path, asked = f"{self._path}consistent&index={index}&wait=10m", (agent.process, agent.ip)
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.cluster.http(agent, "GET", path, limit_s=700))
            # A host that loses power closes no connection. This stands for TCP keep-alive.
            while agent in self.cluster.agents and (agent.process, agent.ip) == asked:
                if (await asyncio.wait([task], timeout=5))[0]:
                    return task.result()
            task.cancel()
        return Reply()

    async def verify(self) -> None:
        if self._tasks:
            await self.cluster.within(90, "watch", self._lag_error)
            # The second change may come while the watchers are still reading the first one.
            for _ in range(2):
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._change(removes=False))
                    await asyncio.sleep(self.chance.uniform(0, 0.005))
                    await self._change(removes=self.chance.random() < 0.5)
                await asyncio.sleep(0.1)
                await self.cluster.within(90, "watch", self._lag_error)
        for task in self._tasks:
            task.cancel()

    async def _lag_error(self) -> str:
        last = await self.cluster.read(f"{self._path}consistent")
        if all((each.status, each.body) == (last.status, last.body) for each in self._seen):
            return ""
        return f"{self._path} is {last.body!r}, but the watchers have {self._seen}"
