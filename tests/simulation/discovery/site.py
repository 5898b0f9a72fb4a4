"""A cluster with many client agents, and the programs that it lists."""

import asyncio
import json
import math
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.discovery.programs import FAILS_OPEN, SERVICES, External, Leased, Local, Program
from simulation.discovery.steering import Operator
from simulation.world.scheduler import Scheduler


class Site(Cluster):
    """Faults record here what they have done. The oracle reads it."""

    def __init__(
        self, scheduler: Scheduler, servers: int, server_keys: dict[str, Any], clients: int
    ) -> None:
        super().__init__(scheduler, servers, server_keys, clients)
        self.programs = [
            Local(self, number, SERVICES[number % len(SERVICES)], agent=agent)
            for number, agent in enumerate(self.agents)
        ]
        for program in self.programs:
            program.agent.keys["services"] = [program.definition()]
        self.leased = [Leased(self, 200 + at, SERVICES[at % 3]) for at in range(4)]
        self.external = [External(self, 210, SERVICES[1])]
        self.probers = self.clients[:2]
        for agent in self.probers:
            agent.keys["external_check_cidrs"] = [f"{self.tester.host.ip}/32"]
        self.operator = Operator(self)
        # A service that fails open may keep dead instances.
        self._mortal = [each for each in self.programs if each.service != FAILS_OPEN]
        #: When each agent that is restarting has announced that.
        self.announced_s: dict[Agent, float] = {}
        #: When each process was told to leave.
        self.left_s: dict[object, float] = {}
        #: The client agents that are cut off from all servers.
        self.isolated: set[Agent] = set()
        #: The end of the last fault of servers or of the network; infinite while one lasts.
        self.trouble_ends_s = -math.inf
        #: When all servers last started with empty disks.
        self.emptied_at_s = -math.inf
        #: When the servers last got an older state.
        self.state_lost_at_s = -math.inf
        #: Only the servers store the definitions of prepared queries.
        self.has_queries = False

    @property
    def instances(self) -> list[Program]:
        return [*self.programs, *self.leased, *self.external]

    def any_agent(self) -> Agent:
        return self.rng.choice(self.rng.choice((self.servers, self.clients)))

    def some_clients(self, *counts: int) -> list[Agent]:
        running = [each for each in self.clients if each.is_running]
        return self.rng.sample(running, min(len(running), self.rng.choice(counts)))

    async def deploy(self, token: str = "") -> Local:
        """Start a further program, which registers itself."""
        (agent,) = self.some_clients(1)
        service = self.rng.choice(SERVICES[:-1])
        program = Local(self, len(self.programs), service, agent=agent, is_killed=True)
        self.programs.append(program)
        path = f"/v1/agent/service/register?token={token}"
        body = json.dumps(program.definition())
        while (await self.http(agent, "PUT", path, body)).status != 200:  # noqa: ASYNC110
            await asyncio.sleep(1)
        self.set_killed(program, False)
        return program

    def set_killed(self, program: Program, is_killed: bool) -> None:
        self.note("programs killed" if is_killed else "programs started", program)
        program.is_killed = is_killed
        program.update_port()

    def kill_programs_of(self, agent: Agent) -> None:
        for program in self._mortal:
            if program.agent is agent:
                self.set_killed(program, True)

    def change_a_program(self) -> None:
        """Kill one, or start it again."""
        killed = [each for each in self._mortal if each.is_killed]
        program = self.rng.choice(killed if killed and self.rng.random() < 0.3 else self._mortal)
        self.set_killed(program, not program.is_killed)

    def change_one_without_agent(self) -> None:
        program = self.rng.choice((self.rng.choice(self.leased), *self.external))
        self.set_killed(program, isinstance(program, External) or not program.is_killed)
