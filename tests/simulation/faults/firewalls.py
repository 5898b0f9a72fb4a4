"""Drills in which a server reaches the engine but not the other agents, or the other way round."""

import asyncio
import itertools

from simulation.checks.verdicts import settle, staying_alive
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.links import CUT
from simulation.faults.operators import leader_first, move_to_engine
from simulation.workloads.ledger import Ledger

#: A server without confirmations declares a member dead after 24 probe intervals of 1 s or 3 s.
_CUT_S = (10, 20, 35, 100)

#: After that time, a follower has either received a write or noticed that it is left behind.
_BEHIND_S = 30


async def firewalled_leader(cluster: Cluster) -> None:
    """A minority with the leader keeps the engine. The others must write, and stay alive."""
    if len(cluster.servers) < 3:
        return
    await move_to_engine(cluster)
    await settle(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    servers = leader_first(cluster)
    minority = servers[: rng.randint(1, (len(servers) - 1) // 2)]
    others = [each for each in cluster.agents if each not in minority]
    outward = list(itertools.product(minority, others))
    inward = list(itertools.product(others, minority))
    shapes = {"isolated": outward + inward, "mute": outward, "deaf": inward}
    shape = rng.choice(("isolated", *shapes))
    cluster.note(f"firewall {shape}", [each.name for each in minority])
    async with staying_alive(cluster, others):
        with cluster.network.disturbed(shapes[shape], CUT):
            async with ledger.in_use():
                await asyncio.sleep(rng.choice(_CUT_S))
            await ledger.fill(others, 1)
        await ledger.verify()
        await settle(cluster)


async def follower_without_engine(cluster: Cluster) -> None:
    """A follower has an outdated password. It must serve later writes, or nothing."""
    if len(cluster.servers) < 2:
        return
    await move_to_engine(cluster)
    await settle(cluster)
    rng = cluster.rng
    ledger = Ledger(cluster)
    path = "/v1/kv/password"
    await cluster.put(path, "old")
    *others, follower = leader_first(cluster)
    await asyncio.sleep(1)
    with cluster.engines.disturbed([follower], rng.choice((Mishap.REFUSED, Mishap.LOST))):
        if restarts := rng.random() < 0.4:
            follower.crash(loses_power=False)
        await ledger.fill(others, rng.choice((1, 20)))
        await cluster.put(path, "new")
        if restarts:
            await asyncio.sleep(3)  # the leader may cut its log meanwhile
            follower.start()
        if len(others) > 1 and rng.random() < 0.3:
            others[0].crash(loses_power=False)
            others[0].start()
        async with ledger.in_use():
            await asyncio.sleep(_BEHIND_S)
        reply = await cluster.http(follower, "GET", f"{path}?raw&stale")
        if reply.status in (200, 404) and reply.body != b"new":
            cluster.fail("left behind", f"{follower.name} still answers {reply.body!r}")
        cluster.note(f"follower without the engine answers {reply.status}")
    await ledger.verify()
