"""The first start of a cluster. Each run begins with one of these."""

import asyncio

from registry.state.level import WRITING_LEVEL
from simulation.cluster.cluster import Cluster
from simulation.faults import links, processes
from simulation.world.substitutes import PRETENDED_LEVEL


async def plain_start(cluster: Cluster) -> None:
    for agent in cluster.agents:
        agent.start()


async def _start_one_by_one(cluster: Cluster, span_s: float) -> None:
    agents = cluster.agents
    for agent in cluster.rng.sample(agents, len(agents)):
        await asyncio.sleep(cluster.rng.uniform(0, span_s / len(agents)))
        agent.start()


async def late_start(cluster: Cluster) -> None:
    """A join that comes too early does not wait for the default `retry_interval` of 30 s."""
    client = cluster.clients[0]  # no other agent dials it

    async def error() -> str:
        reply = await cluster.http(client, "GET", "/v1/agent/members")
        return "" if reply.status == 200 and len(reply.json()) > 1 else f"{client.name} is alone"

    intervals = [agent.keys.pop("retry_interval") for agent in cluster.agents]
    await _start_one_by_one(cluster, 3)
    await cluster.within(10, "early join", error)
    cluster.note("joined after a late start")
    # The time limits of recovery rely on frequent retries.
    for agent, interval in zip(cluster.agents, intervals, strict=True):
        agent.keys["retry_interval"] = interval


async def broken_start(cluster: Cluster) -> None:
    """Faults strike while the servers agree on their first configuration and elect a leader."""
    rng = cluster.rng

    async def error() -> str:
        return "" if cluster.leader() else "the servers do not form a cluster"

    await _start_one_by_one(cluster, rng.choice((0.01, 5)))
    faults = (processes.crash, processes.crash_all, processes.pause, links.reset_connections)
    async with asyncio.TaskGroup() as group:
        for fault in rng.choices(faults, (4, 2, 1, 1), k=rng.randint(1, 3)):
            await asyncio.sleep(rng.uniform(0.001, rng.choice((0.02, 0.05, 1))))
            if not cluster.leader():
                cluster.note("fault in a bootstrap", fault.__name__)
            group.create_task(fault(cluster))
    await cluster.within(300, "bootstrap", error)  # gossip and bootstrap each retry after 30 s


async def old_start(cluster: Cluster) -> None:
    """Some servers begin at a lower feature level, until `members.rolling_upgrade` lifts them."""
    for server in cluster.servers:
        server.installed_level = cluster.rng.randint(WRITING_LEVEL, PRETENDED_LEVEL)
    await plain_start(cluster)


async def guarded_start(cluster: Cluster) -> None:
    """Access control is on, and requests without a token have the management token.

    Not for runs with restores, which bring deleted policies back.
    """
    tokens = dict.fromkeys(("master", "agent", "default"), "root")
    for agent in cluster.agents:
        agent.keys["acl"] = {"enabled": True, "tokens": tokens}
    await plain_start(cluster)


#: Each start with its relative frequency. One with 0 must be named in `--faults`.
STARTS = {plain_start: 11, late_start: 2, broken_start: 2, old_start: 5}
STARTS |= {guarded_start: 0}
