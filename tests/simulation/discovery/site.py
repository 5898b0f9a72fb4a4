"""A cluster with many client agents, and the programs that run beside its agents."""

from __future__ import annotations

import asyncio
import json
import math
import socket
from dataclasses import dataclass
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.scheduler import Scheduler
from simulation.world.sockets import Socket

CHECK_INTERVAL_S = 5

#: The service that asks to fail open.
FAILS_OPEN = "shop"
SERVICES = ("web", "api", "mail", FAILS_OPEN)

#: A program's address ends with its number.
NETWORK = "10.9.0."


@dataclass(eq=False)
class Program:
    """An instance of a service. Its agent checks a port, which is open while the program works."""

    number: int
    service: str
    agent: Agent
    is_killed: bool = False
    lacks_database: bool = False
    _port: Socket | None = None

    def __repr__(self) -> str:
        return f"{self.service}-{self.number} on {self.agent.name}"

    @property
    def runs(self) -> bool:
        return not self.is_killed and self.agent.has_power

    @property
    def _address(self) -> tuple[str, int]:
        """The port is on the tester's host, which no fault touches, as none touches loopback."""
        return self.agent.cluster.tester.host.ip, 9000 + self.number

    def definition(self) -> dict[str, Any]:
        return {
            "id": f"{self.service}-{self.number}",
            "name": self.service,
            "address": f"{NETWORK}{self.number}",
            "meta": {"registry-fail-open": "50%"} if self.service == FAILS_OPEN else {},
            "check": {"tcp": "{}:{}".format(*self._address), "interval": f"{CHECK_INTERVAL_S}s"},
        }

    def update_port(self) -> None:
        works = self.runs and not self.lacks_database
        if works and self._port is None:
            port = self._port = Socket(self.agent.cluster.tester, socket.SOCK_STREAM)
            port.bind(self._address)
            port.set_reader(lambda: port.accept()[0].close())
        elif not works and self._port is not None:
            self._port.close()
            self._port = None


class Site(Cluster):
    """Faults record here what they have done. The oracle reads it."""

    def __init__(
        self, scheduler: Scheduler, servers: int, server_keys: dict[str, Any], clients: int
    ) -> None:
        super().__init__(scheduler, servers, server_keys, clients)
        self.programs = [
            Program(number, SERVICES[number % len(SERVICES)], agent)
            for number, agent in enumerate(self.agents)
        ]
        for program in self.programs:
            program.agent.keys["services"] = [program.definition()]
        # A service that fails open may keep dead instances.
        self._mortal = [each for each in self.programs if each.service != FAILS_OPEN]
        #: Until then the absence of an agent must not change any answer.
        self.spared_until_s: dict[Agent, float] = {}
        #: When the only server last started with an empty disk.
        self.blank_at_s = -math.inf
        #: When the servers last got an older state.
        self.state_lost_at_s = -math.inf
        #: Only the servers store the definitions of prepared queries.
        self.has_queries = False

    def any_agent(self) -> Agent:
        return self.rng.choice(self.rng.choice((self.servers, self.clients)))

    def some_clients(self, *counts: int) -> list[Agent]:
        running = [each for each in self.clients if each.is_running]
        return self.rng.sample(running, min(len(running), self.rng.choice(counts)))

    async def define_queries(self) -> None:
        async def error() -> str:
            body = json.dumps({"Name": service, "Service": {"Service": service}})
            reply = await self.http(self.leader() or self.any_agent(), "POST", "/v1/query", body)
            return "" if reply.status == 200 or b"alias" in reply.body else f"{service}: {reply}"

        for service in SERVICES:  # noqa: B007
            await self.within(120, "recovery", error)
        self.has_queries = True

    async def deploy(self, token: str = "") -> Program:
        """Start a further program, which registers itself."""
        (agent,) = self.some_clients(1)
        program = Program(len(self.programs), self.rng.choice(SERVICES[:-1]), agent, is_killed=True)
        self.programs.append(program)
        path, body = f"/v1/agent/service/register?token={token}", json.dumps(program.definition())
        while (await self.http(agent, "PUT", path, body)).status != 200:  # noqa: ASYNC110
            await asyncio.sleep(1)
        self.set_killed(program, False)
        return program

    def set_killed(self, program: Program, is_killed: bool) -> None:
        self.note("programs killed" if is_killed else "programs started", program)
        program.is_killed = is_killed
        program.update_port()

    def change_a_program(self) -> None:
        """Kill one, or start it again."""
        killed = [each for each in self._mortal if each.is_killed]
        program = self.rng.choice(killed if killed and self.rng.random() < 0.3 else self._mortal)
        self.set_killed(program, not program.is_killed)
