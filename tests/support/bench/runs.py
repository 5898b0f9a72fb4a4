"""One run of the benchmark: which program is measured when."""

from __future__ import annotations

import time
import traceback
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cached_property

from support.bench.agents import OURS, cluster
from support.bench.goals import ENGINE_GOALS, EngineGoal
from support.bench.hello import hello_server
from support.bench.lag import LagTrace, summarize
from support.bench.results import RATE, BenchRow
from support.bench.scale import ScaleRows
from support.bench.workloads import WORKLOADS, Round, Workload
from support.bench.wrk import run_wrk
from support.engines import missing

_HELLO_S = 1

#: A new agent still has work in this time, such as its first sync with the catalog.
_SETTLE_S = 3


@dataclass
class BenchRun:
    """`others` has the commands of other programs by label. Shared processes end with `stack`."""

    stack: ExitStack
    others: Mapping[str, Sequence[str]]
    rounds: int
    seconds: int
    scale: ScaleRows

    def measure(self, name: str) -> BenchRow:
        """Return a row of the table. A failure becomes a row, too, so that the run continues."""
        try:
            if name in ENGINE_GOALS:
                return self._on_engine(name, ENGINE_GOALS[name])
            if name in WORKLOADS:
                return self._compare(name, WORKLOADS[name])
            return self._idle_rows[name] if name.startswith("idle") else self.scale.measure(name)
        except Exception as problem:
            traceback.print_exc()
            return BenchRow(name, error=f"{type(problem).__name__}: {problem}")

    def _compare(self, name: str, workload: Workload) -> BenchRow:
        """The programs and hello take turns, so that a drift of the machine hits all of them."""
        traces: list[LagTrace] = []

        def figure(command: Sequence[str]) -> float:
            with cluster(command, workload.servers) as agents:
                return workload.measure(Round(agents, self.seconds, traces))

        ours, hello, working = [], [], dict(self.others)
        others: dict[str, list[float]] = {label: [] for label in self.others}
        for _ in range(self.rounds):
            ours.append(figure(OURS))
            if workload.unit == RATE:
                hello.append(run_wrk(self._hello_url, _HELLO_S).rate)
            for label in list(working):
                try:
                    others[label].append(figure(working[label]))
                except Exception:
                    traceback.print_exc()
                    others[label].clear()
                    del working[label]
        return BenchRow(name, workload.unit, ours, hello, others, summarize(traces))

    def _on_engine(self, name: str, goal: EngineGoal) -> BenchRow:
        """The engine and Raft take turns."""
        if reason := missing(goal.engine):
            return BenchRow(name, skipped=reason)
        workload = WORKLOADS[goal.workload]
        traces: list[LagTrace] = []
        ours, raft = [], []
        for _ in range(self.rounds):
            with cluster(OURS, workload.servers, goal.engine) as agents:
                ours.append(workload.measure(Round(agents, self.seconds, traces)))
            with cluster(OURS, workload.servers) as agents:
                raft.append(workload.measure(Round(agents, self.seconds, [])))
        return BenchRow(name, RATE, ours, raft=raft, lag=summarize(traces))

    @cached_property
    def _hello_url(self) -> str:
        url = self.stack.enter_context(hello_server())
        run_wrk(url, _HELLO_S)  # the first requests are slower, which would flatter us
        return url

    @cached_property
    def _idle_rows(self) -> dict[str, BenchRow]:
        """All programs idle together, for one long time: short rounds would miss slow timers."""
        seconds = 2 * self.rounds * self.seconds
        with ExitStack() as stack:
            commands = (OURS, *self.others.values())
            agents = [stack.enter_context(cluster(command))[0] for command in commands]
            time.sleep(_SETTLE_S)
            before = [(agent, agent.wake_ups(), agent.cpu_s()) for agent in agents]
            time.sleep(seconds)
            wake_ups = [
                sum(count - counts.get(thread, 0) for thread, count in agent.wake_ups().items())
                for agent, counts, _ in before
            ]
            percents = [(agent.cpu_s() - cpu_s) * 100 for agent, _, cpu_s in before]

        def row(name: str, unit: str, totals: Sequence[float]) -> BenchRow:
            ours, *theirs = ([total / seconds] for total in totals)
            others = dict(zip(self.others, theirs, strict=True))
            return BenchRow(name, unit, ours, others=others, detail=f"one server, for {seconds} s")

        rows = (row("idle_wake_ups", "/s", wake_ups), row("idle_cpu", "%", percents))
        return {each.name: each for each in rows}
