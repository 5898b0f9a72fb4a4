"""A server that is emptied again before it votes leaves neither a dead voter nor a dead learner."""

import asyncio

import pytest

from registry.raft.membership import voter_ids
from simulation.cluster.cluster import Cluster
from simulation.faults.disks import wipe
from simulation.faults.members import name_the_others
from support.fixtures.simulated import Simulator

pytestmark = pytest.mark.slow


async def empty_twice(cluster: Cluster) -> None:
    leader = cluster.leader()
    assert leader is not None
    emptied, third = (each for each in cluster.servers if each is not leader)

    async def learner_error() -> str:
        listed = [each.id for each in leader.driver.configuration.servers]
        return "" if emptied.has_consensus and emptied.driver.server_id in listed else "not added"

    async def voters_error() -> str:
        found = leader.driver.configuration
        ids = tuple(sorted(each.driver.server_id for each in cluster.servers))
        return "" if (voter_ids(found), len(found.servers)) == (ids, 3) else str(found)

    for _ in range(2):
        emptied.crash(loses_power=True)
        wipe(emptied)
        name_the_others(cluster, emptied)
        emptied.start()
        await cluster.within(60, "learner", learner_error)
        assert emptied.driver.server_id not in voter_ids(leader.driver.configuration)
    await cluster.within(20, "voters", voters_error)
    await asyncio.sleep(1)
    third.crash(loses_power=True)
    await cluster.put("/v1/kv/a", "1")


async def empty_twice_without_cleanup(cluster: Cluster) -> None:
    settings = '{"CleanupDeadServers": false, "LastContactThreshold": "200ms", '
    settings += '"MaxTrailingLogs": 250, "ServerStabilizationTime": "10s"}'
    await cluster.put("/v1/operator/autopilot/configuration", settings)
    await empty_twice(cluster)


@pytest.mark.parametrize("engine", ["raft", "postgres"])
def test_a_server_that_is_emptied_twice_leaves_three_voters(
    simulated_cluster: Simulator, engine: str
) -> None:
    simulated_cluster.play(empty_twice, engine=engine)
    simulated_cluster.play(empty_twice_without_cleanup, engine=engine)


def test_servers_are_emptied_again_under_load(simulated_cluster: Simulator) -> None:
    options = "--seeds 0-20 --seconds 10 --servers 3 --faults wiped_again"
    simulated_cluster.run(options, "--until", "learner wiped")
