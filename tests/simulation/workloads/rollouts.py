"""A fleet gets one release during the faults, and one after them. `fleets/oracle.py` judges."""

import asyncio
import math

from registry.features.appconfig.tables.reports import ANY_SERVICE_LEVEL
from registry.state.level import state_level
from simulation.cluster.cluster import Cluster
from simulation.fleets.fleet import Fleet
from simulation.fleets.on_agents import AgentSite
from simulation.workloads.base import Workload

#: After the servers have recovered, agents may still pause before their next try.
_RETRY_S = 35
_FATES = "good", "fatal", "hurried", "withdrawn"


class Rollouts(Workload):
    survives_restores = True

    def __init__(self, cluster: Cluster, size_max: int) -> None:
        super().__init__(cluster)
        self._site = AgentSite(cluster)
        self._fleet = Fleet(self._site, size_max)
        self._first: asyncio.Task[None] | None = None

    async def _start(self) -> None:
        """A run may never finish its upgrade, and then other services take no part in rollouts."""
        leader = self.cluster.leader()
        if not leader or state_level(leader.server.machine.reader) < ANY_SERVICE_LEVEL:
            self._fleet.use_only_own_service()
        await self._fleet.start()

    async def prepare(self) -> None:
        await self._start()
        await asyncio.sleep(5)
        self._site.calm_s = self._site.stale_s = math.inf
        # A restore may undo a rollback.
        fate = self.rng.choice(_FATES[:-1] if self.cluster.has_restores else _FATES)
        self._first = self.cluster.tester.spawn(self._fleet.release(fate))

    async def step(self) -> None:
        """The programs make their own requests."""

    async def verify(self) -> None:
        site = self._site
        site.calm_s = site.stale_s = site.now_s + _RETRY_S * site.speed
        await (self._first or self._start())
        await site.sleep(site.calm_s - site.now_s)
        await self._fleet.reset()
        await self._fleet.release(self.rng.choice(_FATES))
        self._fleet.stop()
