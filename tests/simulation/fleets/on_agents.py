"""A fleet on whole agents, through their HTTP API. Each program has a check with a long TTL."""

import asyncio
import json
from typing import Any

from registry.features.appconfig.tables.reports import REPORTS as STORED_REPORTS
from registry.runtime.tasks import is_set_within
from registry.state.catalog.records import get_check
from registry.values.catalog import PASSING, SERF_CHECK_ID
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.http import Reply
from simulation.fleets.programs import EXITS, HANGS, REPORTS, SILENT, WARNS, Program
from simulation.fleets.site import APP, BAKE_S, CHECK_S, GRACE_S, TIMEOUT_S, Answer, Site, Tags


class AgentSite(Site):
    speed = 8  # so most of a rollout fits into the minute of faults

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.tester)
        self._cluster = cluster
        self._agents = cluster.agents
        self._indexes: dict[Program, int] = {}
        self._tags: dict[int, Tags] = {}

    def _agent(self, program: Program) -> Agent:
        return self._agents[-int(program.name[1:]) % len(self._agents) - 1]

    async def _put(self, agent: Agent, path: str, **body: object) -> Reply:
        return await self._cluster.http(agent, "PUT", f"/v1/{path}", json.dumps(body))

    # Programs

    def sees(self, program: Program) -> bool:
        if self.now_s > self.calm_s or (leader := self._cluster.leader()) is None:
            return True
        reader = leader.server.machine.reader
        node = self._agent(program).name
        own = get_check(reader, node, f"service:{program.name}")
        has_report = not program.follows or STORED_REPORTS.get(reader, APP, node, program.name)
        alive = get_check(reader, node, SERF_CHECK_ID)
        return bool(alive and alive.status == PASSING and (program.looks or (own and has_report)))

    async def attend(self, program: Program) -> None:
        agent = self._agent(program)
        name = program.name
        is_registered = False
        reporting = self.spawn(self._report(program, news := asyncio.Event()))
        while is_registered or not program.is_removed:
            program.changed.clear()
            if (looks := program.looks) == EXITS and is_registered:
                reply = await self._put(agent, f"agent/service/deregister/{name}")
                is_registered = reply.status not in (200, 404)
            elif looks != EXITS and not is_registered:
                await self._put(
                    agent,
                    "agent/service/register",
                    Name=program.habits.service,
                    ID=name,
                    Check={"TTL": "24h"},
                )
                is_registered = True
                continue
            elif looks not in (EXITS, HANGS):
                verb = {"": "pass", WARNS: "warn"}.get(looks, "fail")
                reply = await self._put(agent, f"agent/check/{verb}/service:{name}")
                is_registered = reply.status != 500  # the agent has lost its data directory
            news.set()
            await is_set_within(program.changed, CHECK_S / self.speed)
        reporting.cancel()

    async def _report(self, program: Program, news: asyncio.Event) -> None:
        """As the client library does, it repeats its report now and then."""
        told = None
        again_s = 0.0
        while program.habits.kind == REPORTS:
            await news.wait()
            news.clear()
            got = program.got
            runs = program.runs
            if program.looks == EXITS:
                told = None
            elif got != told or self.now_s > again_s:
                body: dict[str, Any] = {"Instance": program.name, "Profiles": [program.profile]}
                body |= {"Release": runs.release, "Error": f"tag {got.tag}" * (got != runs)}
                reply = await self._put(self._agent(program), f"appconfig/{APP}/running", **body)
                told = got if reply.status == 200 else None
                again_s = self.now_s + TIMEOUT_S

    async def fetch(self, program: Program, known: Answer | None) -> Answer:
        kind = program.habits.kind
        path = f"/v1/appconfig/{APP}?profile={program.profile}"
        path += f"&instance={program.name}" * (kind != SILENT) + "&report=false" * (kind == REPORTS)
        while True:
            index = self._indexes.pop(program, 0)
            wait = f"&index={index}&wait=8s" if known and index else ""
            reply = await self._cluster.http(self._agent(program), "GET", path + wait)
            if reply.status != 200:
                await asyncio.sleep(1)
                continue
            self._indexes[program] = int(reply.headers[b"x-consul-index"])
            answer = Answer(int(reply.headers[b"x-registry-release"]), reply.json()["tag"])
            if answer != known:
                return answer

    # Operators

    async def _apply(self, tags: Tags, steps: tuple[str, ...], edition: int = 0) -> Reply:
        files = {f"{APP}/{name}.json": json.dumps({"tag": tag}) for name, tag in tags.items()}
        files[f"{APP}/default.json"] = json.dumps({"tag": 0})
        if edition:  # in the files of the profiles, so that the others stay unchanged
            changed = (name for name, tag in tags.items() if tag == max(tags.values()))
            files |= {
                f"{APP}/{it}.json": json.dumps({"tag": tags[it], "edition": edition})
                for it in changed
            }
        times = {"Bake": BAKE_S, "Grace": GRACE_S, "Timeout": TIMEOUT_S}
        strategy = {name: f"{time_s / self.speed}s" for name, time_s in times.items()}
        how: dict[str, Any] = {"Rollout": {"Steps": steps, **strategy}} if steps else {"Now": True}
        agent = self._cluster.victim()
        reply = await self._put(agent, "release/apply", Repository=APP, Files=files, **how)
        if not steps and reply.status == 200 and reply.json()["Stopped"]:  # they are held
            return await self._put(agent, "release/apply", Resume=APP, Force=True, **how)
        if not steps and reply.status == 200 and "still held" in str(reply.json()["Warnings"]):
            await self._put(agent, "release/apply", Resume=APP)
        return reply

    async def apply(self, tags: Tags, steps: tuple[str, ...]) -> int:
        reply = await self._apply(tags, steps)
        if reply.status != 200 or not reply.json()["Number"]:
            self._cluster.note("releases to a fleet refused", reply)
            return 0
        self._tags[number := int(reply.json()["Number"])] = tags
        return number

    async def amend(self, tags: Tags, steps: tuple[str, ...]) -> None:
        if (await self._last()).get("State") == "running":
            await self._apply(tags, steps, edition=round(self.now_s))

    async def steer(self, verb: str, number: int) -> bool:
        agent = self._cluster.victim()
        if verb == "promote":
            return (await self._put(agent, f"release/promote/{APP}")).status == 200
        if (await self._last()).get("Release") != number or (
            former := number - 1
        ) not in self._tags:
            return False
        if verb == "rollback":
            rollback = {"Application": APP, "To": former}
            return (await self._put(agent, "release/apply", Rollback=rollback)).status == 200
        # After the promotion, a revert is a rollout like any other.
        reply = await self._apply(self._tags[former], ("all",))
        if reply.status == 200 and reply.json()["Number"]:
            self.reverted_s = self.now_s
        return reply.status == 200 and any(
            it["Action"] == "ends" for it in reply.json()["Applications"]
        )

    async def _last(self) -> dict[str, Any]:
        reply = await self._cluster.http(
            self._cluster.victim(), "GET", f"/v1/release/rollout/{APP}"
        )
        return dict(reply.json()) if reply.status == 200 else {}

    async def is_rolling(self) -> bool:
        return bool((await self._last()).get("Phase", "unknown"))
