"""Disks that fail, and servers that return with an empty or an older disk."""

from __future__ import annotations

import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from registry.errors import DiskFull, StorageError
from registry.raft.membership import voter_ids
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.store import StoreDisk
from simulation.faults.members import name_the_others
from simulation.world.files import FileSystem


async def failing_disk(cluster: Cluster) -> None:
    """Writes or syncs of the store fail. The server must end, and work after a restart."""
    server, choice = cluster.victim(), cluster.chance.choice
    if server not in cluster.servers or not server.is_running or server.store.failing:
        return
    process, store = server.process, server.store
    error = choice((DiskFull("no room left"), StorageError("input/output error")))
    store.failing = choice(("write", "sync")), error
    await cluster.linger()
    if not store.has_failed:
        store.failing = None
        return

    async def zombie_error() -> str:
        return f"{server.name} runs after its disk has failed" if process.is_alive else ""

    await cluster.within(30, "zombie", zombie_error)  # another fault may pause it meanwhile
    if store.has_ended_process and server.process is process:
        server.start()


async def wiped_disk(cluster: Cluster) -> None:
    """A server loses its store, or its whole data directory."""
    if server := _dispensable_server(cluster):
        async with _losing_disk(cluster, server):
            server.disk = StoreDisk()
            if cluster.chance.random() < 0.5:
                server.files = FileSystem(server.wall)
            cluster.note("disk wiped", server.name)


async def older_disk(cluster: Cluster) -> None:
    """A server returns from a backup, without its later votes and entries."""
    if not (server := _dispensable_server(cluster)):
        return
    original, disk, inodes = server.disk, server.disk.copy(), copy.deepcopy(server.files.inodes)
    await cluster.linger()
    if _dispensable_server(cluster) and server.disk is original:
        async with _losing_disk(cluster, server):
            server.disk, server.files.inodes = disk, inodes
            for inode in inodes.values():
                inode.born_s = server.wall()
            cluster.note("older disk put back", server.name)


def _is_whole(cluster: Cluster) -> bool:
    """Whether each server runs, knows that it is a voter, and has an entry of the present term."""
    if not (leader := cluster.leader()) or not all(each.is_running for each in cluster.servers):
        return False
    drivers = [each.driver for each in cluster.servers]
    ids = tuple(sorted(driver.server_id for driver in drivers))
    return all(
        voter_ids(driver.configuration) == ids
        and not driver.is_silent
        and driver.durable_position >= leader.driver.commit_position
        for driver in drivers
    )


def _dispensable_server(cluster: Cluster) -> Agent | None:
    """A cluster survives the loss of one disk only while it has all its other voters."""
    if len(cluster.servers) < 3 or cluster.lacks_disk or cluster.removals or not _is_whole(cluster):
        return None
    return cluster.chance.choice([cluster.leader(), *cluster.servers])


def _crash(server: Agent) -> list[Agent]:
    """Returns the server, unless another fault has stopped it and will start it."""
    if not server.process.is_alive:
        return []
    server.crash(loses_power=True)
    return [server]


@asynccontextmanager
async def _losing_disk(cluster: Cluster, server: Agent) -> AsyncIterator[None]:
    async def error() -> str:
        return "" if _is_whole(cluster) else f"the cluster has not taken {server.name} back"

    cluster.lacks_disk = True
    # The worst case: only this server and another one have the last writes, and the third server
    # returns before that other one.
    others = [each for each in cluster.servers if each is not server]
    stopped: list[Agent] = []
    if len(others) == 2 and cluster.chance.random() < 0.5:
        behind, ahead = sorted(others, key=lambda each: each.driver.is_leader)
        stopped += _crash(behind)
        await cluster.http(ahead, "PUT", "/v1/kv/before-the-loss")
        stopped += _crash(ahead)

    async def absence_error() -> str:
        return "" if server.process.is_alive else f"another fault has stopped {server.name}"

    await cluster.within(120, "recovery", absence_error)
    server.crash(loses_power=True)
    yield
    for each in (server, *stopped):
        await cluster.linger()
        name_the_others(cluster, each)
        each.start()
    await cluster.within(600, "recovery", error)  # other faults continue meanwhile
    cluster.lacks_disk = False
