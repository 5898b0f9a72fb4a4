"""Cas, deletes, locks, sessions and transactions on two keys are linearizable."""

import itertools

from simulation.cluster.cluster import Cluster
from simulation.workloads.base import Workload
from support.loads.recording import Recorder


class TransactionHistories(Workload):
    weight = 4

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._recorder = Recorder(self.rng, itertools.count().__next__)

    async def step(self) -> None:
        await self._recorder.step(self._send)

    async def _send(self, method: str, path: str, body: str) -> tuple[int, bytes]:
        reply = await self.cluster.http(self.cluster.victim(), method, path, body)
        return reply.status, reply.body

    async def _read(self, method: str, path: str, body: str) -> tuple[int, bytes]:
        reply = await self.cluster.read(path)
        return reply.status, reply.body

    async def verify(self) -> None:
        await self._recorder.read_all(self._read)
        if violation := self._recorder.violation():
            self.cluster.fail("linearizability", violation)
        for part in self._recorder.rounds:
            self.cluster.scheduler.counts["calls ordered"] += len(part.calls)
