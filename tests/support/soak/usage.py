"""Measures what an agent uses, and decides whether that has levelled off."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from registry.testing.process import AgentProcess

#: The share of a run in which the limits are being reached. It is not judged.
WARM_UP = 0.4


class Usage(NamedTuple):
    memory_mib: float
    objects: float  # Python's memory blocks, which show a small leak long before `memory_mib` does
    disk_mib: float
    round_cost: float  # the CPU time of a round, divided by that of the reference
    descriptors: float
    threads: float


def cpu_s_of(agent: AgentProcess) -> float:
    times = _process_of(agent).cpu_times()
    return float(times.user + times.system)


def memory_mib_of(agent: AgentProcess) -> float:
    """Return the resident memory of an agent and its helper processes."""
    process, total = _process_of(agent), 0
    for each in (process, *process.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # the script of a check has ended
            total += each.memory_info().rss
    return total / 2**20


def gauges_of(agent: AgentProcess) -> dict[str, float]:
    """Return the agent's gauges by name. Of a gauge with labels, that is any one series."""
    gauges = agent.client.get("/v1/agent/metrics").json()["Gauges"]
    return {each["Name"]: each["Value"] for each in gauges}


def usages_of(agents: Sequence[AgentProcess], round_costs: Sequence[float]) -> list[Usage]:
    # First, because a server's metrics run self-checks, which start plugin workers on all servers.
    threads = [_process_of(each).num_threads() for each in agents]
    return list(map(_usage_of, agents, round_costs, threads, strict=False))


def _usage_of(agent: AgentProcess, round_cost: float, threads: int) -> Usage:
    process = _process_of(agent)
    objects = gauges_of(agent)["consul.runtime.heap_objects"]
    memory = process.memory_info()
    return Usage(
        # Mapped files do not count: the kernel evicts their pages at will, which would hide a leak.
        memory_mib=(memory.rss - getattr(memory, "shared", 0)) / 2**20,
        objects=objects,
        disk_mib=_bytes_in(agent.data_dir) / 2**20,
        round_cost=round_cost,
        descriptors=process.num_fds(),
        threads=threads,
    )


def growth(samples: Sequence[Usage]) -> dict[str, float]:
    """Return each excessive growth between the first and the last third after the warm-up."""
    early, late = (Usage(*each) for each in early_and_late(samples))
    allowed = Usage(
        memory_mib=3,
        objects=5000,
        disk_mib=3,
        round_cost=early.round_cost / 5,
        descriptors=6,
        threads=10,  # a pool starts its next thread when calls first overlap, which can be late
    )
    return {
        name: after - before
        for name, before, after, limit in zip(Usage._fields, early, late, allowed, strict=True)
        if after - before > limit
    }


def early_and_late(samples: Sequence[Sequence[float]]) -> tuple[list[float], list[float]]:
    """Return the median of each measure in the first and in the last third after the warm-up."""
    judged = samples[int(len(samples) * WARM_UP) :]
    third = len(judged) // 3
    return _medians(judged[:third]), _medians(judged[-third:])


def _medians(samples: Sequence[Sequence[float]]) -> list[float]:
    return [median(values) for values in zip(*samples, strict=True)]


def _process_of(agent: AgentProcess) -> psutil.Process:
    agent.check_running()
    assert agent.process is not None
    return psutil.Process(agent.process.pid)


def _bytes_in(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # the agent removes files meanwhile
            total += path.stat().st_size
    return total
