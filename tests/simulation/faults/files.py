"""The files that an agent reads and writes itself: errors, torn writes and flipped bits."""

import asyncio
import copy
import errno
import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

from registry.runtime.tasks import is_set_within
from simulation.cluster.agent import DATA_DIR, Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.members import name_the_others
from simulation.faults.operators import transfer
from simulation.world.files import FileHook, Inode

_SNAPSHOTS = "/raft/snapshots"
_WRITTEN_FILES = f"/registrations|/local.snapshot|{_SNAPSHOTS}"

#: Each start reads these files.
_NODE_ID, _REGISTRATIONS = f"{DATA_DIR}/node-id", f"{DATA_DIR}/registrations"
_GOSSIP = f"{DATA_DIR}/serf/local.snapshot"


@contextmanager
def _hooked(agent: Agent, paths: str, hook: FileHook) -> Iterator[None]:
    """Call `hook` for matching paths, but only while the agent's present process is running."""
    process = agent.process
    hooks = agent.files.hooks

    def filtered(call: str, path: str, inode: Inode) -> None:
        if process.is_alive and agent.is_running and re.search(paths, path):
            hook(call, path, inode)

    hooks.append(filtered)
    try:
        yield
    finally:
        hooks.remove(filtered)


async def _register(cluster: Cluster, agent: Agent) -> None:
    """Make the agent write a record of several sectors."""
    meta = {key: "x" * cluster.rng.randrange(500) for key in "ab"}
    body = json.dumps({"Name": "on-disk", "Meta": meta})
    await cluster.http(agent, "PUT", "/v1/agent/service/register", body, limit_s=1)


def _errors(cluster: Cluster) -> FileHook:
    failing = cluster.rng.choice(("write", "sync", "read"))
    number = errno.EIO if failing == "read" else cluster.rng.choice((errno.EIO, errno.ENOSPC))
    share = cluster.rng.choice((0.4, 1))

    def hook(call: str, path: str, inode: Inode) -> None:
        if call == failing and cluster.rng.random() < share:
            cluster.note(f"file {call} failed with {errno.errorcode[number]}", path)
            raise OSError(number, os.strerror(number))

    return hook


async def failing_files(cluster: Cluster) -> None:
    """The disk is full or has errors, but not for the store. The agent must keep running."""
    if (agent := cluster.victim()).is_running:
        with _hooked(agent, _WRITTEN_FILES, _errors(cluster)):
            await _register(cluster, agent)
            await cluster.linger()


async def torn_write(cluster: Cluster) -> None:
    """The power fails within a job of a thread, between a write and its sync."""
    if (agent := cluster.victim()).is_running:
        await asyncio.gather(_tear(cluster, agent, _WRITTEN_FILES), _register(cluster, agent))


async def _tear(cluster: Cluster, agent: Agent, paths: str) -> None:
    inodes = agent.files.inodes
    torn = asyncio.Event()

    def put_back(image: dict[str, Inode]) -> None:
        inodes.clear()
        inodes.update(image)

    def hook(call: str, path: str, inode: Inode) -> None:
        if call == "sync" and cluster.rng.random() < 0.6:
            cluster.note("write torn", f"{agent.name} {path}")
            agent.crash(loses_power=True)
            # The job cannot be stopped, so its further changes are undone.
            cluster.scheduler.at(0, put_back, copy.deepcopy(inodes))
            torn.set()

    with _hooked(agent, paths, hook):
        await is_set_within(torn, 2)
    if torn.is_set():
        await asyncio.sleep(cluster.rng.uniform(0, 2))
        agent.start()


async def damaged_file(cluster: Cluster) -> None:
    """A file of a stopped agent gets a flipped bit, or cannot be read."""
    agent = cluster.any_agent()
    rng = cluster.rng
    if not agent.is_running:
        return
    agent.crash(loses_power=True)
    await cluster.linger()
    name_the_others(cluster, agent)  # the gossip state may lose an address
    agent.start()
    path = rng.choice((_NODE_ID, _GOSSIP, _REGISTRATIONS, _REGISTRATIONS))
    inode = agent.files.inodes.get(path)
    process = agent.process
    if inode is None or not (places := _places(agent, path, inode)):
        return
    intact = bytes(inode.content)

    def put_back() -> None:
        inode.content[:] = inode.synced = intact
        inode.is_unreadable = False

    inode.is_unreadable = rng.random() < 0.2
    if not inode.is_unreadable:
        inode.flip(rng.choice(places), rng)
    cluster.note("file unreadable" if inode.is_unreadable else "bit flipped", path)
    # The gossip state only has hints, and a server takes its id from the store.
    is_vital = path == _REGISTRATIONS or (path == _NODE_ID and agent in cluster.clients)
    if is_vital or inode.is_unreadable:
        agent.remedies[path] = put_back
        await asyncio.sleep(0.1)
        if process.is_alive and agent.is_running:
            cluster.fail("damage", f"{agent.name} has started though {path} is damaged")


def _places(agent: Agent, path: str, inode: Inode) -> list[int]:
    """The offsets of the bytes that have a meaning."""
    if path != _REGISTRATIONS:
        return list(range(len(inode.content)))
    if f"{path}.crc" not in agent.files.inodes:
        return []  # its write has failed; without it, the agent logs and skips a damaged line
    lines = re.finditer(rb'(.*),\["crc.*\n', inode.content.partition(b"\0")[0])
    return [at for line in lines for at in range(*line.span(1))]


async def broken_snapshot(cluster: Cluster) -> None:
    """A follower falls behind the leader's log, and its snapshot meets a fault."""
    leader = cluster.leader()
    follower = cluster.rng.choice(cluster.servers)
    if not leader or leader is follower or not follower.is_running:
        return
    if "raft_snapshot_threshold" not in leader.keys:
        return
    entries = leader.keys["raft_snapshot_threshold"] + leader.keys["raft_trailing_logs"]
    follower.crash(loses_power=False)
    writes = [cluster.http(leader, "PUT", "/v1/kv/disks", limit_s=1) for _ in range(entries)]
    await asyncio.gather(*writes, asyncio.sleep(1.3))  # until the log is cut
    follower.start()

    def flip(call: str, path: str, inode: Inode) -> None:
        if call == "sync" and inode.content:
            cluster.note("snapshot damaged", path)
            inode.flip(cluster.rng.randrange(len(inode.content)), cluster.rng)

    victim = cluster.rng.choice((leader, follower))
    match cluster.rng.choice(("deposed", "torn", "flipped", "errors")):
        case "deposed":
            leader.process.block_threads(3, leader.driver._parts.executor)
            await asyncio.sleep(1.5)
            await transfer(cluster)
        case "torn":
            await _tear(cluster, victim, _SNAPSHOTS)
        case kind:
            with _hooked(victim, _SNAPSHOTS, flip if kind == "flipped" else _errors(cluster)):
                await asyncio.sleep(3)
