"""Disks that fail, and servers that return with an empty or an older disk."""

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from registry.errors import DamagedStore, DiskFull, StorageError
from registry.raft.membership import find_server, voter_ids
from registry.runtime.tasks import is_set_within
from simulation.checks.recovery import Recovery
from simulation.cluster.agent import DATA_DIR, Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.store import StoreDisk
from simulation.faults.links import CUT
from simulation.faults.members import name_the_others
from simulation.world.files import FileSystem

#: A new server gets its vote only after `server_stabilization_time`, which is 10 s.
_WITHOUT_VOTE_S = 8


async def failing_disk(cluster: Cluster) -> None:
    """Writes or syncs of the store fail. The server must end, and work after a restart."""
    server = cluster.victim()
    choice = cluster.rng.choice
    if server not in cluster.servers or not server.is_running or server.store.failing:
        return
    process = server.process
    store = server.store
    error = choice((DiskFull("no room left"), StorageError("input/output error")))
    store.failing = choice(("write", "sync")), error
    await cluster.linger()
    if not store.has_failed:
        store.failing = None
        return

    async def zombie_error() -> str:
        return f"{server.name} runs after its disk has failed" if process.is_alive else ""

    await cluster.within(60, "zombie", zombie_error)  # it may be paused, and its disk may hang
    if store.has_ended_process and server.process is process:
        server.start()


async def wiped_disk(cluster: Cluster) -> None:
    """A server loses its store, or its whole data directory. It may return with `-bootstrap`."""
    if server := _dispensable_server(cluster):
        async with _losing_disk(cluster, server, with_bootstrap=cluster.rng.random() < 0.5):
            server.disk = StoreDisk()
            if cluster.rng.random() < 0.5:
                server.files = FileSystem(server.wall)
            cluster.note("disk wiped", server.name)


async def wiped_again(cluster: Cluster) -> None:
    """A server starts with an empty directory, and again so before it has its vote."""
    if not (server := _dispensable_server(cluster)):
        return
    async with _losing_disk(cluster, server):
        for _ in range(cluster.rng.randint(1, 3)):
            wipe(server)
            name_the_others(cluster, server)
            server.start()
            process = server.process
            await asyncio.sleep(cluster.rng.uniform(0, _WITHOUT_VOTE_S))
            if not process.is_alive:  # another fault starts it, and it may then get its vote
                await _cut_power(cluster, server)
                return
            if _is_listed(cluster, server):
                cluster.note("learner wiped", server.name)
            server.crash(loses_power=True)
        wipe(server)


async def older_disk(cluster: Cluster) -> None:
    """A server returns from a backup, without its later votes and entries."""
    if not (server := _dispensable_server(cluster)):
        return
    original = server.disk
    disk = server.disk.copy()
    inodes = copy.deepcopy(server.files.inodes)
    await cluster.linger()
    if _dispensable_server(cluster) and server.disk is original:
        async with _losing_disk(cluster, server):
            server.disk = disk
            server.files.inodes = inodes
            for inode in inodes.values():
                inode.born_s = server.wall()
            server.older_disk_ip = server.ip
            cluster.note("older disk put back", server.name)


def empty_moved_copies(cluster: Cluster) -> None:
    """Do what the message says: on an engine, no leader admits an older disk at a new address."""
    for server in cluster.servers:
        has_moved = server.older_disk_ip not in ("", server.ip) and server.is_running
        if has_moved and "data directory is a copy" in server.driver.engine_health.refusal:
            server.crash(loses_power=False)
            wipe(server)
            name_the_others(cluster, server)
            server.start()
            cluster.note("moved copy emptied", server.name)


async def damaged_table(cluster: Cluster) -> None:
    """A drill. The server ends at a read, refuses to start, and returns without its store."""
    if not (server := _dispensable_server(cluster)):
        return
    process = server.process
    table = f"{DATA_DIR}/store/000012.sst"
    server.disk.damage = DamagedStore(table, "block checksum mismatch")
    requests = (("PUT", "/v1/kv/disks"), ("GET", "/v1/kv/a?stale"), ("GET", "/v1/catalog/nodes"))

    async def zombie_error() -> str:
        for request in cluster.rng.sample(requests, len(requests)):
            await cluster.http(server, *request, limit_s=1)
        return f"{server.name} runs with a damaged table" if process.is_alive else ""

    def remove_store() -> None:
        server.disk = StoreDisk()
        server.files.rmtree(f"{DATA_DIR}/store")

    await cluster.within(40, "zombie", zombie_error)
    if table not in str(server.node.failure):
        cluster.fail("damage", f"{server.name} has ended with {server.node.failure!r}")
    server.remedies[table] = remove_store
    name_the_others(cluster, server)
    server.start()
    await Recovery(cluster).verify()
    cluster.note("damaged store replaced", server.name)


async def cloned_server(cluster: Cluster) -> None:
    """A drill. A copy starts beside its original. It must end, and the original must stay.

    A copy replaces an original that gossip has declared dead, so the cluster has to be healthy.
    """
    if not (original := _dispensable_server(cluster)):
        return
    for server in cluster.servers:
        reply = await cluster.http(server, "GET", "/v1/agent/members")
        members = reply.json() if reply.status == 200 else []
        alive = {each["Name"]: each["Addr"] for each in members if each["Status"] == 1}
        listed = {each.id: each.address for each in server.driver.configuration.servers}
        if alive.get(original.name) != original.ip or any(
            listed.get(each.driver.server_id) != f"{each.ip}:8300" for each in cluster.servers
        ):
            return
    name = cluster.rng.choice((original.name, "clone"))
    clone = Agent(cluster, "clone", "10.0.9.1", original.keys | {"node_name": name})
    copy_data(original, clone)
    refused = asyncio.Event()
    removed = cluster.scheduler.counts["voter removed"]
    clone.remedies[f"same id as {original.name} at {original.ip}:"] = refused.set
    clone.start()
    with cluster.network.disturbed([(clone, original)], CUT):
        await asyncio.sleep(cluster.rng.choice((0, 0.1, 5)))
    if not await is_set_within(refused, 60):
        cluster.fail("clone", f"a copy runs beside {original.name}")
    clone.crash(loses_power=False)
    if cluster.rng.random() < 0.2:
        await asyncio.sleep(60)  # gossip declares the copy dead, and autopilot cleans up
    if cluster.scheduler.counts["voter removed"] > removed:
        cluster.fail("clone", f"a voter was removed because of a copy of {original.name}")
    await Recovery(cluster).verify()
    cluster.note("clone refused", original.name)


def wipe(server: Agent) -> None:
    server.disk, server.files = StoreDisk(), FileSystem(server.wall)


def copy_data(original: Agent, target: Agent, *, is_cloned: bool = False) -> None:
    """Copy the data directory, as `cp` does. A cloned disk also keeps the birth times."""
    target.disk, target.files.inodes = original.disk.copy(), copy.deepcopy(original.files.inodes)
    for inode in () if is_cloned else target.files.inodes.values():
        inode.born_s = target.wall()


def _is_whole(cluster: Cluster) -> bool:
    """Whether each server runs, knows that it is a voter, and has an entry of the present term."""
    if not (leader := cluster.leader()) or not all(each.is_running for each in cluster.servers):
        return False
    drivers = [each.driver for each in cluster.servers]
    ids = tuple(sorted(driver.server_id for driver in drivers))
    return all(
        voter_ids(driver.configuration) == ids
        and not driver.is_quarantined
        and driver.durable_position >= leader.driver.commit_position
        for driver in drivers
    )


def _is_listed(cluster: Cluster, server: Agent) -> bool:
    leader = cluster.leader()
    if leader is None or not server.has_consensus:
        return False
    return find_server(leader.driver.configuration, server.driver.server_id) is not None


def _dispensable_server(cluster: Cluster) -> Agent | None:
    """A cluster survives the loss of one disk only while it has all its other voters."""
    if len(cluster.servers) < 3 or cluster.lacks_disk or cluster.removals or not _is_whole(cluster):
        return None
    return cluster.rng.choice([cluster.leader(), *cluster.servers])


def _crash(server: Agent) -> list[Agent]:
    """Returns the server, unless another fault has stopped it and will start it."""
    if not server.process.is_alive:
        return []
    server.crash(loses_power=True)
    return [server]


async def _cut_power(cluster: Cluster, server: Agent) -> None:
    async def absence_error() -> str:
        return "" if server.process.is_alive else f"another fault has stopped {server.name}"

    await cluster.within(120, "recovery", absence_error)
    server.crash(loses_power=True)


@asynccontextmanager
async def _losing_disk(
    cluster: Cluster, server: Agent, *, with_bootstrap: bool = False
) -> AsyncIterator[None]:
    cluster.lacks_disk = True
    # The worst case: only this server and another one have the last writes, and the third server
    # returns before that other one.
    others = [each for each in cluster.servers if each is not server]
    stopped: list[Agent] = []
    if len(others) == 2 and cluster.rng.random() < 0.5:
        behind, ahead = sorted(others, key=lambda each: each.driver.is_leader)
        stopped += _crash(behind)
        await cluster.http(ahead, "PUT", "/v1/kv/before-the-loss")
        stopped += _crash(ahead)
    await _cut_power(cluster, server)
    yield
    for each in (server, *stopped):
        await cluster.linger()
        name_the_others(cluster, each)
        if each is server and with_bootstrap:
            server.start(with_bootstrap=True)
            cluster.tester.spawn(_expect_one_cluster(cluster, server))
        else:
            each.start()
    cluster.tester.spawn(_end_loss(cluster))


async def _expect_one_cluster(cluster: Cluster, server: Agent) -> None:
    """A blank server with `-bootstrap` may found a cluster only if no peer could answer it.

    In that case an operator starts it again without the flag.
    """
    process = server.process
    peers = {(each, each.process) for each in cluster.servers if each is not server}
    while process.is_alive and not server.would_found:
        if server.has_consensus and not server.driver.is_blank:
            cluster.note("joined despite -bootstrap", server.name)
            return
        peers = {
            (each, its_process)
            for each, its_process in peers
            if each.process is its_process and its_process.is_alive and each.is_serving
            if not process.is_paused and cluster.network.is_flawless(server, each)
        }
        await asyncio.sleep(0.05)
    if process.is_alive:
        if names := sorted(each.name for each, _ in peers):
            cluster.fail("bootstrap", f"{server.name} founds a cluster, although {names} answer")
        cluster.note("-bootstrap found no peer", server.name)
        server.crash(loses_power=False)
        server.start()


async def _end_loss(cluster: Cluster) -> None:
    """Other faults may delay this without limit. After them, `Recovery` demands it."""
    while cluster.lacks_disk:
        await asyncio.sleep(0.5)
        cluster.lacks_disk = not _is_whole(cluster)
