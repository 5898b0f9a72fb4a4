"""Commands of an operator. Other faults may make them fail."""

import asyncio

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import ENGINES
from simulation.faults import engines, links, processes


async def migration(cluster: Cluster) -> None:
    to = cluster.rng.choice(("raft", *ENGINES))
    reply = await cluster.http(cluster.any_agent(), "PUT", f"/v1/operator/migrate?to={to}")
    if reply.status != 200:
        cluster.note("migration failed")
    elif reply.json()["Changed"]:
        cluster.note(f"migrated to {to}")


async def broken_migration(cluster: Cluster) -> None:
    """Another fault strikes when the first server has the seal."""
    faults = (
        processes.crash,
        processes.crash_all,
        processes.pause,
        links.partition,
        engines.engine_outage,
    )

    def log_generation() -> int:
        return max(each.driver.configuration.log_generation.number for each in cluster.servers)

    before = log_generation()
    async with asyncio.TaskGroup() as group:
        migrating = group.create_task(migration(cluster))
        for _ in range(200):  # an undisturbed migration takes a few milliseconds
            await asyncio.sleep(0.0003)
            if log_generation() > before:
                cluster.note("fault at a seal")
                for fault in cluster.rng.choices(faults, k=cluster.rng.randint(1, 2)):
                    group.create_task(fault(cluster))
            if log_generation() > before or migrating.done():
                return


async def transfer(cluster: Cluster) -> None:
    reply = await cluster.http(cluster.any_agent(), "POST", "/v1/operator/raft/transfer-leader")
    cluster.note("transferred" if reply.status == 200 else "transfer failed")


async def move_to_engine(cluster: Cluster, *engines: str) -> None:
    """Bring a healed cluster to one of these engines, or to any, unless it is there."""
    engines = engines or ENGINES
    if any(
        each.driver.configuration.log_generation.engine not in engines for each in cluster.servers
    ):
        await cluster.put(f"/v1/operator/migrate?to={cluster.rng.choice(engines)}")
        await Recovery(cluster).verify()


def leader_first(cluster: Cluster) -> list[Agent]:
    return sorted(cluster.servers, key=lambda each: not each.driver.is_leader)
