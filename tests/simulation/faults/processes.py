"""Processes that crash, stop or pause."""

import asyncio
from collections.abc import Callable
from functools import partial

from registry.runtime.tasks import is_set_within
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


async def _interrupt(cluster: Cluster, agent: Agent, action: Callable[[], object]) -> bool:
    """Call `action` in the middle of the agent's work. False if another fault came first."""
    process = agent.process
    done = asyncio.Event()
    if process.is_paused:
        return False

    def interrupt() -> None:
        if process.is_alive and not done.is_set():
            action()
            done.set()

    process.interrupt_after(cluster.rng.randint(1, cluster.rng.choice((10, 60))), interrupt)
    await is_set_within(done, 3)
    has_happened = done.is_set()
    done.set()
    return has_happened


async def crash(cluster: Cluster) -> None:
    agent = cluster.victim()
    loses_power = cluster.rng.random() < 0.5
    if await _interrupt(cluster, agent, partial(agent.crash, loses_power=loses_power)):
        await cluster.linger()
        agent.start()


async def crash_all(cluster: Cluster) -> None:
    """All servers lose power in the same instant, and return one by one."""
    crashed: list[Agent] = []

    def cut_power() -> None:
        crashed.extend(each for each in cluster.servers if each.process.is_alive)
        for server in crashed:
            server.crash(loses_power=True)

    await _interrupt(cluster, cluster.victim(), cut_power)
    cluster.rng.shuffle(crashed)
    for server in crashed:
        await asyncio.sleep(cluster.rng.uniform(0, 2))
        server.start()


async def restart(cluster: Cluster) -> None:
    await stop_and_start(cluster, cluster.victim())


async def slow_restart(cluster: Cluster) -> None:
    """A server is away for long enough that gossip and autopilot take it for dead."""
    await stop_and_start(cluster, cluster.rng.choice(cluster.servers), away_s=45)


async def stop_and_start(
    cluster: Cluster, agent: Agent, *, leave: bool = False, away_s: float = 0
) -> None:
    """Stop an agent as SIGTERM does."""
    process = agent.process
    task = agent.task
    if not agent.is_running:
        return

    async def error() -> str:
        return f"{agent.name} does not stop" if process.is_alive else ""

    process.call_soon(lambda: agent.node.stop("terminated", leave=leave))
    await cluster.within(90, "shutdown", error)
    if away_s:
        await asyncio.sleep(away_s)
    if task.done() and agent.process is process:  # otherwise another fault starts it
        cluster.note("left" if leave else "stopped", agent.name)
        agent.start()


async def pause(cluster: Cluster) -> None:
    agent = cluster.victim()
    process = agent.process
    if await _interrupt(cluster, agent, process.pause):
        cluster.note("paused", agent.name)
        await cluster.linger()
        process.resume()
