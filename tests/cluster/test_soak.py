"""Memory, descriptors and threads stay flat under a steady load over a bounded set of data.

Its campaign lasts 30 minutes. The short form ends
before the caches are full, so it checks only descriptors and threads.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import NamedTuple

import dns.message
import dns.query
import psutil
import pytest

from registry.client import ApiError
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import size

pytestmark = pytest.mark.slow

SECONDS = size(5, 1800)
SAMPLES = max(10, int(SECONDS / 10))
CYCLE_S = 0.1
#: The share of the run that is not judged. In the long form, the first tombstones expire in it.
WARM_UP = 0.55
CACHES_FULL_AFTER_S = 600
CONFIG = {
    "storage_cache_mb": 4,
    "raft_snapshot_threshold": 1024,
    "raft_trailing_logs": 512,
    "performance": {"raft_multiplier": 5},  # a busy machine must not cause elections
}


class Usage(NamedTuple):
    memory_mib: float
    descriptors: float
    threads: float


GROWTH_MAX = Usage(memory_mib=3, descriptors=6, threads=2)


def usage_of(agent: AgentProcess) -> Usage:
    agent.check_running()
    assert agent.process is not None
    process = psutil.Process(agent.process.pid)
    return Usage(process.memory_info().rss / 2**20, process.num_fds(), process.num_threads())


def growth(samples: Sequence[Usage]) -> dict[str, float]:
    """Return each excessive growth between the first and the last third after the warm-up."""
    judged = samples[int(len(samples) * WARM_UP) :]
    third = len(judged) // 3
    return {
        name: grown
        for name, limit, *values in zip(Usage._fields, GROWTH_MAX, *judged, strict=True)
        if (grown := median(values[-third:]) - median(values[:third])) > limit
    }


def cycle(agents: Sequence[AgentProcess], rng: random.Random, threads: ThreadPoolExecutor) -> None:
    """Use each feature once. Each request opens a new connection."""
    agent, other = rng.sample(agents, 2)
    client = agent.client
    key = f"soak/{rng.randrange(200)}"
    value = rng.randbytes(4096)
    index = other.client.get(f"/v1/kv/{key}", accept=(200, 404)).index
    watch = threads.submit(
        other.client.get, f"/v1/kv/{key}", {"index": index, "wait": "30s"}, accept=(200, 404)
    )
    client.kv_put(key, value)
    assert watch.result().index > index
    assert other.client.kv_get(key) == value

    # A watch of a key that never exists must leave nothing behind.
    client.get(f"/v1/kv/absent/{rng.random()}", {"index": 1 << 40, "wait": "1ms"}, accept=(404,))

    lock = f"/v1/kv/locks/{rng.randrange(50)}"
    session = client.put("/v1/session/create", json_body={"TTL": "30s", "LockDelay": "1ms"}).json()
    client.put(lock, {"acquire": session["ID"]})
    client.put(f"/v1/session/renew/{session['ID']}")
    client.put(f"/v1/session/destroy/{session['ID']}")
    client.delete(lock)

    instance = f"web{rng.randrange(10)}"
    service = {"ID": instance, "Name": "web", "Check": {"TTL": "20s", "Status": "passing"}}
    client.put("/v1/agent/service/register", json_body=service)
    other.client.get("/v1/health/service/web")
    question = dns.message.make_query("web.service.consul.", "A")
    ask = dns.query.udp if rng.random() < 0.5 else dns.query.tcp
    ask(question, other.address, timeout=30, port=other.ports["dns"])
    if rng.random() < 0.5:
        client.put(f"/v1/agent/service/deregister/{instance}")


@pytest.mark.timeout(SECONDS + 300)
def test_a_steady_load_leaves_usage_flat(tmp_path: Path) -> None:
    rng = random.Random(0)
    cycles = 0
    failures = []
    cluster = AgentCluster(tmp_path, clients=1, config=CONFIG)
    samples: dict[str, list[Usage]] = {agent.name: [] for agent in cluster.agents}
    with cluster, ThreadPoolExecutor(4) as threads:
        client = cluster.clients[0].client
        wait_until(lambda: len(client.get("/v1/catalog/nodes").json()) == 4, "all nodes")
        print("\ncycles, then MiB/descriptors/threads of", *samples)
        for _ in range(SAMPLES):
            sample_at = time.monotonic() + SECONDS / SAMPLES
            while (began_s := time.monotonic()) < sample_at:
                try:
                    cycle(cluster.agents, rng, threads)
                    cycles += 1
                except ApiError as error:
                    failures.append(str(error))
                time.sleep(max(0, began_s + CYCLE_S - time.monotonic()))
            for agent in cluster.agents:
                samples[agent.name].append(usage_of(agent))
            row = ("{:7.1f}/{}/{}".format(*each[-1]) for each in samples.values())
            print(f"{cycles:6}", *row, flush=True)
    print(f"{len(failures)} cycles failed", *set(failures), sep="\n")
    assert len(failures) <= 1 + cycles / 100
    for name, series in samples.items():
        grown = growth(series)
        if SECONDS * WARM_UP < CACHES_FULL_AFTER_S:
            grown.pop("memory_mib", None)
        assert not grown, f"{name} has grown"


def test_a_leak_is_growth_but_a_filling_cache_is_not() -> None:
    assert set(growth([Usage(at / 5, at, at) for at in range(100)])) == set(Usage._fields)
    assert not growth([Usage(min(at, 50), 30 + at % 3, 9) for at in range(100)])
