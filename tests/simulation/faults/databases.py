"""Drills with databases that lose their last writes, or return after they were replaced."""

import asyncio
import json
from collections.abc import Sequence

from simulation.checks import CHECKS
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Database, Mishap
from simulation.cluster.lookups import look_up
from simulation.faults.disks import wipe
from simulation.faults.links import CUT, links_of
from simulation.faults.members import name_the_others
from simulation.faults.operators import leader_first, move_to_engine, transfer
from simulation.workloads.ledger import Ledger

#: A connection may wait 6 s for TCP, and a call to the engine as long as an election timeout.
_NOTICE_S = 30

#: A failover may fail no call of a leader, which then learns of it within four seconds.
_BOOT_S = 5


async def _catch_up(cluster: Cluster, servers: Sequence[Agent], index: int) -> None:
    async def error() -> str:
        late = [each.name for each in servers if each.driver.durable_position.index < index]
        return f"{late} lack entry {index}" if late else ""

    await cluster.within(40, "recovery", error)


async def _fail_over(cluster: Cluster, database: Database) -> None:
    cluster.engines.has_misled = True
    cluster.engines.promote(database)
    if cluster.rng.random() < 0.5:
        with cluster.engines.disturbed(cluster.servers, Mishap.REFUSED):
            await cluster.linger()


def _outdated(cluster: Cluster) -> Database:
    """What will replace the primary: an asynchronous standby, or a backup on the same host."""
    primary = cluster.engines.primary
    backup = primary.copy(primary.description.host, primary.description.generation)
    return cluster.rng.choice((cluster.engines.standby(), backup))


async def lost_tail(cluster: Cluster) -> None:
    """The engine loses writes that a running server has. The cluster must go on with all of them.

    One server may lack them too, and the leader may die. The lost part may have a snapshot and a
    change of the leader.
    """
    await move_to_engine(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    await ledger.fill(cluster.servers, 1)
    holders = leader_first(cluster)
    stopped = []
    if len(holders) > 1 and rng.random() < 0.7:
        stopped.append(holders.pop())
        stopped[0].crash(loses_power=False)
    database = _outdated(cluster)
    if len(holders) > 1 and rng.random() < 0.3:
        await transfer(cluster)
    await ledger.fill(holders, rng.choice((1, 3, 20)))
    await asyncio.sleep(rng.choice((0, 0, 3)))
    leader = max(holders, key=lambda each: each.driver.is_leader)
    if len(holders) > 1 and rng.random() < 0.6:
        holders.remove(leader)
        stopped.append(leader)
        leader.crash(loses_power=False)
        await _catch_up(cluster, holders, leader.driver.last_index)
    cluster.note("tail lost", f"held by {[each.name for each in holders]}")
    async with ledger.in_use(), asyncio.TaskGroup() as group:
        group.create_task(_fail_over(cluster, database))
        # The holders reach the database last, so a server that lacks the tail gets the lease.
        with cluster.engines.disturbed(holders, Mishap.REFUSED, "claim", rng.choice((0, 1, 1))):
            for server in stopped:
                await asyncio.sleep(rng.random() * 0.01)
                server.start()
                await cluster.linger()
    await ledger.verify()


async def diverged_server(cluster: Cluster) -> None:
    """Only an absent leader has what the engine lost. When it returns, it must not serve that."""
    if len(cluster.servers) < 3:
        return
    await move_to_engine(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    engines = cluster.engines
    await ledger.fill(cluster.servers, 1)
    leader, *others = leader_first(cluster)
    lost = json.dumps({"Node": "lost", "Address": "10.9.9.7", "Service": {"Service": "lost"}})
    with cluster.network.disturbed(links_of(cluster, leader), CUT):
        for server in others:
            server.crash(loses_power=False)
        database = _outdated(cluster)
        reply = await cluster.http(leader, "PUT", "/v1/catalog/register", lost)
        await asyncio.sleep(0.1)
        leader.crash(loses_power=False)
    if reply.status == 200:
        # The checks follow one history. From here on, that is the one of the other servers.
        leader.checks, cluster.checks[:] = [], [check(cluster) for check in CHECKS]
        engines.has_misled = True
        engines.promote(database)
    for server in others:
        server.start()
    await ledger.fill(others, rng.choice((1, 20)))
    leader.start()
    if reply.status == 200:
        await _watch_diverged(cluster, leader, ledger)
        leader.crash(loses_power=False)
        wipe(leader)
        name_the_others(cluster, leader)
        leader.checks = cluster.checks
        leader.start()
    await ledger.verify()


async def _watch_diverged(cluster: Cluster, server: Agent, ledger: Ledger) -> None:
    ends_s = cluster.scheduler.now_s + _NOTICE_S
    async with ledger.in_use():
        pause_s = 0.01
        while cluster.scheduler.now_s < ends_s:
            await asyncio.sleep(pause_s := pause_s * 1.5)
            agent = cluster.rng.choice((server, server, cluster.any_agent()))
            reply = await cluster.http(agent, "GET", "/v1/catalog/service/lost?stale", limit_s=1)
            if reply.status == 200 and reply.json():
                cluster.fail("two histories", f"{agent.name} serves a write of the lost one")
        if await look_up(cluster, "lost", "A", server):
            cluster.fail("two histories", f"{server.name} resolves a service of the lost one")
    cluster.note("diverged server checked", server.name)


async def former_primary(cluster: Cluster) -> None:
    """After a correct failover, the old primary boots again, and some or all servers reach it."""
    await move_to_engine(cluster, "postgres")
    rng = cluster.rng
    ledger = Ledger(cluster)
    engines = cluster.engines
    await ledger.fill(cluster.servers, 1)
    former = engines.primary
    engines.promote(engines.standby())
    former.writers.clear()
    await ledger.fill(cluster.servers, rng.choice((1, 20)))
    await asyncio.sleep(_BOOT_S)
    misled = rng.sample(cluster.servers, rng.choice((1, len(cluster.servers))))
    cluster.note("former primary boots", [each.name for each in misled])
    with engines.detoured(misled, former):
        for server in rng.choice((misled, misled, [])):
            server.crash(loses_power=True)
            server.start()
        async with ledger.in_use():
            await asyncio.sleep(rng.uniform(5, _NOTICE_S))
            if 2 * len(misled) < len(cluster.servers):
                await ledger.fill([each for each in cluster.servers if each not in misled], 1)
    if former.writers:
        cluster.fail("two histories", f"{sorted(former.writers)} wrote to the former primary")
    await ledger.verify()
