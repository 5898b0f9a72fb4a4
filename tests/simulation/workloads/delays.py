"""A lock delay lasts its time and then ends, whatever happens to leaders and wall clocks."""

import asyncio
import itertools
import json

from registry.state.level import state_level
from registry.state.locks import TIMED_DELAYS_LEVEL
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.base import Workload

_DELAY_S = 4
#: The delay on a fast monotonic clock.
_DELAY_MIN_S = _DELAY_S / 1.05

#: No agent has this node, so no failure of an agent ends its sessions.
_NODE = {"Node": "delayer", "Address": "10.9.9.7"}


class LockDelays(Workload):
    weight = 1

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._numbers = itertools.count()
        self._waiter = ""
        #: The keys whose holder has ended, and that the waiter has not got yet.
        self._delayed: list[str] = []

    async def _put(self, path: str, body: object = "") -> Reply:
        agent = self.cluster.any_agent()
        return await self.cluster.http(agent, "PUT", f"/v1/{path}", json.dumps(body))

    async def _create(self) -> str:
        if not self._waiter:
            await self._put("catalog/register", _NODE)
        fields = {"Node": _NODE["Node"], "Checks": [], "LockDelay": f"{_DELAY_S}s"}
        reply = await self._put("session/create", fields)
        return str(reply.json()["ID"]) if reply.status == 200 else ""

    async def _acquire(self, key: str, session: str) -> bool:
        return (await self._put(f"kv/{key}?acquire={session}")).body.strip() == b"true"

    def _term(self) -> int:
        """The leader's term; 0 without a leader, or if delays still get a date."""
        leader = self.cluster.leader()
        is_timed = leader and state_level(leader.server.machine.reader) >= TIMED_DELAYS_LEVEL
        return leader.driver.term if leader and is_timed else 0

    async def step(self) -> None:
        cluster = self.cluster
        key = f"delays/{next(self._numbers)}"
        if not self._waiter:
            waiter = await self._create()
            self._waiter = self._waiter or waiter
        if not (self._waiter and (term := self._term()) and (holder := await self._create())):
            return
        if not await self._acquire(key, holder):
            return
        free_s = cluster.scheduler.now_s + _DELAY_MIN_S
        if (await self._put(f"session/destroy/{holder}")).status == 200:
            self._delayed.append(key)
        await asyncio.sleep(self.rng.uniform(0, free_s - cluster.scheduler.now_s))
        if await self._acquire(key, self._waiter) and cluster.scheduler.now_s < free_s:
            cluster.fail("lock delay", f"{key} was locked before {free_s:.3f} s")
        cluster.note("delays tried" if self._term() == term else "delays tried after an election")

    async def verify(self) -> None:
        async def error() -> str:
            while self._delayed and await self._acquire(self._delayed[-1], self._waiter):
                self._delayed.pop()
            return f"{self._delayed[-1]} is still delayed" if self._delayed else ""

        await self.cluster.within(40, "lock delay", error)  # a late election starts it again
