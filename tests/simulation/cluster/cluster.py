"""The agents and engines of one run: the object that each fault, workload and check receives."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from simulation.cluster.agent import Agent
from simulation.cluster.engine import Engines
from simulation.cluster.http import HttpClient, Reply
from simulation.world.host import Host
from simulation.world.network import Network
from simulation.world.process import Process
from simulation.world.scheduler import Scheduler

if TYPE_CHECKING:
    from simulation.checks.base import Check


class Cluster:
    """Servers s1, s2, … and client agents c1, …, which find each other by gossip."""

    def __init__(
        self, scheduler: Scheduler, servers: int, server_keys: dict[str, Any], clients: int = 1
    ) -> None:
        self.scheduler = scheduler
        self.note = scheduler.note
        self.fail = scheduler.fail
        self.rng = scheduler.rng("cluster")
        self.network = Network(scheduler)
        self.engines = Engines(Host(self.network, "engines", "10.0.2.1"))
        #: Runs faults and workloads. It has the true time, and reaches both sides of a partition.
        self.tester = Process(Host(self.network, "tester", "10.0.3.1"))
        self.http = HttpClient()
        self.checks: list[Check] = []
        #: Set to start a burst of requests.
        self.stirred = asyncio.Event()
        #: Until then a fault breaks the assumption of leases, so default reads may be stale.
        self.leases_void_until_s = 0.0
        #: An operator removes no server while another one replaces its disk.
        self.lacks_disk, self.removals = False, 0
        #: Whether a workload restores earlier states in this run.
        self.has_restores = False
        #: Whether new servers may replace all voters in one step.
        self.has_lost_all_servers = False
        #: Until then these agents may still search for servers that have moved without telling.
        self.searches_until_s: dict[Agent, float] = {}
        #: Whether a drill has made the state of a server differ.
        self.has_planted_difference = False
        ips = {f"s{number}": f"10.0.0.{number}" for number in range(1, servers + 1)}
        joining = {"retry_join": list(ips), "retry_interval": "1s"}
        keys = {"server": True, "bootstrap_expect": servers, "storage_engine": "simulated"}
        self.servers = [
            Agent(self, name, ip, joining | keys | server_keys) for name, ip in ips.items()
        ]
        self.clients = [
            Agent(self, f"c{number}", f"10.0.1.{number}", joining)
            for number in range(1, clients + 1)
        ]
        #: Further servers, running or gone for good. See `faults/guests.py`.
        self.guests: list[Agent] = []

    @property
    def agents(self) -> list[Agent]:
        return self.servers + self.clients

    def leader(self) -> Agent | None:
        """The running leader with the highest term."""
        leaders = (each for each in self.servers if each.is_running and each.driver.is_leader)
        return max(leaders, key=lambda each: each.driver.term, default=None)

    def any_agent(self) -> Agent:
        return self.rng.choice(self.agents)

    def victim(self) -> Agent:
        """Any agent, but most often the leader."""
        return self.rng.choice([self.leader(), None]) or self.any_agent()

    async def linger(self) -> None:
        """Let a fault last: a moment, about as long as a lease, or longer than all time limits."""
        await asyncio.sleep(self.rng.uniform(*self.rng.choice([(0, 1), (1, 5), (5, 12)])))

    async def within(self, limit_s: float, rule: str, error: Callable[[], Awaitable[str]]) -> None:
        """Wait until `error` returns "". After the time limit, the run fails with its text."""
        ends_s = self.scheduler.now_s + limit_s
        while text := await error():
            if self.scheduler.now_s > ends_s:
                self.fail(rule, f"after {limit_s} s of waiting: {text}")
            await asyncio.sleep(0.5)

    async def read(self, path: str) -> Reply:
        """GET from a healed cluster. A delayed message may still cause one more election."""
        replies = []

        async def error() -> str:
            replies.append(reply := await self.http(self.any_agent(), "GET", path))
            return "" if reply.status in (200, 404) else f"{path}: {reply}"

        await self.within(40, "recovery", error)  # an election takes 10 s, and may fail
        return replies[-1]

    async def put(self, path: str, body: str | bytes = "") -> None:
        """PUT to a healed cluster, repeatedly if needed."""

        async def error() -> str:
            reply = await self.http(self.leader() or self.any_agent(), "PUT", path, body)
            return "" if reply.status == 200 else f"{path}: {reply}"

        await self.within(40, "recovery", error)
