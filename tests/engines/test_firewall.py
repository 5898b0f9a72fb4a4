"""A firewall cuts the leader off from all agents, but not from the engine."""

import asyncio
import re
from contextlib import suppress
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster, alive_seen_by
from registry.testing.process import AgentProcess, wait_until
from support.log_engines.chosen_engine import name_argument, shared_engine
from support.network.netns import NamespaceNetwork, unavailable_reason
from support.network.tunnels import tunnels

CONFIG = {"performance": {"raft_multiplier": 1}}

#: With three agents, gossip declares a silent one failed within seconds.
AGENTS = 3


def passing_since(agent: AgentProcess) -> dict[str, int]:
    """The index at which each node's passing `serfHealth` last changed."""
    checks = agent.client.get("/v1/health/state/passing?consistent").json()
    return {each["Node"]: each["ModifyIndex"] for each in checks}


def accepts_a_write(agent: AgentProcess) -> bool:
    with suppress(ApiError):
        return bool(agent.client.put("/v1/kv/written", body=b"1", timeout=60).json())
    return False


def drill(network: NamespaceNetwork, cluster: AgentCluster) -> None:
    with cluster:
        wait_until(lambda: len(passing_since(cluster.leader())) == AGENTS, "all nodes")
        leader = cluster.leader()
        others = [each for each in cluster.agents if each is not leader]
        client = others[0].client
        before = passing_since(others[0])
        session = client.put("/v1/session/create").json()["ID"]
        assert client.put(f"/v1/kv/lock?acquire={session}").json()

        network.isolate(leader.address)
        wait_until(lambda: alive_seen_by(leader) == {leader.name}, "a lonely leader", seconds=60)
        wait_until(lambda: all(map(accepts_a_write, others)), "another leader", seconds=60)

        after = passing_since(others[0])
        assert all(after.get(each.name) == before[each.name] for each in others)
        assert client.get("/v1/kv/lock?consistent").json()[0]["Session"] == session
        assert len(client.get("/v1/status/peers").json()) == len(cluster.servers)
        wait_until(lambda: "this server is cut off" in leader.log_path.read_text(), "a warning")


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("name", "servers"),
    [
        ("postgres", 3),
        ("etcd", 3),
        pytest.param("postgres", 2, marks=pytest.mark.campaign),
        pytest.param("etcd", 2, marks=pytest.mark.campaign),
    ],
)
async def test_the_others_go_on_and_stay_alive(name: str, servers: int, tmp_path: Path) -> None:
    if reason := unavailable_reason():
        pytest.skip(reason)
    engine = shared_engine(name)
    with NamespaceNetwork(AGENTS, seed=1) as network:
        (port,) = re.findall(r"127\.0\.0\.1:(\d+)", str(engine.server.settings))
        cluster = network.cluster(
            tmp_path,
            clients=AGENTS - servers,
            config=CONFIG,
            server_arguments=(*engine.founding_arguments, name_argument()),
        )
        async with tunnels(network.hosts[:servers], int(port)):
            await asyncio.to_thread(drill, network, cluster)
