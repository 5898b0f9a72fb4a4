"""Measure how fast a cluster of real agents starts, and how a lost agent affects its clients.

The load is on three servers and a client agent, from HTTP writers that switch to another agent
after an error. `REGISTRY_FAILOVER_SEED` replays the moments of the kills.
`REGISTRY_FAILOVER_MULTIPLIER` is the `raft_multiplier` of the load tests; the default is that of an
agent.
"""

import asyncio
import os
import random
import statistics
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import pytest

from registry.testing.agent_cluster import AgentCluster, alive_seen_by
from registry.testing.process import AgentProcess, wait_until
from support.loads.kv_load import KvLoad
from support.log_engines.chosen_engine import CHOSEN, ClusterOnChosenEngine
from support.runs.campaign import assert_in_time, size
from support.runs.seeds import seed_from

KILLS = size(2, 50)
RESTARTS = size(1, 10)
MULTIPLIER = int(os.environ.get("REGISTRY_FAILOVER_MULTIPLIER", "5"))
SEED = seed_from("REGISTRY_FAILOVER_SEED")
WRITERS = 64

Say = Callable[[str], None]

#: Time limits in seconds.
MEMBERS_AGREE_MAX = 5.0
ELECTION_MAX = 3.0
NEXT_WRITE_MAX = 5.0
NEXT_WRITE_MEDIAN_MAX = 1.5 if CHOSEN == "raft" else 2.5  # a claim in an engine lasts 2 s
#: With fewer kills than this, the median depends more on the machine than on the cluster.
KILLS_FOR_MEDIAN = 10
#: Time limit of a client's request, including all retries.
REQUEST_MAX = 10.0


@pytest.fixture
def say(capsys: pytest.CaptureFixture[str]) -> Say:
    """Return a function that prints a line even if the test passes."""

    def say(text: str) -> None:
        with capsys.disabled():
            print(f"\n{text}", flush=True)

    return say


pytestmark = [
    pytest.mark.slow,
    pytest.mark.cluster(
        kind=ClusterOnChosenEngine,
        clients=1,
        config={"performance": {"raft_multiplier": MULTIPLIER}},
    ),
]


def test_four_agents_quickly_agree_on_the_members(tmp_path: Path, say: Say) -> None:
    took = _members_agree_after(tmp_path)
    say(f"start: four agents agree on the members after {took:.2f} s")
    assert_in_time(took, MEMBERS_AGREE_MAX, "agreement")


def test_three_servers_quickly_elect_a_leader(tmp_path: Path, say: Say) -> None:
    took = _leader_elected_after(tmp_path)
    say(f"start: a leader {took:.2f} s after the third server's join")
    assert_in_time(took, ELECTION_MAX, "the election")


def _members_agree_after(root: Path) -> float:
    cluster = ClusterOnChosenEngine(root, clients=1)
    try:
        cluster.start(wait=False)
        started = time.monotonic()
        names = {agent.name for agent in cluster.agents}
        wait_until(
            lambda: all(alive_seen_by(agent) == names for agent in cluster.agents),
            "four agents that see each other alive",
        )
        return time.monotonic() - started
    finally:
        cluster.kill()


def _leader_elected_after(root: Path) -> float:
    cluster = ClusterOnChosenEngine(root)
    *first, third = cluster.servers
    try:
        for server in first:
            server.start(wait=False)
        wait_until(lambda: all(len(alive_seen_by(each)) == 2 for each in first), "two that joined")
        assert cluster.leader_now() is None
        third.start(wait=False)
        wait_until(lambda: len(alive_seen_by(first[0])) == 3, "the third one's join")
        joined = time.monotonic()
        cluster.leader()
        return time.monotonic() - joined
    finally:
        cluster.kill()


@pytest.mark.timeout(90 + 20 * KILLS)
async def test_writes_continue_after_a_leader_is_killed(cluster: AgentCluster, say: Say) -> None:
    """Only writes sent after the leader's death count, not responses from its last moments."""
    rng = random.Random(SEED)
    load = _load(cluster, "kill/")
    next_write = []
    every_writer = []
    async with load.running():
        for _ in range(KILLS):
            await asyncio.sleep(rng.uniform(0.3, 1.3))  # the random delay itself
            leader = await asyncio.to_thread(cluster.leader)
            began = time.monotonic()
            await asyncio.to_thread(leader.kill)
            acknowledged = await _all_write_again(load, time.monotonic())
            next_write.append(min(acknowledged) - began)
            every_writer.append(max(acknowledged) - began)
            await asyncio.to_thread(cluster.start)
            load.spread()
    lost = await load.lost()
    say(
        f"failover: {KILLS} leaders killed, {load.total} writes of {WRITERS} writers acknowledged, "
        f"{len(lost)} lost; next write after {statistics.median(next_write):.2f} s (median), "
        f"{max(next_write):.2f} s (most); every writer wrote again after "
        f"{statistics.median(every_writer):.2f} s (median), {max(every_writer):.2f} s (most); "
        f"at most {load.tries_max()} tries; seed {SEED}"
    )
    assert not lost, f"acknowledged and lost: {lost}, seed {SEED}"
    assert min(len(writer.writes) for writer in load.writers) > KILLS
    assert sum(writer.reads for writer in load.writers) > KILLS * WRITERS
    assert_in_time(max(next_write), NEXT_WRITE_MAX, "the next write")
    assert KILLS < KILLS_FOR_MEDIAN or statistics.median(next_write) < NEXT_WRITE_MEDIAN_MAX


@pytest.mark.timeout(90 + 60 * RESTARTS)
async def test_a_rolling_restart_costs_clients_at_most_a_retry(
    cluster: AgentCluster, say: Say
) -> None:
    """Agents get SIGUSR2, as from `systemctl restart`: servers remain members, client agents leave.

    A leader transfers its leadership first, so no request has to wait for an election timeout.
    """
    load = _load(cluster, "rolling/", limit_s=REQUEST_MAX)
    pauses: list[float] = []
    async with load.running():
        for _ in range(RESTARTS):
            leader = await asyncio.to_thread(cluster.leader)
            # The order varies, so the leader is not always the first one.
            for agent in (*cluster.followers(), *cluster.clients, leader):
                was_leader = agent is await asyncio.to_thread(cluster.leader)
                began = time.monotonic()
                assert await asyncio.to_thread(agent.stop_for_restart) == 0
                if was_leader:
                    await _all_write_again(load, time.monotonic())
                    pauses.append(_longest_pause(load, began))
                await asyncio.to_thread(cluster.start)
                load.spread()
    lost = await load.lost()
    retried = [write for writer in load.writers for write in writer.writes if write.tries > 1]
    say(
        f"rolling restart: each agent {RESTARTS} times, {load.total} writes acknowledged, "
        f"{len(retried)} of them at a second try or later, at most at try {load.tries_max()}; "
        f"no write acknowledged for {max(pauses):.2f} s at most while a leader stopped"
    )
    assert not lost, f"acknowledged and lost: {lost}"
    assert load.tries_max() <= len(cluster.agents)
    handed_over = sum(_handed_over(server) for server in cluster.servers)
    assert handed_over >= len(pauses)


def _load(cluster: AgentCluster, prefix: str, *, limit_s: float = 20.0) -> KvLoad:
    addresses = [agent.http_address for agent in cluster.agents]
    return KvLoad(addresses, writers=WRITERS, prefix=prefix, limit_s=limit_s)


async def _all_write_again(load: KvLoad, moment: float) -> list[float]:
    """Return when each writer's first write after `moment` was acknowledged."""
    async with asyncio.timeout(30):
        while True:
            found = [at for at in load.first_after(moment) if at is not None]
            if len(found) == len(load.writers):
                return found
            await asyncio.sleep(0.02)


def _longest_pause(load: KvLoad, moment: float) -> float:
    """Return the longest time after `moment` without an acknowledged write."""
    times = sorted(
        write.at for writer in load.writers for write in writer.writes if write.at > moment
    )
    return max(after - before for before, after in pairwise([moment, *times]))


def _handed_over(server: AgentProcess) -> int:
    return server.log_path.read_text(errors="replace").count("leadership transferred")
