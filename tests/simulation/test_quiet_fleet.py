"""A fleet in which nothing changes sends few messages and commits few entries, and stays awake."""

import asyncio
import json
from collections import Counter
from typing import Any
from unittest.mock import patch

import pytest

from simulation.cluster.agent import Agent
from simulation.cluster.cluster import Cluster
from simulation.world.network import LinkFault

#: Most runs save time with slower gossip, and without coordinates.
DEFAULT_GOSSIP = '{"gossip_lan":{},"disable_coordinates":false}'
RPC_PORT = 8300


async def start_waiting(cluster: Cluster, client: Agent) -> asyncio.Task[Any]:
    """Start a blocking read of the key `news` at a client agent."""
    index = (await cluster.http(client, "GET", "/v1/kv/news")).headers[b"x-consul-index"]
    path = f"/v1/kv/news?raw&index={index.decode()}&wait=10m"
    return cluster.tester.spawn(cluster.http(client, "GET", path, limit_s=700))


async def wait_for_coordinates(cluster: Cluster, limit_s: float) -> None:
    async def some_are_missing() -> str:
        stored = (await cluster.read("/v1/coordinate/nodes")).json()
        return "" if len(stored) == len(cluster.agents) else f"only {len(stored)} coordinates"

    await cluster.within(limit_s, "coordinates", some_are_missing)


async def stay_quiet(cluster: Cluster) -> None:
    await wait_for_coordinates(cluster, 60)
    await cluster.put("/v1/kv/news", "old")
    reads = [await start_waiting(cluster, each) for each in cluster.clients]
    await asyncio.sleep(70)  # each agent writes its first coordinates

    sent = Counter[int]()
    arrivals, clients = cluster.network.arrivals, {each.ip for each in cluster.clients}

    def counted(source: tuple[str, int], target: tuple[str, int]) -> list[float]:
        sent[target[1]] += source[0] in clients
        return arrivals(source, target)

    leader, seconds = cluster.leader(), 60
    assert leader
    first_index = leader.driver.commit_index
    with patch.object(cluster.network, "arrivals", counted):
        await asyncio.sleep(seconds)
    entries_per_s = (leader.driver.commit_index - first_index) / seconds
    calls_per_s, gossip_per_s = (sent[port] / seconds / len(clients) for port in (RPC_PORT, 8301))
    seen = f"{entries_per_s=}, {calls_per_s=}, {gossip_per_s=}"
    assert entries_per_s <= 1, seen
    assert 0 < calls_per_s <= 0.5, seen
    assert 0 < gossip_per_s <= 4.5, seen  # two probes and two answers each second

    await cluster.put("/v1/kv/news", "new")
    async with asyncio.timeout(1):
        assert {each.body for each in await asyncio.gather(*reads)} == {b"new"}


@pytest.mark.simulated_cluster(seeds="0", engine="raft", servers=3, clients=30)
def test_a_quiet_fleet_sends_and_commits_little(simulated_cluster: Any) -> None:
    simulated_cluster.play(stay_quiet, keys=DEFAULT_GOSSIP)


async def lose_and_move_a_coordinate(cluster: Cluster) -> None:
    async def is_not_last() -> str:
        nodes = (await cluster.read("/v1/catalog/nodes?near=s1")).json()
        distance = (await cluster.read(f"/v1/coordinate/node/{far.name}")).json()[0]["Coord"]
        is_far = distance["Height"] + sum(map(abs, distance["Vec"])) > 0.01
        return "" if is_far and nodes[-1]["Node"] == far.name else f"{far.name} is at {distance}"

    far, lost, *_ = cluster.clients
    await wait_for_coordinates(cluster, 60)
    await asyncio.sleep(70)
    await cluster.put("/v1/catalog/deregister", json.dumps({"Node": lost.name}))
    await cluster.put("/v1/catalog/register", json.dumps({"Node": lost.name, "Address": lost.ip}))
    await wait_for_coordinates(cluster, 31)

    links = [(far, each) for each in cluster.agents]
    with cluster.network.disturbed(links, LinkFault(delay_s_max=0.1)):
        await cluster.within(60, "near", is_not_last)


@pytest.mark.simulated_cluster(seeds="0", engine="raft", servers=3, clients=30)
def test_a_missing_coordinate_and_a_slow_link_do_not_wait(simulated_cluster: Any) -> None:
    simulated_cluster.play(lose_and_move_a_coordinate, keys=DEFAULT_GOSSIP)


async def lose_each_server(cluster: Cluster) -> None:
    """The read waits at one of the servers, directly or through a follower."""
    (client,) = cluster.clients
    await asyncio.sleep(30)  # all three servers become voters
    for number, server in enumerate(cluster.servers * 2):
        is_frozen = number < len(cluster.servers)
        await cluster.put("/v1/kv/news", "old")
        read = await start_waiting(cluster, client)
        await asyncio.sleep(cluster.rng.uniform(5, 10))
        lost_at_s = cluster.scheduler.now_s
        server.process.pause() if is_frozen else server.crash(loses_power=False)

        async def lacks_leader(lost: Agent = server) -> str:
            others = (each for each in cluster.servers if each is not lost)
            return "" if any(each.driver.is_leader for each in others) else "no leader"

        await cluster.within(30, "election", lacks_leader)
        await cluster.put("/v1/kv/news", "new")
        # Until the election ends, a follower dials the frozen leader, and a dial takes up to 3 s.
        written_s = cluster.scheduler.now_s
        limit_s = max(written_s + 3, lost_at_s + 10) if is_frozen else written_s + 1
        assert (await read).body == b"new"
        took_s = cluster.scheduler.now_s - lost_at_s
        assert cluster.scheduler.now_s <= limit_s, f"{took_s=}, {is_frozen=}, {server.name}"
        server.process.resume() if is_frozen else server.start()
        await asyncio.sleep(30)


@pytest.mark.simulated_cluster(seeds="0-2", engine="raft", servers=3)
def test_a_waiting_read_leaves_a_frozen_or_killed_server(simulated_cluster: Any) -> None:
    simulated_cluster.play(lose_each_server)
