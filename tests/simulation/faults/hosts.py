"""Disks and clocks."""

from __future__ import annotations

from simulation.cluster.cluster import Cluster


async def slow_disk(cluster: Cluster) -> None:
    agent, added_s = cluster.victim(), cluster.chance.choice((0.05, 0.5, 2))
    cluster.note("disk slowed", f"{agent.name} by {added_s} s")
    agent.job_s_max += added_s
    await cluster.linger()
    agent.job_s_max -= added_s


async def wall_clock_jump(cluster: Cluster) -> None:
    agent, jump_s = cluster.victim(), cluster.chance.randint(-3600, 3600)
    cluster.note("wall clock set", f"{agent.name} by {jump_s} s")
    agent.wall_offset_s += jump_s
    await cluster.linger()
    agent.wall_offset_s -= jump_s
