"""Rows about the programs themselves: idle agents, and the start of agents and commands."""

import os
import subprocess
import time
from contextlib import closing
from dataclasses import replace

from benchmarks.agents import Config, Fleet, cpu_seconds
from benchmarks.results import Figures, median
from benchmarks.rows.row import Row
from benchmarks.sides import Side


def idle(*, servers: bool) -> Row:
    """Leave the servers, or the client agent, alone. An operation is one second."""

    def measure(side: Side) -> Figures:
        agents = [agent for agent in side.fleet.agents if agent.is_server == servers]
        pids = [agent.pid for agent in agents]
        span_s = side.bench.seconds * 2
        before = sum(map(cpu_seconds, pids))
        time.sleep(span_s)
        cpu_us = (sum(map(cpu_seconds, pids)) - before) / span_s * 1e6
        return Figures(cpu_us=cpu_us, rss_mib=sum(agent.rss_mib() for agent in agents))

    return Row(measure, lambda _: time.sleep(0 if servers else 2))  # the client has just joined


def agent_start() -> Row:
    """Start a client agent three times, each until a write through it succeeds."""
    return Row(
        lambda side: median([_start(side.fleet, {"retry_join": [side.back.ip]}) for _ in range(3)])
    )


def _start(fleet: Fleet, config: Config) -> Figures:
    start = time.perf_counter()
    agent = fleet.start(config)
    try:
        cpu_us = cpu_seconds(agent.ready().pid) * 1e6
        took_ms = (time.perf_counter() - start) * 1e3
        return Figures(cpu_us=cpu_us, p99_ms=took_ms, rss_mib=agent.rss_mib())
    finally:
        fleet.leave(agent)


def dev_start() -> Row:
    """Start `agent -dev` three times, each until a write succeeds."""

    def start(side: Side) -> Figures:
        with closing(Fleet(replace(side.fleet.program, arguments=("-dev",)), side.bench)) as fleet:
            return _start(fleet, {"data_dir": "", "performance": {}})

    return Row(lambda side: median([start(side) for _ in range(3)]))


def command_line() -> Row:
    """Run `kv get` nine times. Here the CPU time is the command's own."""
    return Row(
        lambda side: median([_kv_get(side) for _ in range(9)]),
        lambda side: side.front.put("/v1/kv/cli", b"hello"),
    )


def _kv_get(side: Side) -> Figures:
    program = side.fleet.program
    command = [*program.command, "kv", "get", f"-http-addr={side.front.address}", "cli"]
    start = time.perf_counter()
    with subprocess.Popen(command, env=program.environment, stdout=subprocess.PIPE) as process:
        assert process.stdout
        output = process.stdout.read()
        _, _, usage = os.wait4(process.pid, 0)
    return Figures(
        cpu_us=(usage.ru_utime + usage.ru_stime) * 1e6,
        p99_ms=(time.perf_counter() - start) * 1e3,
        error="" if output == b"hello\n" else f"wrong output: {output[:100]!r}",
    )
