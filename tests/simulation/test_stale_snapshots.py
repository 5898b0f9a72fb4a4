"""Which servers without a leader hand out their own state as a backup."""

import asyncio

import pytest

from simulation.checks.recovery import Recovery
from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import Mishap
from simulation.cluster.http import HttpClient
from simulation.faults.disks import wipe
from simulation.faults.members import name_the_others
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow


async def saved_index(agent: Agent) -> int | None:
    """Return the index of the agent's stale snapshot, or None if its state is incomplete."""
    reply = await HttpClient()(agent, "GET", "/v1/snapshot?stale", limit_s=60)
    if b"has not received all" in reply.body:
        return None
    assert (reply.status, reply.headers.get(b"x-consul-knownleader")) == (200, b"false"), reply
    return int(reply.headers[b"x-consul-index"])


async def lose_power_while_catching_up(cluster: Cluster) -> None:
    """A new server has the whole log on its disk, but may have applied only the beginning."""
    for number in range(60):
        await cluster.put(f"/v1/kv/{number}", "x" * 20_000)
    leader = cluster.leader()
    assert leader is not None
    written = leader.server.machine.index
    new = next(each for each in cluster.servers if each is not leader)
    new.crash(loses_power=True)
    wipe(new)
    name_the_others(cluster, new)
    new.start()
    while not (new.has_consensus and new.driver.durable_position.index > written):  # noqa: ASYNC110
        await asyncio.sleep(0.0005)
    await asyncio.sleep(cluster.rng.choice((0, 0.003, 0.01)))
    for server in cluster.servers:
        server.crash(loses_power=True)
    new.start()
    await asyncio.sleep(5)
    index = await saved_index(new)
    assert index is None or index >= written, f"a backup up to {index} of {written}"
    for server in cluster.servers:
        if server is not new:
            server.start()
    await Recovery(cluster).verify()
    for server in cluster.servers:
        if server is not new:
            server.crash(loses_power=False)
    await asyncio.sleep(15)
    assert (await saved_index(new) or 0) >= written
    for server in cluster.servers:
        if server is not new:
            server.start()
    await Recovery(cluster).verify()


async def restart_without_the_engine(cluster: Cluster) -> None:
    await cluster.put("/v1/kv/a", "1")
    written = int((await cluster.read("/v1/kv/a")).headers[b"x-consul-index"])
    await asyncio.sleep(5)
    with cluster.engines.disturbed(cluster.servers, Mishap.REFUSED):
        for server in cluster.servers:
            await server.stop()
            server.start()
        await asyncio.sleep(30)
        assert (await saved_index(cluster.clients[0]) or 0) >= written
    await Recovery(cluster).verify()


def test_a_new_server_saves_nothing_until_it_has_caught_up(simulated_cluster: Simulator) -> None:
    simulated_cluster.play(lose_power_while_catching_up, engine="raft", seeds="0-7")


def test_servers_save_their_state_while_the_log_engine_is_down(
    simulated_cluster: Simulator,
) -> None:
    simulated_cluster.play(restart_without_the_engine, engine="postgres")
