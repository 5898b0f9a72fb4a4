"""Drills with servers that stay away for long, as in the rolling upgrade of operations.md."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from simulation.checks.availability import Availability
from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.members import name_the_others
from simulation.faults.processes import stop_and_start

_SLOWEST_S = 300

#: A server that has left must join again, and be promoted.
_READY_S = 120


@asynccontextmanager
async def _under_watch(cluster: Cluster) -> AsyncIterator[None]:
    (check,) = (each for each in cluster.checks if isinstance(each, Availability))
    watching = cluster.tester.spawn(check.watch())
    yield
    watching.cancel()
    await Recovery(cluster).verify()


async def _take_away(cluster: Cluster, server: Agent, way: str, away_s: float) -> None:
    cluster.note(f"server away by {way}", f"{server.name} for {away_s} s")
    name_the_others(cluster, server)
    if way in ("stop", "leave"):
        await stop_and_start(cluster, server, leave=way == "leave", away_s=away_s)
    else:
        server.crash(loses_power=way == "power")
        await asyncio.sleep(away_s)
        server.start()


async def slow_upgrade(cluster: Cluster) -> None:
    """Each server goes as soon as `ok-to-stop` agrees, even if the last one is still away.

    Writes must go on, whether or not a majority runs: that is what the answer promises.
    """
    if len(cluster.servers) < 3:
        return
    way = cluster.rng.choice(("stop", "kill", "power", "leave"))
    slowest = cluster.rng.choice((None, None, cluster.rng.choice(cluster.servers)))

    async def refusal() -> str:
        asked = cluster.rng.choice([each for each in cluster.agents if each.is_running])
        reply = await cluster.http(asked, "GET", f"/v1/operator/ok-to-stop?node={server.name}")
        return "" if reply.status == 200 else f"{server.name} may not stop: {reply.body!r}"

    async def write_error() -> str:
        reply = await cluster.http(cluster.clients[0], "PUT", "/v1/kv/upgrade", limit_s=3)
        return "" if reply.status == 200 else f"after the {way} of {server.name}: {reply}"

    async with _under_watch(cluster), asyncio.TaskGroup() as group:
        for server in cluster.rng.sample(cluster.servers, len(cluster.servers)):
            await cluster.within(_SLOWEST_S + _READY_S, "ok-to-stop", refusal)
            process = server.process
            group.create_task(
                _take_away(cluster, server, way, _SLOWEST_S if server is slowest else 30)
            )
            while process.is_alive:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            # Only a leader that loses its power makes the others wait for an election timeout.
            await cluster.within(25 if way == "power" else 5, "ok-to-stop", write_error)
    cluster.note("slow upgrade checked")


async def second_failure(cluster: Cluster) -> None:
    """Servers fail while a minority is away. When that returns, it must have its votes."""
    servers = cluster.rng.sample(cluster.servers, len(cluster.servers))
    minority = (len(servers) - 1) // 2
    way = cluster.rng.choice(("stop", "kill", "power"))
    async with _under_watch(cluster), asyncio.TaskGroup() as group:
        for server in servers[:minority]:
            group.create_task(_take_away(cluster, server, way, 60))
        await asyncio.sleep(cluster.rng.uniform(50, 65))
        for server in servers[minority : 2 * minority]:
            group.create_task(_take_away(cluster, server, "power", 60))
    cluster.note("second failure checked")
