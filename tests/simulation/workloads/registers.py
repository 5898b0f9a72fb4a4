"""Writes, default reads and consistent reads of a key are linearizable."""

import itertools

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.workloads.base import Workload
from support.loads.linearizability import NEVER, Operation, explain_violation


class Registers(Workload):
    weight = 8

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._histories: dict[str, list[Operation]] = {"a": [], "b": []}
        self._values = itertools.count()

    def _now_us(self) -> int:
        return int(self.cluster.scheduler.now_s * 1e6)

    async def step(self) -> None:
        cluster = self.cluster
        key = self.rng.choice(list(self._histories))
        await self._write(cluster.victim(), key)
        # A server that wrongly takes itself for the leader is the most likely to be stale.
        leaders = [each for each in cluster.servers if each.driver.is_leader]
        deposed = [each for each in leaders if each is not cluster.leader()]
        await self._read(self.rng.choice(deposed or cluster.agents), key)

    async def _write(self, agent: Agent, key: str) -> None:
        value = f"v{next(self._values)}"
        start = self._now_us()
        reply = await self.cluster.http(agent, "PUT", f"/v1/kv/{key}", value)
        end = self._now_us() if reply.status == 200 else NEVER
        self._histories[key].append(Operation(True, value, start, end))

    async def _read(self, agent: Agent, key: str) -> None:
        start = self._now_us()
        mode = self.rng.choice(("", "", "&consistent"))
        reply = await self.cluster.http(agent, "GET", f"/v1/kv/{key}?raw{mode}")
        if reply.status in (200, 404) and (mode or start > self.cluster.leases_void_until_s * 1e6):
            self._add_read(key, reply.body, start)

    def _add_read(self, key: str, body: bytes, start: int) -> None:
        self.cluster.scheduler.counts["reads checked"] += 1
        self._histories[key].append(Operation(False, body.decode() or None, start, self._now_us()))

    async def verify(self) -> None:
        for key, history in self._histories.items():
            start = self._now_us()
            reply = await self.cluster.read(f"/v1/kv/{key}?raw&consistent")
            self._add_read(key, reply.body, start)
            if violation := explain_violation(history):
                self.cluster.fail("linearizability", f"key {key}, times in µs: {violation}")
