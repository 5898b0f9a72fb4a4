"""Three long runs, which write their samples and their plots to `build/soak`.

In the first, memory, disk and the CPU time of a round level off under churn with ever new names.
It lasts 30 minutes. Its short form ends before the limits are reached, so it checks only
descriptors and threads: it notices a leak of one per round.

The second has the same churn, but much faster and with the default limits. It shows where a
server's memory ends. It lasts 50 minutes, or longer on a machine that cannot keep its pace.

The third is two hours of ordinary use (`support/soak/ordinary`). It needs whatever `make archive`
and the campaign `libraries` need.
"""

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from registry.client import ApiError
from registry.plugins.workers import IDLE_S
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import IS_LONG, SCALE, size
from support.runs.campaigns import REPOSITORY
from support.runs.seeds import seed_from
from support.soak import churn, leaky_agent, small_limits
from support.soak.ordinary.cluster import Cluster
from support.soak.ordinary.libraries import install_libraries, library_servers
from support.soak.ordinary.run import Footprint, Run
from support.soak.plot import Panel, plot
from support.soak.usage import (
    Usage,
    cpu_s_of,
    early_and_late,
    gauges_of,
    growth,
    memory_mib_of,
    usages_of,
)
from support.upgrades.archive import built_archive
from support.upgrades.versions import unpacked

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
CHURN_PANELS = (
    ("memory_mib", "Memory, MiB", 1),
    ("objects", "Python objects, thousands", 1000),
    ("disk_mib", "Data directory, MiB", 1),
    ("round_cost", "CPU time of a round, % of the reference", 0.01),
)

#: The warm-up must fill the caches, which takes 2,800 rounds, and then reach a full collection.
FAST_SAMPLES = size(10, 100)
FAST_ROUNDS_PER_SAMPLE = 90
#: The pace must be even: garbage in cycles waits for a full collection, so it grows with the pace.
FAST_ROUND_S = 1 / 3
FAST_PANELS = (*CHURN_PANELS[:3], ("descriptors", "File descriptors", 1))
#: The gauges of two caches, and their default limits. A run that fills neither shows no end.
CACHE_BYTES = {"consul.views.bytes": 128 << 20, "consul.http.cache.bytes": 32 << 20}
#: With full caches, a level server's memory swings by 7 MiB between two full collections.
FAST_GROWTH_MIB = 8

ORDINARY_S = size(600, 7200)
#: A shorter run has less time between its events, so that it still has each of them.
EVENT_EVERY_S = min(150, ORDINARY_S / 20)
#: `operations.md` tells operators to plan for this much.
PLANNED_MEMORY_MIB = 512
#: A leader has more threads and connections than a follower, and pools start threads on demand.
ALLOWED_GROWTH = {"threads": 8, "descriptors": 10, "children": 2}
#: A run could also pass because it has tried too little.
MUST_HAPPEN = {
    *("acknowledged writes", "last changes that all watches got", "DNS answers"),
    *("edits of service files", "broken service files", "failed script checks"),
    *("good releases", "bad releases", "rollbacks with a resume"),
    *("long locks", "jobs under a lock"),
}
ORDINARY_PANELS = (
    ("memory_mib", "Resident memory, MiB", 1),
    ("threads", "Threads", 1),
    ("descriptors", "File descriptors", 1),
    ("children", "Child processes", 1),
)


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
        print(f"{rounds:4} {reference_s:.2f}", *cells(row), flush=True)
    print(f"{len(failures)} rounds failed", *set(failures), sep="\n")
    assert len(failures) <= 1 + rounds / 100
    return list(zip(*rows, strict=True))


def cells(row: Sequence[Usage]) -> list[str]:
    return ["{:6.1f}/{:.0f}/{:.1f}/{:.2f}/{}/{}".format(*each) for each in row]


def save(
    name: str, samples: Mapping[str, Sequence], panels: Sequence[Panel], minutes: float
) -> None:
    directory = REPOSITORY / "build" / "soak"
    directory.mkdir(parents=True, exist_ok=True)
    (directory / f"{name}.json").write_text(json.dumps(samples))
    (directory / f"{name}.svg").write_text(plot(samples, panels, minutes), encoding="utf-8")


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
        save("soak", samples, CHURN_PANELS, (time.monotonic() - began_s) / 60)
    grown = {label: growth(series) for label, series in samples.items()}
    print("excessive growth:", grown)
    if SCALE >= 1:
        assert set(grown.pop(LEAKY)) == SLOW_MEASURES
        assert not any(grown.values()), grown
    else:
        assert all(set(each) <= SLOW_MEASURES for each in grown.values()), grown


@pytest.mark.campaign
@pytest.mark.timeout(2 * FAST_SAMPLES * FAST_ROUNDS_PER_SAMPLE * FAST_ROUND_S + 300)
def test_memory_ends_with_the_default_limits(tmp_path: Path) -> None:
    with AgentCluster(tmp_path, servers=1, clients=1, config={"acl": churn.ACL}) as cluster:
        server, client = cluster.agents
        wait_until(lambda: len(client.client.get("/v1/catalog/nodes").json()) == 2, "all nodes")
        callers = [server, server, server, client]
        print(f"\njobs, the server's resident MiB, then {'/'.join(Usage._fields)} of both agents")
        rows, resident_mib, gauges, rounds = [], [], [], 0
        began_s = time.monotonic()
        for _ in range(FAST_SAMPLES):
            for _ in range(FAST_ROUNDS_PER_SAMPLE):
                next_round_s = time.monotonic() + FAST_ROUND_S
                churn.run_round(callers, rounds)
                rounds += 1
                time.sleep(max(0, next_round_s - time.monotonic()))
            rows.append(usages_of(cluster.agents, [0, 0]))
            resident_mib.append(memory_mib_of(server))
            gauges.append(gauges_of(server))
            print(f"{rounds * len(callers):6} {resident_mib[-1]:.0f}", *cells(rows[-1]), flush=True)
    samples = dict(zip(("server", "client"), zip(*rows, strict=True), strict=True))
    save("default-limits", samples, FAST_PANELS, (time.monotonic() - began_s) / 60)
    # The highest sample counts, because an agent may empty its response cache at any time.
    filled = {name: max(each[name] for each in gauges) for name in CACHE_BYTES}
    print(f"at most {max(resident_mib):.0f} MiB", filled)
    assert max(resident_mib) < PLANNED_MEMORY_MIB
    if SCALE >= 1:
        assert all(filled[name] > 0.4 * limit for name, limit in CACHE_BYTES.items())
        # With these limits, objects and the disk swing between full collections and compactions,
        # by far more than a leak would add. The run with small limits judges them.
        grown = growth(samples["server"])
        assert grown.pop("memory_mib", 0) < FAST_GROWTH_MIB
        assert grown.keys() <= {"objects", "disk_mib"}


def test_a_leak_is_growth_but_a_filling_cache_is_not() -> None:
    leaking = [Usage(at / 5, at * 200, at / 5, 1 + at / 50, at, at) for at in range(100)]
    assert set(growth(leaking)) == set(Usage._fields)
    assert not growth([leaking[min(at, 40 + at % 3)] for at in range(100)])


@pytest.mark.campaign
@pytest.mark.timeout(ORDINARY_S + 3600)
def test_ordinary_use_for_hours(tmp_path: Path) -> None:
    seed = seed_from("SOAK_SEED")
    print(f"\nSOAK_SEED={seed}; the logs are in {tmp_path}")
    build = unpacked(built_archive(tmp_path / "dist"), tmp_path / "opt").site
    install_libraries(build)
    with (
        library_servers(tmp_path / "servers") as targets,
        closing(Cluster(tmp_path, build / "bin/registry")) as cluster,
    ):
        run = Run(cluster, targets, seed)
        began_s = time.monotonic()
        run.run(ORDINARY_S, EVENT_EVERY_S)
        save("long-run", run.samples, ORDINARY_PANELS, (time.monotonic() - began_s) / 60)
    print(*(f"{count:7} {what}" for what, count in sorted(cluster.counts.items())), sep="\n")
    for host, series in run.samples.items():
        peak_mib = max(each.memory_mib for each in series)
        early, late = (Footprint(*each) for each in early_and_late(series))
        print(f"{host}: at most {peak_mib:.0f} MiB; from {early} to {late}")
        if peak_mib > PLANNED_MEMORY_MIB:
            run.findings.append(f"{host} has used {peak_mib:.0f} MiB")
        for name, limit in ALLOWED_GROWTH.items():
            if getattr(late, name) - getattr(early, name) > limit:
                run.findings.append(f"the {name} of {host} have grown")
    assert not run.findings
    assert not MUST_HAPPEN - set(cluster.counts)
