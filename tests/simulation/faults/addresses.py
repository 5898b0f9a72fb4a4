"""Servers that return with other addresses, as containers do."""

from __future__ import annotations

import asyncio

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.faults.members import name_the_others


def _some_servers(cluster: Cluster) -> list[Agent]:
    running = [each for each in cluster.servers if each.is_running]
    return cluster.chance.sample(running, min(len(running), cluster.chance.randint(1, 5)))


async def _move(cluster: Cluster, servers: list[Agent], ips: list[str]) -> None:
    for server in servers:
        server.crash(loses_power=False)
        del cluster.network.hosts[server.ip]
    for server, ip in zip(servers, ips, strict=True):
        cluster.note("address changed", f"{server.name} from {server.ip} to {ip}")
        server.ip, cluster.network.hosts[ip] = ip, server
    for agent in cluster.agents:
        name_the_others(cluster, agent)
    for server in servers:
        await asyncio.sleep(cluster.chance.uniform(0, 2))
        server.start()

    async def join_error() -> str:
        path = f"/v1/agent/join/{cluster.chance.choice(cluster.servers).ip}"
        reply = await cluster.http(cluster.clients[0], "PUT", path)
        return "" if reply.status == 200 else f"{path}: {reply}"

    # A server dials its former members only at its start. A client that was cut off at that time
    # knows no valid address, so an operator has to name one.
    await cluster.within(300, "recovery", join_error)


async def new_addresses(cluster: Cluster) -> None:
    """Servers move between the networks 10.0 and 10.1."""
    servers = _some_servers(cluster)
    parts = [each.ip.split(".", 2) for each in servers]
    await _move(cluster, servers, [f"10.{1 - int(net)}.{rest}" for _, net, rest in parts])


async def swapped_addresses(cluster: Cluster) -> None:
    if len(servers := _some_servers(cluster)) > 1:
        await _move(cluster, servers, [each.ip for each in servers[1:] + servers[:1]])
