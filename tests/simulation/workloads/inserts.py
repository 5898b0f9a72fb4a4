"""Each write creates a new key. No acknowledged one is lost, and none takes effect twice."""

import itertools

from simulation.cluster.cluster import Cluster
from simulation.workloads.base import Workload


class Inserts(Workload):
    weight = 6

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._numbers = itertools.count()
        self._acknowledged: list[str] = []

    async def step(self) -> None:
        cluster = self.cluster
        key = f"inserts/{next(self._numbers)}"
        reply = await cluster.http(cluster.any_agent(), "PUT", f"/v1/kv/{key}?cas=0")
        if reply.status == 200:
            self._acknowledged.append(key)
            if reply.json() is not True:
                cluster.fail("exactly once", f"{key} existed before its only write")

    async def verify(self) -> None:
        reply = await self.cluster.read("/v1/kv/inserts/?keys&consistent")
        found = set(reply.json() if reply.status == 200 else ())
        self.cluster.scheduler.counts["inserts checked"] += len(self._acknowledged)
        if lost := [key for key in self._acknowledged if key not in found]:
            self.cluster.fail("exactly once", f"acknowledged, but missing: {lost}")
