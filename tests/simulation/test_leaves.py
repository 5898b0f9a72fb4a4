"""Members leave and return, while other agents restart or miss the news."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from registry.values.members import MemberStatus
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.disks import wipe
from simulation.test_absences import create_session, expect, keys, put, read
from simulation.world.network import LinkFault
from support.fixtures.simulated import Simulator

pytestmark = [pytest.mark.slow, pytest.mark.simulated_cluster(engine="raft", servers=1, clients=3)]


async def health(agent: Agent) -> str | None:
    """The status of the agent's node in the catalog. None if the server does not answer."""
    checks = await read(agent.cluster.servers[0], f"health/node/{agent.name}")
    if checks is None:
        return None
    return str(checks[0]["Status"]) if checks else "deregistered"


async def expect_status(member: Agent, status: MemberStatus, observers: Sequence[Agent]) -> None:
    async def listed(observer: Agent) -> object:
        members = await read(observer, "agent/members") or ()
        return next((each["Status"] for each in members if each["Name"] == member.name), None)

    await expect(status, observers, listed)


async def start(agent: Agent) -> None:
    agent.start()
    await expect_status(agent, MemberStatus.ALIVE, [agent, agent.cluster.servers[0]])
    await expect("passing", [agent], health)


async def exchange_lists(agent: Agent, other: Agent) -> None:
    await put(agent, f"agent/join/{other.ip}")


@contextmanager
def freezing(agent: Agent) -> Iterator[None]:
    """Suspend the agent's machine: the agent does not run, and packets to it are lost."""
    cluster = agent.cluster
    agent.process.pause()
    with cluster.network.disturbed([(each, agent) for each in cluster.agents], LinkFault(loss=1)):
        yield
    agent.process.resume()


async def return_behind_a_frozen_agent(cluster: Cluster) -> None:
    """Only the frozen agent remembers the leave, because the other agents restart."""
    (server,) = cluster.servers
    for loses_disk in (True, False, True):
        returning, frozen, other = cluster.rng.sample(cluster.clients, 3)
        await returning.leave()
        assert await health(returning) == "deregistered"
        await expect_status(returning, MemberStatus.LEFT, [server, frozen, other])
        await asyncio.sleep(5)  # the gossip about the leave ends
        with freezing(frozen):
            for agent in (server, other):
                await agent.stop()
            if loses_disk:
                wipe(returning)
            for agent in (server, other, returning):
                await start(agent)
            session = await create_session(returning)
        await exchange_lists(frozen, cluster.rng.choice([server, other]))
        for _ in range(100):
            members = await read(server, "agent/members")
            statuses = {each["Name"]: each["Status"] for each in members}
            assert statuses[returning.name] == MemberStatus.ALIVE
            assert await health(returning) == "passing"
            await asyncio.sleep(0.3)
        assert await read(server, session)
        await expect_status(returning, MemberStatus.ALIVE, cluster.agents)


async def come_and_go(cluster: Cluster) -> None:
    """Random clients leave and return, while random other agents restart."""
    rng = cluster.rng
    server = cluster.servers[0]
    sessions = {each: await create_session(each) for each in cluster.clients}
    for _ in range(5):
        returning = rng.choice(cluster.clients)
        await returning.leave()
        await expect("deregistered", [returning], health)
        others = [each for each in cluster.agents if each is not returning]
        for agent in rng.sample(others, rng.randint(1, len(others))):
            await agent.stop_for_restart()
            await start(agent)
        if rng.random() < 0.5:
            wipe(returning)
        await start(returning)
        sessions[returning] = await create_session(returning)
        for agent in cluster.clients:
            await exchange_lists(agent, server)
        await cluster.linger()
        for agent, session in sessions.items():
            assert await read(server, session), f"{agent.name} has lost its session"


async def miss_a_leave(cluster: Cluster) -> None:
    """The server learns of a leave only from a list. A frozen agent still lists the member."""
    (server,) = cluster.servers
    leaving, frozen, witness = cluster.clients
    with freezing(frozen):
        with freezing(server):
            await leaving.leave()
            await asyncio.sleep(5)
        await exchange_lists(witness, server)
        await asyncio.sleep(7)
        assert await health(leaving) != "passing"
        await expect("deregistered", [leaving], health)
        await asyncio.sleep(60)  # long enough to forget a dead node
    await exchange_lists(frozen, server)
    for _ in range(60):
        assert await health(leaving) == "deregistered"
        await asyncio.sleep(0.5)
    await expect_status(leaving, MemberStatus.LEFT, [server, frozen, witness])


async def crash_after_two_leaves(cluster: Cluster) -> None:
    crashing, *others = cluster.clients
    for agent in others:
        await agent.leave()
    crashing.crash(loses_power=False)
    await asyncio.sleep(9)
    assert await health(crashing) == "critical"


@pytest.mark.parametrize(
    "script", [return_behind_a_frozen_agent, come_and_go, miss_a_leave, crash_after_two_leaves]
)
def test_the_catalog_shows_which_agents_run(simulated_cluster: Simulator, script: Any) -> None:
    simulated_cluster.play(script, keys=keys(restart_grace="1m"))
