"""The rows `sizing_*`: a mixed fleet grows until it uses half of the leader's core.

The servers are real. The client agents are simulated in this process: each is a member of a
`Crowd`, and has the connection and the views of a real agent.
"""

import asyncio
import gc
import random
import uuid
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import cycle, islice
from math import ceil

from benchmarks import engines, scenes
from benchmarks.agents import MASTER, Bench, Fleet
from benchmarks.programs import Program
from benchmarks.results import Figures
from benchmarks.rows import pool
from benchmarks.rows.client_agents import ClientAgent, in_groups, timed
from benchmarks.runs import describe
from benchmarks.sides import Side
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.runtime.tasks import task_group
from registry.state.catalog.commands import Deregister
from registry.state.key_listings import KvList
from registry.state.kv import KvGet, KvSet
from registry.state.lock_commands import KvLock, KvUnlock
from registry.state.sessions import SessionCreate, SessionRenew
from registry.values.catalog import CRITICAL, PASSING
from registry.values.text.durations import SECOND
from support.access.secure_agents import security_of

#: The log engine of each row.
ENGINES = {"sizing_raft": "raft", "sizing_postgres": "postgres"}

#: The fleet stops growing when the leader needs this share of a core.
CORE_SHARE = 0.5

_STEPS = 10  # up to `--members`
_ROUNDS_PER_STEP = 5  # a step is measured for this multiple of `--seconds`
_APPLICATIONS = 50
_TREE_KEYS = 20


class _Host(ClientAgent):
    """A client agent, with the programs on its host."""

    _session = ""

    async def use_views(self) -> None:
        """Open the views, or use them again so that they do not expire."""
        await self.open_views()
        query = ReadSources(app=f"web{self._number % _APPLICATIONS}")
        view = await self._views.open(query, MASTER)
        if not (view.result.value.sources and view.use(view.result)):
            raise RuntimeError(f"no configuration of {query.app}")

    async def create_session(self) -> None:
        create = SessionCreate(node=self._member.name, ttl="1h", ttl_ns=3600 * SECOND)
        self._session = (await self._write(create, self._token)).id

    async def change_check(self) -> None:
        """Fail a check, wait until the host's own view shows that, and let it pass again."""
        service, *_ = self.tokens
        await self._register(service, CRITICAL, output := uuid.uuid4().hex)
        await self.learn(service, output)
        await self._register(service, PASSING)

    async def deploy(self) -> None:
        *_, service = self.tokens
        await self._write(Deregister(node=self._member.name, service_id=service), MASTER)
        await self._register(service, CRITICAL)
        await self._register(service, PASSING)

    async def renew(self) -> None:
        await self._write(SessionRenew(id=self._session), self._token)

    async def lock(self) -> None:
        key = self._folder + b"locks/%d" % self._number
        for kind in (KvLock, KvUnlock):
            if not await self._write(kind(key=key, session=self._session), self._token):
                raise RuntimeError(f"{kind.__name__} has failed")

    async def read_key(self) -> None:
        await self._read(KvGet(key=self._folder + b"settings/0"), self._token)

    async def read_tree(self) -> None:
        await self._read(KvList(prefix=self._folder + b"settings/"), self._token)

    async def write_key(self) -> None:
        key = self._folder + b"settings/%d" % (self._number % _TREE_KEYS)
        await self._write(KvSet(key=key, value=uuid.uuid4().bytes * 6), self._token)


#: What each host does, and the seconds until it does so again.
_PERIODS_S: dict[Callable[[_Host], Awaitable[object]], int] = {
    _Host.send_coordinate: 30,
    _Host.read_own_services: 300,
    _Host.read_own_checks: 300,
    _Host.change_check: 300,
    _Host.deploy: 600,
    _Host.renew: 30,
    _Host.lock: 300,
    _Host.read_key: 30,
    _Host.read_tree: 60,
    _Host.write_key: 300,
}


def leader_cores(figures: Figures) -> float:
    """Return the share of one core that the leader used."""
    used_us = sum(us for name, us in figures.cpu_us_by_agent.items() if "leader" in name)
    return used_us * (figures.rate or 0) / 1e6


def run_sizing(program: Program, bench: Bench, engine: str) -> dict[int, Figures]:
    """Return the figures for each number of agents. A failure is the error of the last step."""
    steps: dict[int, Figures] = {}
    fleet = Fleet(program if engine == "raft" else engines.on_engine(program, engine), bench)
    step = bench.members // _STEPS
    try:
        side = engines.start(fleet)
        path = "/v1/kv/app<<i%200>>/settings/<<i/200>>"
        side.prepare(path=path, body="<<u>>" * 6, count=len(scenes.TOKENS) * _TREE_KEYS)
        _release(side)
        pool.crowd_of(side).run(_grow(side, step, steps))
    except Exception as error:
        steps[max(steps, default=0) + step] = Figures(error=describe(error))
    finally:
        fleet.close()
        gc.unfreeze()
    return steps


async def _grow(side: Side, step: int, steps: dict[int, Figures]) -> None:
    crowd = pool.crowd_of(side)
    tls = security_of(scenes.secure(side.bench, "client"))
    servers = [f"{each.ip}:8300" for each in side.fleet.servers]
    hosts: list[_Host] = []
    running: list[asyncio.Task[None]] = []
    async with asyncio.timeout(1800), task_group() as group:
        for count in range(step, side.bench.members + 1, step):
            await asyncio.to_thread(pool.fill, side, count / side.bench.members)
            members = crowd.running()
            new = [_Host(n, members[n], tls) for n in range(len(hosts), count)]
            hosts += new
            running += [group.create_task(each.run(servers)) for each in new]
            running += [group.create_task(each.report_syncs()) for each in new]
            await in_groups([each.register for each in new])
            await in_groups([each.send_coordinate for each in new])  # later calls only compare it
            await in_groups([each.create_session for each in new])
            await in_groups([each.use_views for each in hosts])
            gc.freeze()  # no real agent would scan the objects of all agents
            figures = await asyncio.to_thread(pool.measured, partial(_work, hosts), side)
            steps[count] = figures
            if figures.error or leader_cores(figures) >= CORE_SHARE:
                break
        for task in running:
            task.cancel()


def _work(hosts: list[_Host], side: Side) -> list[float]:
    """Let the hosts work at their pace, and release once. Returns the ms of each job."""
    seconds = side.bench.seconds * _ROUNDS_PER_STEP
    rng = random.Random(len(hosts))
    jobs: list[Callable[[], Awaitable[object]]] = [partial(asyncio.to_thread, _release, side)]
    for job, period_s in _PERIODS_S.items():
        turns = islice(cycle(rng.sample(hosts, len(hosts))), ceil(len(hosts) * seconds / period_s))
        jobs += [partial(job, host) for host in turns]
    rng.shuffle(jobs)
    load = pool.paced([partial(timed, job) for job in jobs], len(jobs) / seconds)
    return pool.crowd_of(side).run(load)


def _release(side: Side) -> None:
    """Release the files of all applications. Only the first application has a new value."""
    text = "".join(f"setting{n}: value {n}\n" for n in range(50))
    files = {f"web{n}/default.yaml": text for n in range(_APPLICATIONS)}
    files["web0/default.yaml"] += f"revision: r{uuid.uuid4().hex}\n"
    side.back.put("/v1/release/apply", {"Files": files, "Now": True})
