"""A session ends, but not before its TTL, and the lock delay holds after its end."""

from __future__ import annotations

import asyncio
import json

from simulation.cluster.http import Reply
from simulation.workloads.base import Workload

#: The TTL of 10 s on a fast clock.
_LIFE_MIN_S = 8.5

#: Twice the TTL on a slow clock, and one more election with a new TTL.
_LIFE_MAX_S = 40

#: No agent has this node, so no failure of an agent ends its sessions.
_NODE = json.dumps({"Node": "holder", "Address": "10.9.9.8"})
_SESSION = json.dumps({"Node": "holder", "TTL": "10s", "LockDelay": "60s", "Checks": []})


class SessionLives(Workload):
    _has_node = False

    async def _put(self, path: str, body: str = "") -> Reply:
        return await self.cluster.http(self.cluster.any_agent(), "PUT", f"/v1/{path}", body)

    async def _create(self) -> str:
        if not self._has_node:
            self._has_node = (await self._put("catalog/register", _NODE)).status == 200
        reply = await self._put("session/create", _SESSION)
        return str(reply.json()["ID"]) if reply.status == 200 else ""

    async def step(self) -> None:
        cluster, began_s = self.cluster, self.cluster.scheduler.now_s
        if not (session := await self._create()):
            return
        await asyncio.sleep(began_s + _LIFE_MIN_S - 0.5 - cluster.scheduler.now_s)
        path = f"/v1/session/info/{session}?consistent"
        reply = await cluster.http(cluster.any_agent(), "GET", path)
        if reply.status == 200 and cluster.scheduler.now_s < began_s + _LIFE_MIN_S:
            cluster.note("session lives checked")
            if not reply.json():
                cluster.fail("session", f"{session} from {began_s} ended before its TTL")

    async def verify(self) -> None:
        await self.cluster.within(_LIFE_MAX_S, "session", self._survivor_error)
        if self.chance.random() < 0.3:
            await self._verify_lock_delay()
        if self.chance.random() < 0.04:
            await self._verify_many_ends()

    async def _verify_many_ends(self) -> None:
        """On slow disks, these sessions end in time only if they share the syncs."""
        await self._create()
        async with asyncio.TaskGroup() as group:
            for _ in range(150):
                group.create_task(self._create())
        for server in self.cluster.servers:
            server.job_s_max += 0.5
        await asyncio.sleep(20)
        await self.cluster.within(_LIFE_MAX_S - 20, "session", self._survivor_error)
        for server in self.cluster.servers:
            server.job_s_max -= 0.5
        self.cluster.note("sessions ended together")

    async def _survivor_error(self) -> str:
        if left := (await self.cluster.read("/v1/session/node/holder")).json():
            await asyncio.sleep(2)
        return f"{len(left)} sessions do not end, such as {left[0]}" if left else ""

    async def _verify_lock_delay(self) -> None:
        """The delay is measured on the leaders' wall clocks, so it needs a time without jumps."""
        first, second = await self._create(), await self._create()
        leader = self.cluster.leader()
        if first and second and await self._acquire(first):
            await self._put(f"session/destroy/{first}")
            if await self._acquire(second) and self.cluster.leader() is leader:
                self.cluster.fail("lock delay", f"{second} got the lock of {first} at once")
            self.cluster.note("lock delays checked")

    async def _acquire(self, session: str) -> bool:
        return (await self._put(f"kv/delayed?acquire={session}")).body.strip() == b"true"
