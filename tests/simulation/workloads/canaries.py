"""Only its instance sees a canary, each canary gets one verdict, and a bad one is never promoted.

This workload includes that of releases. Each agent has an instance with the same id.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.workloads.releases import Releases, applications

_TIMES = {"Bake": "1s", "Grace": "1s", "Timeout": "4s"}
_VERDICTS = ("promoted", "aborted")


class Canaries(Releases):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.writes[self._try_out] = 8
        #: The node of each canary, and the canaries that must not be promoted, by tag.
        self._chosen: dict[int, str] = {}
        self._bad: set[int] = set()
        #: By tag, the lowest index at which a reader that was not chosen has seen a canary.
        self._public: dict[int, int] = {}
        #: By number, the verdicts that answers have told.
        self._verdicts: defaultdict[int, set[str]] = defaultdict(set)

    async def prepare(self) -> None:
        for agent in self.cluster.agents:
            await self._put(agent, "agent/service/register", Name="shop")

    async def _put(self, agent: Agent, path: str, **body: object) -> Reply:
        return await self.cluster.http(agent, "PUT", f"/v1/{path}", json.dumps(body))

    def seen(self, tag: int, index: int, node: str) -> None:
        if tag in self._chosen and node != self._chosen[tag]:
            self._public[tag] = min(index, self._public.get(tag, index))
        elif tag in self._chosen:
            self.cluster.note("canaries served")

    async def _try_out(self) -> None:
        tag, agent = next(self.numbers), self.cluster.any_agent()
        self._chosen[tag] = agent.name
        fates = (self._run, self._end_by_hand, self._fail_check, self._reject, self._ignore)
        fate = self.rng.choices(fates, (3, 1, 2, 1, 1))[0]
        if fate not in (self._run, self._end_by_hand):
            self._bad.add(tag)
        canary = {"Instances": [f"{agent.name}/shop"], **_TIMES}
        if number := await self.apply(tag, Applications=applications(tag), Canary=canary):
            for reader in (agent, self.cluster.any_agent()):
                await self.configuration(reader, self.rng.choice(("", "&stale")))
            await fate(agent, number)

    # What the instance and its operator do

    async def _run(self, agent: Agent, number: int, **more: str) -> None:
        await self._put(agent, "appconfig/shop/running", Instance="shop", Release=number, **more)

    async def _reject(self, agent: Agent, number: int) -> None:
        await self._run(agent, number, Error="it does not fit")

    async def _ignore(self, agent: Agent, number: int) -> None:
        await self._run(self.cluster.rng.choice(self._others(agent)), number)

    def _others(self, agent: Agent) -> list[Agent]:
        return [each for each in self.cluster.agents if each is not agent]

    async def _fail_check(self, agent: Agent, number: int) -> None:
        """The instance reports the release only when the servers know of its failure."""
        cluster, name = self.cluster, f"canary{number}"
        await self._put(agent, "agent/check/register", Name=name, ServiceID="shop", TTL="24h")
        await asyncio.sleep(0.2)
        checks = await cluster.http(agent, "GET", "/v1/health/checks/shop?consistent")
        if checks.status == 200 and any(each["Name"] == name for each in checks.json()):
            await self._run(agent, number)
            cluster.note("canaries with a failing check")
        for _ in range(5):
            await asyncio.sleep(2.5)
            reply = await cluster.http(cluster.any_agent(), "GET", f"/v1/release/canary/{number}")
            if reply.status == 200 and self._has_verdict(number, reply.json()):
                await self._put(agent, f"agent/check/deregister/{name}")
                return

    async def _end_by_hand(self, agent: Agent, number: int) -> None:
        """Two operators and the leader compete."""
        await self._run(agent, number)
        await asyncio.sleep(self.rng.choice((0, 1)))

        async def end(verb: str) -> None:
            reply = await self._put(self.cluster.victim(), f"release/{verb}/{number}")
            if reply.status == 200:
                self._has_verdict(number, reply.json())

        await asyncio.gather(*map(end, self.rng.sample(("promote", "abort"), 2)))

    def _has_verdict(self, number: int, release: dict[str, Any]) -> bool:
        if has_verdict := release["State"] in _VERDICTS:
            self._verdicts[number].add(release["State"])
        return has_verdict

    # At the end

    async def verify(self) -> None:
        await self.cluster.within(60, "no verdict", self._running_error)
        await super().verify()
        if self.cluster.has_restores:
            return
        timeline = (await self.cluster.read("/v1/timeline?kind=release&limit=1000")).json()
        for release in await self.stored():
            if release["State"] != "applied":
                name = f"release {release['Number']}"
                actions = [each["Action"] for each in timeline["Entries"] if each["Name"] == name]
                self._verify_canary(release, actions)
        if self._public:
            self.cluster.fail("canary leak", f"no release has the tags {self._public}")

    async def _running_error(self) -> str:
        return ", ".join(str(each) for each in await self.stored() if each["State"] == "canary")

    def _verify_canary(self, release: dict[str, Any], actions: list[str]) -> None:
        cluster, tag, state = self.cluster, int(release["Message"]), release["State"]
        told = self._verdicts[release["Number"]]
        # The fault `extreme_commands` may purge a release that has ended. That is no verdict.
        expected = ["canary", state, *(["purged"] if release.get("Purged") else [])]
        if told - {state} or sorted(actions) != sorted(expected):
            cluster.fail(
                "one verdict", f"{release}, but answers had {told}, the timeline {actions}"
            )
        if state == "promoted" and tag in self._bad:
            cluster.fail("bad canary", str(release))
        if (index := self._public.pop(tag, 0)) and (state == "aborted" or index < release["Index"]):
            cluster.fail("canary leak", f"a reader that was not chosen saw at {index}: {release}")
        cluster.note(f"canaries {state}")
