"""Scenarios that are written step by step. The first is the example in `contributing.md`."""

import pytest

from simulation.cluster.cluster import Cluster
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow


async def cut_all_power(cluster: Cluster) -> None:
    await cluster.put("/v1/kv/a", "1")
    for server in cluster.servers:
        server.crash(loses_power=True)
        server.start()
    assert (await cluster.read("/v1/kv/a?raw")).body == b"1"


@pytest.mark.simulated_cluster(seeds="0-2", engine="raft")
def test_a_key_survives_a_power_cut(simulated_cluster: Simulator) -> None:
    simulated_cluster.play(cut_all_power)


async def expect_five_servers(cluster: Cluster) -> None:
    assert len(cluster.servers) == 5, f"only {len(cluster.servers)} servers"


def test_a_script_that_fails_is_noticed(simulated_cluster: Simulator) -> None:
    with pytest.raises(AssertionError, match=r"(?s)only 3 servers.*replay: .*::expect_five"):
        simulated_cluster.play(expect_five_servers)
