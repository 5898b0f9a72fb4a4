"""No watch misses the last change, and watches, plain reads and DNS agree in the end.

At any time, one index of a path has one answer, and only a stale read may return a lower index.
"""

import asyncio
import itertools
from collections import Counter, defaultdict
from dataclasses import dataclass

from simulation.cluster.cluster import Cluster
from simulation.cluster.http import HttpClient, Reply
from simulation.cluster.lookups import look_up
from simulation.workloads.base import Workload
from simulation.workloads.watched import CATALOG, CHANGES, HEALTH
from simulation.world.process import Process

#: "leader" is the default mode.
_MODES = ("leader", "consistent", "stale")

#: Much shorter than the wait time of a watch, so that no timeout hides a missed change.
_LAG_S = 90


@dataclass
class _Watcher:
    path: str
    mode: str
    index: int = 0
    body: bytes | None = None


class BlockingReads(Workload):
    survives_restores = True

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._paths = self.rng.sample(list(CHANGES), 2)
        self._watchers = [_Watcher(path, self.rng.choice(_MODES)) for path in self._paths]
        if self.rng.random() < 0.5:  # equal watchers share a read
            self._watchers.append(_Watcher(self._paths[0], self._watchers[0].mode))
        self._numbers = itertools.count(1)
        self._tasks: list[asyncio.Task[None]] = []
        self._bodies: dict[tuple[str, int], bytes] = {}  # by path and index
        self._highest: Counter[str] = Counter()  # index by path
        #: A request on a connection to an earlier process might get neither an answer nor a reset.
        self._clients: defaultdict[Process, HttpClient] = defaultdict(HttpClient)

    def _start_watchers(self) -> None:
        if not self._tasks:
            self._tasks = [self.cluster.tester.spawn(self._watch(each)) for each in self._watchers]

    async def step(self) -> None:
        self._start_watchers()
        path = self.rng.choice(self._paths)
        await self._change(path, self.rng.randrange(2), removes=self.rng.random() < 0.3)
        await self._read(path, self.rng.choice(_MODES))

    async def _change(self, path: str, slot: int, *, removes: bool = False) -> None:
        for method, target, body in CHANGES[path](slot, 0 if removes else next(self._numbers)):
            await self.cluster.http(self.cluster.victim(), method, f"/v1/{target}", body)

    async def _watch(self, watcher: _Watcher) -> None:
        while True:
            index, body = await self._read(watcher.path, watcher.mode, watcher.index)
            if index > watcher.index:
                watcher.index = index
                watcher.body = body
                self.cluster.note(f"{watcher.mode} watches answered")
            else:
                await asyncio.sleep(2)

    async def _read(self, path: str, mode: str, after: int = 0) -> tuple[int, bytes]:
        """Read, and compare with all earlier answers. The index is 0 if the read fails."""
        cluster = self.cluster
        began_s = self.cluster.scheduler.now_s
        least = self._highest[path]
        if after:
            reply = await self._block(f"{path}{mode}&index={after}&wait=10m")
        else:
            reply = await cluster.http(cluster.any_agent(), "GET", path + mode)
        if reply.status not in (200, 404):
            return 0, b""
        index = int(reply.headers[b"x-consul-index"])
        may_lag = mode == "stale" or (mode == "leader" and began_s <= cluster.leases_void_until_s)
        if index < least and not may_lag:
            cluster.fail("index", f"{path}{mode} goes back from {least} to {index}")
        if (first := self._bodies.setdefault((path, index), reply.body)) != reply.body:
            cluster.fail("index", f"{path}{mode} at {index} was {first!r}, and is {reply.body!r}")
        if mode != "stale":  # a follower may apply an entry before its leader does
            self._highest[path] = max(self._highest[path], index)
        return index, reply.body

    async def _block(self, path: str) -> Reply:
        agent = self.cluster.any_agent()
        process = agent.process
        ip = agent.ip
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self._clients[process](agent, "GET", path, limit_s=700))
            # A host that loses power closes no connection. This stands for TCP keep-alive.
            while agent in self.cluster.agents and process.is_alive and agent.ip == ip:
                if (await asyncio.wait([task], timeout=5))[0]:
                    return task.result()
            task.cancel()
        return Reply()

    async def verify(self) -> None:
        self._start_watchers()
        await self._verify_watchers()
        # The second change may come while the watchers are still reading the first one.
        async with asyncio.TaskGroup() as group:
            for path, slot in itertools.product(self._paths, (0, 1)):
                group.create_task(self._change(path, slot))
                await asyncio.sleep(self.rng.uniform(0, 0.005))
        await self._verify_watchers()
        for path in self._paths:
            await self._change(path, self.rng.randrange(2), removes=True)
        await self._verify_watchers()
        if CATALOG in self._paths or HEALTH in self._paths:
            await self.cluster.within(_LAG_S, "discovery", self._dns_error)
            self.cluster.note("dns compared")
        for task in self._tasks:
            task.cancel()

    async def _verify_watchers(self) -> None:
        await asyncio.sleep(0.1)
        await self.cluster.within(_LAG_S, "watch", self._lag_error)

    async def _lag_error(self) -> str:
        answers = {path: await self._read(path, "consistent") for path in self._paths}
        for watcher in self._watchers:
            index, body = answers[watcher.path]
            if not index or body != watcher.body:
                await asyncio.sleep(0.5)
                return f"{watcher} does not have {body!r} of index {index}"
        return ""

    async def _dns_error(self) -> str:
        listed = [row["ServicePort"] for row in (await self.cluster.read(CATALOG)).json()]
        rows = (await self.cluster.read(HEALTH)).json()
        statuses = {row["Service"]["Port"]: row["Checks"][0]["Status"] for row in rows}
        passing = {port for port, status in statuses.items() if status == "passing"}
        records = await look_up(self.cluster, "watched", "SRV")
        ports = None if records is None else {int(record.split()[2]) for record in records}
        if listed == list(statuses) and ports == passing:
            return ""
        return f"the catalog has the ports {listed}, health has {statuses}, and DNS has {ports}"
