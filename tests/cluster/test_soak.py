"""Memory, disk and the CPU time of a round level off under churn with ever new names.

The campaign lasts 30 minutes, and writes its samples and their plot to `build/soak`. The short form
ends before the limits are reached, so it checks only descriptors and threads: it notices a leak
of one per round.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.plugins.workers import IDLE_S
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import IS_LONG, SCALE, size
from support.runs.campaigns import REPOSITORY
from support.soak import churn, leaky_agent, small_limits
from support.soak.plot import plot
from support.soak.usage import Usage, cpu_s_of, growth, usages_of

pytestmark = pytest.mark.slow

SAMPLES = size(10, 90)
#: Rounds are counted, not minutes: a machine that cannot keep the pace must still reach the limits.
ROUNDS_PER_SAMPLE = 4
#: A round begins this often, so that the campaign takes about a third of a core. In the short form,
#: the plugins' workers that one sample starts have enough time to end before the next sample.
ROUND_S = 5 if IS_LONG else 1.5 * IDLE_S / ROUNDS_PER_SAMPLE
#: The measures that level off only when the limits are reached.
SLOW_MEASURES = {"memory_mib", "objects", "disk_mib", "round_cost"}
LEAKY = "client with a planted leak"


def soak(agents: Sequence[AgentProcess]) -> list[Sequence[Usage]]:
    """Run the load, and return the samples of each agent.

    The CPU time of equal work varies by half on a busy machine. So the agents are compared with a
    reference: this process, which does the same work in each round, and at the same moments.
    """
    rows = []
    rounds = 0
    failures = []
    for _ in range(SAMPLES):
        before_s = {agent: cpu_s_of(agent) for agent in agents}
        own_before_s = time.process_time()
        for _ in range(ROUNDS_PER_SAMPLE):
            next_round_s = time.monotonic() + ROUND_S
            try:
                churn.run_round(agents, rounds)
            except ApiError as error:
                failures.append(str(error))
            rounds += 1
            time.sleep(max(0, next_round_s - time.monotonic()))
        reference_s = time.process_time() - own_before_s
        costs = [(cpu_s_of(each) - before_s[each]) / reference_s for each in agents]
        row = usages_of(agents, costs)
        rows.append(row)
        cells = ("{:6.1f}/{:.0f}/{:.1f}/{:.2f}/{}/{}".format(*each) for each in row)
        print(f"{rounds:4} {reference_s:.2f}", *cells, flush=True)
    print(f"{len(failures)} rounds failed", *set(failures), sep="\n")
    assert len(failures) <= 1 + rounds / 100
    return list(zip(*rows, strict=True))


def save(samples: dict[str, Sequence[Usage]], minutes: float) -> None:
    directory = REPOSITORY / "build" / "soak"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "samples.json").write_text(json.dumps(samples))
    (directory / "soak.svg").write_text(plot(samples, minutes), encoding="utf-8")


@pytest.mark.timeout(4 * SAMPLES * ROUNDS_PER_SAMPLE * ROUND_S + 300)
def test_usage_levels_off_under_churn(tmp_path: Path) -> None:
    labels = ["leader", "follower 1", "follower 2", "client"]
    hosts = [Host(loopback_address(), prefix=small_limits.PREFIX) for _ in labels]
    if IS_LONG:
        labels.append(LEAKY)
        hosts.append(Host(loopback_address(), prefix=leaky_agent.PREFIX))
    config = {**small_limits.CONFIG, "acl": churn.ACL}
    with AgentCluster(tmp_path, clients=len(hosts) - 3, config=config, hosts=hosts) as cluster:
        client = cluster.clients[0].client
        wait_until(lambda: len(client.get("/v1/catalog/nodes").json()) == len(hosts), "all nodes")
        print(f"\nrounds, the reference's CPU seconds, then {'/'.join(Usage._fields)} of {labels}")
        agents = [cluster.leader(), *cluster.followers(), *cluster.clients]
        began_s = time.monotonic()
        samples = dict(zip(labels, soak(agents), strict=True))
    if IS_LONG:
        save(samples, (time.monotonic() - began_s) / 60)
    grown = {label: growth(series) for label, series in samples.items()}
    print("excessive growth:", grown)
    if SCALE >= 1:
        assert set(grown.pop(LEAKY)) == SLOW_MEASURES
        assert not any(grown.values()), grown
    else:
        assert all(set(each) <= SLOW_MEASURES for each in grown.values()), grown


def test_a_leak_is_growth_but_a_filling_cache_is_not() -> None:
    leaking = [Usage(at / 5, at * 200, at / 5, 1 + at / 50, at, at) for at in range(100)]
    assert set(growth(leaking)) == set(Usage._fields)
    assert not growth([leaking[min(at, 40 + at % 3)] for at in range(100)])
