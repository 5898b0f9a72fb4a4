"""Servers that return with other addresses, as containers do."""

import asyncio

from simulation.checks.recovery import MOVED_S
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


def _some_servers(cluster: Cluster) -> list[Agent]:
    running = [each for each in cluster.servers if each.is_running]
    return cluster.rng.sample(running, min(len(running), cluster.rng.randint(1, 5)))


def change_addresses(cluster: Cluster, servers: list[Agent], ips: list[str]) -> None:
    """Kill the servers, and give their hosts these addresses."""
    known = {each.ip for each in cluster.servers}
    for server in servers:
        server.crash(loses_power=False)
        del cluster.network.hosts[server.ip]
    for server, ip in zip(servers, ips, strict=True):
        cluster.note("address changed", f"{server.name} from {server.ip} to {ip}")
        server.ip = ip
        cluster.network.hosts[ip] = server
    if known.isdisjoint(each.ip for each in cluster.servers):
        ends_s = cluster.scheduler.now_s + MOVED_S
        cluster.searches_until_s |= dict.fromkeys(cluster.clients, ends_s)


def other_address(server: Agent) -> str:
    """Servers move between the networks 10.0 and 10.1."""
    _, net, rest = server.ip.split(".", 2)
    return f"10.{1 - int(net)}.{rest}"


async def _move(cluster: Cluster, servers: list[Agent], ips: list[str]) -> None:
    change_addresses(cluster, servers, ips)
    for server in servers:
        await asyncio.sleep(cluster.rng.uniform(0, 2))
        server.start()


async def new_addresses(cluster: Cluster) -> None:
    servers = _some_servers(cluster)
    await _move(cluster, servers, [other_address(each) for each in servers])


async def swapped_addresses(cluster: Cluster) -> None:
    if len(servers := _some_servers(cluster)) > 1:
        await _move(cluster, servers, [each.ip for each in servers[1:] + servers[:1]])
