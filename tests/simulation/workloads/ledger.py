"""The load of the drills on an engine: new keys, which must be there once they are acknowledged."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


class Ledger:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._numbers = itertools.count()
        self._acknowledged: list[str] = []

    async def write(self, agent: Agent) -> str:
        """Return "" if the agent has acknowledged a new key, and otherwise its answer."""
        key = f"ledger/{next(self._numbers)}"
        reply = await self._cluster.http(agent, "PUT", f"/v1/kv/{key}")
        if reply.status != 200:
            return f"{agent.name} answers {reply.status} {reply.body!r}"
        self._acknowledged.append(key)
        return ""

    async def fill(self, agents: Sequence[Agent], count: int) -> None:
        """Write through these agents, which must have or find a leader."""
        cluster = self._cluster
        for _ in range(count):
            await cluster.within(60, "recovery", lambda: self.write(cluster.rng.choice(agents)))

    async def read(self, agent: Agent) -> str:
        """Like `write`, for a consistent read. It fails the run if an acknowledged key is gone."""
        cluster = self._cluster
        expected = list(self._acknowledged)
        reply = await cluster.http(agent, "GET", "/v1/kv/ledger/?keys&consistent")
        if reply.status not in (200, 404):
            return f"{agent.name} answers {reply.status} {reply.body!r}"
        found = set(reply.json() if reply.status == 200 else ())
        if lost := [key for key in expected if key not in found]:
            cluster.fail("lost write", f"{agent.name} lacks the acknowledged {lost}")
        cluster.note("ledger checked")
        return ""

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        """Write and read through all agents within the block, most often at its start."""
        cluster = self._cluster

        async def use() -> None:
            for count in itertools.count(1):
                await asyncio.sleep(cluster.rng.random() * min(0.002 * 3**count, 6))
                group.create_task(cluster.rng.choice((self.write, self.read))(cluster.any_agent()))

        async with asyncio.TaskGroup() as group:
            using = group.create_task(use())
            yield
            using.cancel()

    async def verify(self) -> None:
        """All servers work again, and have all acknowledged keys."""
        cluster = self._cluster
        await Recovery(cluster).verify()
        await cluster.within(40, "recovery", lambda: self.read(cluster.any_agent()))
