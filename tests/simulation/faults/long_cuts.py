"""Drills with a partition that lasts longer than all timeouts and early retries."""

import asyncio

from registry.runtime.tasks import is_set_within
from simulation.checks.recovery import MOVED_S, Recovery
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.faults.addresses import change_addresses, other_address
from simulation.faults.links import CUT, links_of

#: An election may fail once, and a server holds a read for 7 s before the client tries another.
_WATCH_S = 60

#: After servers have moved, a client must declare each old address dead before it takes a new one.
_GOSSIP_S = 300


async def cut_off_server(cluster: Cluster) -> None:
    """A server reaches only the client agent. A watch through both must see the next change."""
    if len(cluster.servers) < 3:
        return
    client = cluster.clients[0]
    path = "/v1/kv/cut-off"
    seen = asyncio.Event()
    await cluster.put(path, "before")
    index = int((await cluster.read(path)).headers[b"x-consul-index"])

    async def watch() -> None:
        target = f"{path}?raw&index={index}&wait=10m"
        while True:
            if (await cluster.http(client, "GET", target, limit_s=700)).body == b"after":
                return seen.set()
            await asyncio.sleep(1)

    async def write_error() -> str:
        reply = await cluster.http(cluster.rng.choice(others), "PUT", path, "after")
        return "" if reply.status == 200 else f"{path}: {reply}"

    async def list_error() -> str:
        known = client.backend.servers.servers
        is_complete = set(known) >= set(by_address) and known[0] in by_address
        return "" if is_complete else f"{client.name} has the servers {known}"

    by_address = {f"{each.ip}:8300": each for each in cluster.servers}
    watching = cluster.tester.spawn(watch())
    await asyncio.sleep(1)
    await cluster.within(_GOSSIP_S, "recovery", list_error)
    server = by_address[client.backend.servers.servers[0]]
    others = [each for each in cluster.servers if each is not server]
    cluster.note("leader cut off" if server.driver.is_leader else "follower cut off", server.name)
    links = [link for link in links_of(cluster, server) if client not in link]
    with cluster.network.disturbed(links, CUT), cluster.engines.disturbed([server], Mishap.REFUSED):
        await cluster.within(40, "recovery", write_error)
        if not await is_set_within(seen, _WATCH_S):
            cluster.fail("watch", f"a watch sleeps on {server.name}, which is cut off")
    watching.cancel()
    await Recovery(cluster).verify()


async def unseen_move(cluster: Cluster) -> None:
    """An agent is cut off while all other servers move. It must find them by their names."""
    absent = cluster.rng.choice((cluster.clients[0], cluster.any_agent()))
    servers = [each for each in cluster.servers if each is not absent]
    change_addresses(cluster, servers, [other_address(each) for each in servers])
    with cluster.network.disturbed(links_of(cluster, absent), CUT):
        for server in servers:
            server.start()
        await asyncio.sleep(cluster.rng.uniform(30, 90))
    cluster.searches_until_s[absent] = cluster.scheduler.now_s + MOVED_S
    await Recovery(cluster).verify()
    cluster.note("moved servers found", absent.name)
