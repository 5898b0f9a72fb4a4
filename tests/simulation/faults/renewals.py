"""Drills that renew a session at the worst moments. It must then last its TTL (R-38)."""

import asyncio
import json

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.links import CUT, links_of
from simulation.workloads.sessions import LIFE_MIN_S, NODE, SESSION, ExpiryTimes


async def _create(cluster: Cluster) -> str:
    await cluster.put("/v1/catalog/register", NODE)
    reply = await cluster.http(
        cluster.any_agent(), "PUT", "/v1/session/create", json.dumps(SESSION)
    )
    return str(reply.json()["ID"]) if reply.status == 200 else ""


async def _renew(cluster: Cluster, ends: ExpiryTimes, agent: Agent, session: str) -> None:
    """Renew once. If that is acknowledged, watch the session for its TTL."""
    sent_s = cluster.scheduler.now_s
    status = (await cluster.http(agent, "PUT", f"/v1/session/renew/{session}")).status
    cluster.note(f"critical renewal {status}")
    if status == 200:
        await asyncio.sleep(sent_s + LIFE_MIN_S - cluster.scheduler.now_s)
        if (ended_s := ends.of(session)) < sent_s + LIFE_MIN_S:
            cluster.fail("session", f"{session} was renewed at {sent_s}, and ended at {ended_s}")


async def deposed_renewal(cluster: Cluster) -> None:
    """A leader is cut off, then paused. It gets renewals before and after it is replaced."""
    if len(cluster.servers) < 3 or not (session := await _create(cluster)):
        return
    rng = cluster.rng
    await asyncio.sleep(rng.uniform(5, 15))  # for one TTL, the state itself refuses an expiry
    if (leader := cluster.leader()) is None:
        return
    ends = ExpiryTimes(cluster)

    async def error() -> str:
        return f"{leader.name} has no successor" if cluster.leader() in (leader, None) else ""

    async with asyncio.TaskGroup() as group:
        with (
            cluster.network.disturbed(links_of(cluster, leader), CUT),
            cluster.engines.disturbed([leader], Mishap.LOST),
        ):
            for _ in range(rng.randint(1, 12)):
                group.create_task(_renew(cluster, ends, leader, session))
                await asyncio.sleep(0.2 * rng.random())
            leader.process.pause()
            await cluster.within(60, "recovery", error)
            await asyncio.sleep(rng.uniform(0, 10))
            group.create_task(_renew(cluster, ends, leader, session))
            await asyncio.sleep(0.1)
            leader.process.resume()
            await cluster.linger()
    await Recovery(cluster).verify()


async def last_moment_renewal(cluster: Cluster) -> None:
    """A renewal arrives just before or after the leader proposes the expiry."""
    session = await _create(cluster)
    leader = cluster.leader()
    if leader is None or not (deadline_s := leader.server.sessions.timers._deadlines.get(session)):
        return
    ends = ExpiryTimes(cluster)
    left_s = (deadline_s - leader.monotonic()) / leader.clock_rate
    await asyncio.sleep(left_s + cluster.rng.uniform(-0.004, 0.002))
    await _renew(cluster, ends, cluster.any_agent(), session)
