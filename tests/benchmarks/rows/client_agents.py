"""The RPC traffic of many client agents. The peer has another RPC, and does not run this row."""

import asyncio
import gc
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from msgspec import structs

from benchmarks import scenes
from benchmarks.agents import MASTER
from benchmarks.crowd import CrowdMember
from benchmarks.results import Figures
from benchmarks.rows import pool
from benchmarks.rows.row import Row
from benchmarks.sides import Side
from benchmarks.subscribers import Subscriber
from registry.agent.gossip.coordinates import CoordinateSync
from registry.calls.syncs import AgentProof, Epoch, SyncReportCall
from registry.errors import Unavailable
from registry.rpc.security import RpcSecurity
from registry.runtime.tasks import task_group
from registry.state.base import Command, Query, ReadOptions, Refused
from registry.state.catalog.commands import Register
from registry.state.catalog.health import NodeChecks
from registry.state.catalog.queries import NodeServices
from registry.state.kv import KvGet, KvSet
from registry.values.catalog import CRITICAL, PASSING, Check, Service
from registry.values.coordinates import Coordinate
from support.access.secure_agents import security_of

_SHARE = 0.2  # of `--members`
_SECONDS = 30
_SERVICES = 5  # that an agent has, and watches
_INSTANCES = 20  # of a service
_STARTING_MAX = 32

_Step = Callable[[], Awaitable[object]]


class ClientAgent(Subscriber):
    """Makes the calls of a client agent, for one member of the crowd."""

    def __init__(self, number: int, member: CrowdMember, tls: RpcSecurity) -> None:
        app = number % len(scenes.TOKENS)
        group = number // _INSTANCES
        self._number = number
        self._member = member
        self._has_registered = asyncio.Event()
        self._folder = b"app%d/" % app
        self._token = scenes.TOKENS[app]
        services = [f"service-{group}-{n}" for n in range(_SERVICES)]
        security = replace(tls, rules=structs.replace(tls.rules, bind_ip=member.ip))
        super().__init__(member.name, security, dict.fromkeys(services, self._token))

    async def register(self) -> None:
        for name in self.tokens:
            await self._register(name, PASSING)
        self._has_registered.set()

    async def report_syncs(self) -> None:
        proof = AgentProof(self._member.name, self._member.secret)
        epoch = Epoch()
        await self._has_registered.wait()
        while True:
            with suppress(Unavailable):  # after seconds of tries; real agents go on too
                epoch = await self._backend.ask(SyncReportCall(proof=proof, synced=epoch))

    async def send_coordinate(self) -> None:
        name = self._member.name
        coordinates = CoordinateSync(
            self._backend, lambda: MASTER, name, "dc1", Coordinate, 15, 64, lambda: 1
        )
        await coordinates.send()

    async def read_own_services(self) -> None:
        await self._read(NodeServices(node=self._member.name), MASTER)

    async def read_own_checks(self) -> None:
        await self._read(NodeChecks(node=self._member.name), MASTER)

    def steps(self) -> list[_Step]:
        """What the agent and its programs do in `_SECONDS`."""
        name = self._member.name
        return [
            self.send_coordinate,
            self.read_own_services,
            self.read_own_checks,
            partial(
                self._write, KvSet(key=self._folder + name.encode(), value=bytes(100)), self._token
            ),
            *[partial(self._read, KvGet(key=self._folder + b"shared"), self._token)] * 3,
            *[self._fail_check] * (self._number % 10 == 0),
        ]

    async def _fail_check(self) -> None:
        service = next(iter(self.tokens))
        await self._register(service, CRITICAL, output=self._member.name)
        await self.learn(service, self._member.name)

    async def _register(self, name: str, status: str, output: str = "") -> None:
        check = Check(check_id=name, name=name, service_id=name, status=status, output=output)
        service = Service(id=name, name=name, port=8080)
        node = self._member.name
        command = Register(node=node, skip_node_update=True, service=service, checks=(check,))
        await self._write(command, MASTER)

    async def _write[T](self, command: Command[T], token: str) -> T:
        if isinstance(result := await self._backend.write(command, token), Refused):
            raise RuntimeError(result.reason)
        return result

    async def _read(self, query: Query, token: str) -> None:
        if not (await self._backend.read(query, ReadOptions(), token)).value:
            raise RuntimeError(f"an empty answer to {query}")


def traffic() -> Row:
    def measure(side: Side) -> Figures:
        if not pool.is_registry(side):
            return Figures()
        pool.fill(side, _SHARE)
        side.prepare(path="/v1/kv/app<<i>>/shared", body="1", count=len(scenes.TOKENS))
        try:
            return pool.crowd_of(side).run(_measure(side))
        finally:
            gc.unfreeze()

    return Row(measure, is_repeatable=False)


async def _measure(side: Side) -> Figures:
    crowd = pool.crowd_of(side)
    tls = security_of(scenes.secure(side.bench, "client"))
    members = crowd.running()
    servers = [f"{each.ip}:8300" for each in side.fleet.servers]
    agents = [ClientAgent(n, each, tls) for n, each in enumerate(members)]
    steps = [partial(timed, step) for each in agents for step in each.steps()]
    async with asyncio.timeout(600), task_group() as group:
        running = [group.create_task(each.run(servers)) for each in agents]
        running += [group.create_task(each.report_syncs()) for each in agents]
        await in_groups([each.register for each in agents])
        await in_groups([each.open_views for each in agents])
        gc.freeze()  # no real agent would scan the objects of all agents
        load = pool.paced(steps, len(steps) / _SECONDS)
        figures = await asyncio.to_thread(pool.measured, lambda _: crowd.run(load), side)
        for task in running:
            task.cancel()
    return figures


async def in_groups(steps: Sequence[_Step]) -> None:
    for start in range(0, len(steps), _STARTING_MAX):
        await pool.paced(steps[start : start + _STARTING_MAX], math.inf)


async def timed(step: _Step) -> float:
    start = time.perf_counter()
    await step()
    return pool.ms_since(start)
