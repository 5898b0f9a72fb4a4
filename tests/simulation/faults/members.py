"""An operator stops or removes servers. Each of them must become a voter again."""

import asyncio

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.processes import stop_and_start
from simulation.world.substitutes import PRETENDED_LEVEL


def name_the_others(cluster: Cluster, agent: Agent) -> None:
    """Gossip never dials a member that has left, so that member must join by itself."""
    agent.keys["retry_join"] = sorted(each.name for each in cluster.agents if each is not agent)


async def rolling_restart(cluster: Cluster) -> None:
    for server in list(cluster.servers):
        await stop_and_start(cluster, server)
        await cluster.linger()


async def rolling_upgrade(cluster: Cluster, span_s: float) -> None:
    """Upgrade each old server within about this time. After each server, try to finish."""
    old = [each for each in cluster.servers if each.installed_level < PRETENDED_LEVEL]
    for server in cluster.rng.sample(old, len(old)):
        await asyncio.sleep(cluster.rng.uniform(0, span_s / len(old)))
        server.installed_level = PRETENDED_LEVEL
        while server.feature_level < PRETENDED_LEVEL:
            await stop_and_start(cluster, server)
            await asyncio.sleep(0.5)
        cluster.note("upgraded", server.name)
        await cluster.http(
            cluster.rng.choice(cluster.servers), "PUT", "/v1/operator/finish-upgrade?force"
        )


async def leave(cluster: Cluster) -> None:
    if cluster.lacks_disk:
        return
    cluster.removals += 1
    name_the_others(cluster, agent := cluster.victim())
    await stop_and_start(cluster, agent, leave=True)
    cluster.removals -= 1


async def removal(cluster: Cluster) -> None:
    """Remove a dead server with force-leave or remove-peer. It returns with its old disk."""
    server = cluster.rng.choice(cluster.servers)
    if cluster.lacks_disk or not server.is_running:
        return
    requests = (
        ("PUT", f"/v1/agent/force-leave/{server.name}"),
        ("DELETE", f"/v1/operator/raft/peer?id={server.driver.server_id}"),
    )
    cluster.removals += 1
    server.crash(loses_power=False)
    await cluster.linger()
    reply = await cluster.http(cluster.victim(), *cluster.rng.choice(requests))
    cluster.note("removal accepted" if reply.status == 200 else "removal failed", server.name)
    await cluster.linger()
    name_the_others(cluster, server)
    server.start()

    def end() -> None:
        cluster.removals -= 1

    # A delayed request may still remove this voter, so no other one may lose its disk yet.
    cluster.tester.call_later(60, end)
