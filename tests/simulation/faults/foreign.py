"""Another cluster with the same datacenter name, and operators who connect the two by mistake."""

import asyncio
from typing import Any

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster


class _ForeignServer(Agent):
    """The checks are about one cluster, so they do not see this server."""

    def observe(self, driver: Any) -> None:
        pass

    def observe_leader_tasks(self, server: Any) -> None:
        pass


async def foreign_cluster(cluster: Cluster) -> None:
    """Joins fail in both directions, and a new client that is told of both enters only one."""
    rng = cluster.rng
    own = cluster.any_agent()
    keys = cluster.clients[0].keys_for_another_host()
    server = _ForeignServer(cluster, "f1", "10.0.8.1", keys | _SERVER)
    joining = {"retry_join": rng.sample([server.ip, own.ip], 2)}
    client = Agent(cluster, "f2", "10.0.8.2", keys | joining)

    async def names(agent: Agent, path: str, field: str) -> set[str]:
        reply = await cluster.http(agent, "GET", path)
        return {each[field] for each in reply.json()} if reply.status == 200 else set()

    async def start_error() -> str:
        return "" if await names(server, "/v1/catalog/nodes", "Node") else "f1 does not lead"

    async def id_error() -> str:
        reply = await cluster.http(own, "GET", "/v1/agent/self")
        has_id = reply.status == 200 and "cluster" in reply.json()["Member"]["Tags"]
        return "" if has_id else f"{own.name} has no cluster id"

    server.start()
    await cluster.within(60, "foreign cluster", start_error)
    await cluster.within(120, "foreign cluster", id_error)
    client.start()
    for joiner, other in ((own, server), (server, own)):
        reply = await cluster.http(joiner, "PUT", f"/v1/agent/join/{other.ip}")
        if reply.status != 500 or b"is part of another cluster" not in reply.body:
            cluster.fail("foreign cluster", f"{joiner.name} joins {other.name}: {reply}")
    await asyncio.sleep(rng.uniform(5, 40))
    ours = {each.name for each in cluster.agents}
    for path, field in (("/v1/agent/members", "Name"), ("/v1/catalog/nodes?stale", "Node")):
        there = await names(server, path, field)
        here = await names(own, path, field)
        if there & ours or "f1" in here or "f2" in there & here:
            cluster.fail("foreign cluster", f"{path} has {sorted(here)} and {sorted(there)}")
    for agent in (client, server):
        agent.crash(loses_power=False)
    cluster.note("foreign cluster refused")


_SERVER = {
    "retry_join": [],
    "server": True,
    "bootstrap": True,
    "log_engine_name": "foreign",
    "storage_engine": "simulated",
    "ports": {"serf_wan": -1},
}
