"""Disks and clocks."""

import asyncio

from simulation.cluster.cluster import Cluster


async def slow_disk(cluster: Cluster) -> None:
    agent = cluster.victim()
    added_s = cluster.rng.choice((0.05, 0.5, 2))
    cluster.note("disk slowed", f"{agent.name} by {added_s} s")
    agent.job_s_max += added_s
    await cluster.linger()
    agent.job_s_max -= added_s


async def hanging_disk(cluster: Cluster) -> None:
    """Syncs and file operations stand still, and a read follows a write that waits for them."""
    agent = cluster.victim()
    seconds = cluster.rng.uniform(1, 9)
    if not agent.is_running or agent.process.blocked_until_s > cluster.scheduler.now_s:
        return
    if agent in cluster.servers and agent.store.failing:
        return  # only the watchdog of `agent/process/watchdog.py` would end it, which does not run
    cluster.note("disk hangs", f"{agent.name} for {seconds:.1f} s")
    agent.process.block_threads(seconds)
    async with asyncio.TaskGroup() as group:
        group.create_task(cluster.http(agent, "PUT", "/v1/kv/disks", limit_s=seconds))
        await asyncio.sleep(0.1)
        group.create_task(cluster.http(agent, "GET", "/v1/kv/disks?consistent", limit_s=seconds))
        await asyncio.sleep(seconds)


async def wall_clock_jump(cluster: Cluster) -> None:
    agent = cluster.victim()
    jump_s = cluster.rng.randint(-3600, 3600)
    cluster.note("wall clock set", f"{agent.name} by {jump_s} s")
    agent.wall_offset_s += jump_s
    await cluster.linger()
    agent.wall_offset_s -= jump_s
