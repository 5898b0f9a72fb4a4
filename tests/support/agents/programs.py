"""Programs that follow their configuration and send heartbeats, as tasks beside a real agent."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final
from unittest.mock import patch

from registry.features.appconfig.rollout import check_attester, leader_task
from registry.features.appconfig.serve import report_outbox
from support.access.guarded import ROOT, Guarded
from support.timing.waiting import until

_HEARTBEAT_S: Final = 0.05

#: Terms with which a good release completes at once, a bad one fails at once, or a step lasts.
GOOD: Final = {"Bake": "1ms"}
BAD: Final = {"Bake": "1ms", "Grace": "1ms"}
LASTING: Final = {"Bake": "1h"}


@dataclass(eq=False)
class Program:
    """Its check fails while its configuration has `fatal: true`."""

    id: str
    app: str
    profile: str = ""
    reports: bool = True
    #: Each configuration that it has had, the present one last.
    seen: list[dict[str, Any]] = field(default_factory=list)
    #: True or False for the next heartbeat, or None to send none.
    check: Callable[[Program], bool | None] = lambda program: not program.values.get("fatal")
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def values(self) -> dict[str, Any]:
        return self.seen[-1] if self.seen else {}

    def has_seen(self, name: str) -> bool:
        return any(name in each for each in self.seen)


class Fleet:
    """The programs of one agent, and the requests of their owner."""

    def __init__(self, agent: Guarded, group: asyncio.TaskGroup) -> None:
        self.agent = agent
        self._group = group
        self.tasks: dict[Program, list[asyncio.Task[None]]] = {}

    async def start(
        self, count: int, app: str = "web", *, service: Any = (), **fields: Any
    ) -> list[Program]:
        """Start programs, and wait until the servers know all about them."""
        programs = [Program(f"{app}-{len(self.tasks) + at}", app, **fields) for at in range(count)]
        for each in programs:
            check = {"TTL": "1h", "Status": "passing"}
            body = {"Name": app, "ID": each.id, "Check": check, **dict(service)}
            await self.agent.ok("PUT agent/service/register", body=body)
            self.tasks[each] = [
                self._group.create_task(it(each)) for it in (self._follow, self._beat)
            ]
        await until(lambda: all(each.seen for each in programs))
        await self.agent.until(
            f"release/status/{app}",
            lambda it: all(
                any(
                    row["Instance"] == each.id and each.reports == ("Release" in row)
                    for row in it["Instances"]
                )
                for each in programs
            ),
        )
        return programs

    async def remove(self, program: Program) -> None:
        async with program.turn:
            for task in self.tasks[program]:
                task.cancel()
        await self.agent.ok(f"PUT agent/service/deregister/{program.id}")

    async def _follow(self, program: Program) -> None:
        path = f"appconfig/{program.app}?profile={program.profile}&report=false&wait=10s"
        path += f"&instance={program.id}" * program.reports
        index = "0"
        while True:
            answer = await self.agent.send(f"GET {path}&index={index}")
            index = answer.headers["X-Consul-Index"]
            program.seen.append(answer.json())
            await self._heartbeat(program)
            if program.reports:
                release = int(answer.headers["X-Registry-Release"])
                body = {"Instance": program.id, "Profiles": [program.profile], "Release": release}
                await self.agent.ok(f"PUT appconfig/{program.app}/running", body=body)

    async def _beat(self, program: Program) -> None:
        while True:
            await asyncio.sleep(_HEARTBEAT_S)
            await self._heartbeat(program)

    async def _heartbeat(self, program: Program) -> None:
        async with program.turn:
            if (passes := program.check(program)) is not None:
                verb = "pass" if passes else "fail"
                await self.agent.ok(f"PUT agent/check/{verb}/service:{program.id}")

    async def apply(
        self, files: dict[str, str], strategy: Any = None, token: str = ROOT, **more: Any
    ) -> Any:
        """Return the number of the release, or None."""
        made = await self.agent.ok(
            "PUT release/apply", token, {"Files": files, "Rollout": strategy, **more}
        )
        return made["Number"] or None

    async def result(self, number: int, app: str = "web") -> Any:
        """Return the rollout after its end."""
        return await self.agent.until(
            f"release/rollout/{app}?release={number}", lambda it: not it["Phase"]
        )

    async def baking(self, number: int, app: str = "web") -> Any:
        return await self.agent.until(
            f"release/rollout/{app}?release={number}", lambda it: it["Phase"] == "baking"
        )


@asynccontextmanager
async def fleet_of(agent: Guarded, files: dict[str, str]) -> AsyncIterator[Fleet]:
    """The files are release 1. The pauses that limit the load on a large cluster are shortened."""
    with (
        patch.object(report_outbox, "LINGER_S", 0.005),
        patch.object(check_attester, "LINGER_S", 0.005),
        patch.object(leader_task, "_REST_FACTOR", 0),
    ):
        async with asyncio.TaskGroup() as group:
            fleet = Fleet(agent, group)
            await fleet.apply(files)
            yield fleet
            for task in [task for own in fleet.tasks.values() for task in own]:
                task.cancel()
