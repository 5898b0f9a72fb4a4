"""A session lasts its TTL after each renewal, and then ends. No lock has two holders.

A client relies on its lock until it releases the lock, or until the TTL is over.
"""

import asyncio
import itertools
import json
import math
from collections.abc import Sequence
from dataclasses import dataclass

from registry.raft.messages import Entry, EntryKind
from registry.state.machine import decode_command
from registry.state.sessions import SessionDestroy, find_session
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.base import Workload

#: The TTL of 10 s on a fast clock.
LIFE_MIN_S = 8.5

#: Twice the TTL on a slow clock, within one term. The leader starts that time a second time if the
#: wall clock was ahead at the last renewal.
_LIFE_MAX_S = 46

#: On a log engine, a leader that was cut off ends no session for 10 s, here on a slow clock.
_RECOVERY_MAX_S = 16

#: No agent has this node, so no failure of an agent ends its sessions.
NODE = json.dumps({"Node": "holder", "Address": "10.9.9.8"})
SESSION = {"Node": "holder", "TTL": "10s", "Checks": []}


@dataclass
class _Life:
    """A client's knowledge of its session."""

    id: str
    renewed_s: float  # the start of the last acknowledged renewal, or of the creation
    missed_s: float = math.inf  # the first answer without the session
    acquired_s: float = math.inf  # the first answer that granted the lock
    released_s: float = math.inf  # the start of the first release

    @property
    def held_until_s(self) -> float:
        return min(self.released_s, self.renewed_s + LIFE_MIN_S)


class ExpiryTimes(Check):
    """Notes when the first server applies the expiry of each session, which no client can see."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._ended_s: dict[str, float] = {}
        cluster.checks.append(self)

    def of(self, session: str) -> float:
        return self._ended_s.get(session, math.inf)

    def applied(self, server: Agent, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.COMMAND and b"session-destroy" in entry.data[:32]:
                command = decode_command(entry.data)
                if not isinstance(command, SessionDestroy) or command.reason != "ttl":
                    continue
                if not find_session(server.server.machine.reader, command.id):
                    self._ended_s.setdefault(command.id, self.cluster.scheduler.now_s)
                    self.cluster.scheduler.counts["expiries timed"] += 1


class SessionLives(Workload):
    weight = 2

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._has_node = False
        self._lives: list[_Life] = []
        self._expiries = ExpiryTimes(cluster)

    @property
    def _now_s(self) -> float:
        return self.cluster.scheduler.now_s

    def _term(self) -> int:
        return leader.driver.term if (leader := self.cluster.leader()) else 0

    async def _put(self, path: str, body: str = "") -> Reply:
        return await self.cluster.http(self.cluster.any_agent(), "PUT", f"/v1/{path}", body)

    async def _create(self, lock_delay: str = "0s") -> str:
        if not self._has_node:
            self._has_node = (await self._put("catalog/register", NODE)).status == 200
        reply = await self._put("session/create", json.dumps(SESSION | {"LockDelay": lock_delay}))
        return str(reply.json()["ID"]) if reply.status == 200 else ""

    async def step(self) -> None:
        cluster = self.cluster
        began_s = self._now_s
        if not (life := await self._renew_or_create()):
            return
        if life.acquired_s == math.inf:
            if await self._acquire("lock", life.id):
                life.acquired_s = min(life.acquired_s, self._now_s)
        elif life.released_s == math.inf and self.rng.random() < 0.3:
            life.released_s = self._now_s
            await self._put(f"kv/lock?release={life.id}")
        if self.rng.random() < 0.5:
            await asyncio.sleep(began_s + LIFE_MIN_S - 0.5 - self._now_s)
            path = f"/v1/session/info/{life.id}?consistent"
            if (reply := await cluster.http(cluster.any_agent(), "GET", path)).status == 200:
                cluster.note("session lives checked")
                if not reply.json():
                    life.missed_s = min(life.missed_s, self._now_s)

    async def _renew_or_create(self) -> _Life | None:
        began_s = self._now_s
        life = self.rng.choice([None, *self._lives[-2:]])
        if life is None or life.missed_s < math.inf:
            if not (session := await self._create()):
                return None
            self._lives.append(life := _Life(session, began_s))
            return life
        reply = await self._put(f"session/renew/{life.id}")
        if reply.status == 200:
            life.renewed_s = max(life.renewed_s, began_s)
            self.cluster.note("sessions renewed")
            return life
        if reply.status == 404:
            life.missed_s = min(life.missed_s, self._now_s)
        return None

    def _verify_lives(self) -> None:
        for life in self._lives:
            if min(life.missed_s, self._expiries.of(life.id)) < life.renewed_s + LIFE_MIN_S:
                self.cluster.fail("session", f"{life} ended before its TTL")
        holders = [each for each in self._lives if each.acquired_s < each.held_until_s]
        for first, second in itertools.pairwise(sorted(holders, key=lambda each: each.acquired_s)):
            self.cluster.note("lock holders compared")
            if second.acquired_s < first.held_until_s:
                self.cluster.fail("one holder", f"{first} and {second} hold the lock")

    async def verify(self) -> None:
        self._verify_lives()
        # Waiting costs time, so most runs wait only for old and for unacknowledged sessions.
        young = {each.id for each in self._lives if each.renewed_s > self._now_s - 20}
        await self._verify_ends(young if self.rng.random() < 0.75 else set())
        if self.rng.random() < 0.3:
            await self._verify_lock_delay()
        if self.rng.random() < (0.2 if len(self.cluster.servers) == 1 else 0.03):  # by its cost
            await self._verify_many_ends()

    async def _verify_many_ends(self) -> None:
        """On slow disks, these sessions end in time only if they share the syncs."""
        await self._create()
        async with asyncio.TaskGroup() as group:
            for _ in range(150):
                group.create_task(self._create())
        for server in self.cluster.servers:
            server.job_s_max += 0.5
        await self._verify_ends(set())
        for server in self.cluster.servers:
            server.job_s_max -= 0.5
        self.cluster.note("sessions ended together")

    async def _verify_ends(self, ignored: set[str]) -> None:
        seen_s: dict[tuple[str, int], float] = {}  # by session and term: a new leader starts anew
        recovery_ends_s = self._now_s + _RECOVERY_MAX_S
        while True:
            began_s = self._now_s
            leader = self.cluster.leader()
            if (
                leader
                and not leader.driver.can_detect_failures.is_set()
                and began_s < recovery_ends_s
            ):
                seen_s.clear()
            rows = (await self.cluster.read("/v1/session/node/holder")).json()
            if not (left := [row["ID"] for row in rows if row["ID"] not in ignored]):
                return
            term = self._term()
            for session in left if term else ():
                if began_s > seen_s.setdefault((session, term), self._now_s) + _LIFE_MAX_S:
                    self.cluster.fail("session", f"{len(left)} do not end, such as {session}")
            await asyncio.sleep(2.5)

    async def _verify_lock_delay(self) -> None:
        """Below feature level 4 the wall clock measures a delay, so this needs a calm time."""
        first = await self._create("60s")
        second = await self._create()
        term = self._term()
        if first and second and await self._acquire("delayed", first):
            await self._put(f"session/destroy/{first}")
            if await self._acquire("delayed", second) and self._term() == term:
                self.cluster.fail("lock delay", f"{second} got the lock of {first} at once")
            self.cluster.note("lock delays checked")

    async def _acquire(self, key: str, session: str) -> bool:
        return (await self._put(f"kv/{key}?acquire={session}")).body.strip() == b"true"
