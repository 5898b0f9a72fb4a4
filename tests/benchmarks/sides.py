"""`Side`: the agents of one program in a scene, and the ways to load and measure them."""

import signal
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from benchmarks.agents import MASTER, Agent, Bench, Fleet, cpu_seconds, poll
from benchmarks.generator import Outcome, generate
from benchmarks.results import Figures

_SAMPLING = ["--format=raw", "--rate=150", "--nonblocking", "--gil", "--duration=120"]


@dataclass(frozen=True)
class Side:
    fleet: Fleet
    front: Agent  # gets the load
    back: Agent  # the leader; gets the preparations
    tokens: Sequence[str] = ()  # of the applications; empty without access control
    profile: Path | None = None  # py-spy writes its stacks to this path + ".AGENT.txt"
    prepared: dict[object, Any] = field(default_factory=dict)  # the outcomes of `data.once`

    @property
    def bench(self) -> Bench:
        return self.fleet.bench

    def generate(self, **job: Any) -> Outcome:
        """Run a job of the load generator, by default GET requests to `front`."""
        usual = {
            "mode": "http",
            "method": "GET",
            "addr": self.front.address,
            "conns": 32,
            "seconds": self.bench.seconds,
            "warm": 0.4,
            "tokens": self.tokens,
            "pids": self.fleet.pids(),
        }
        return generate(self.bench.generator, usual | job)

    def prepare(self, **job: Any) -> Outcome:
        """Run a job of writes, and wait until all servers have them. Raises RuntimeError."""
        tokens = [MASTER] if self.tokens else []
        usual = {"method": "PUT", "addr": self.back.address, "conns": 64, "tokens": tokens}
        outcome = self.generate(**usual | job)
        if outcome.errors:
            raise RuntimeError(f"while preparing: {outcome.error}")
        if len(servers := self.fleet.servers) > 1:  # stale reads may reach any of them
            self.back.put("/v1/kv/prepared", mark := uuid.uuid4().hex.encode())
            path = "/v1/kv/prepared?raw&stale"
            poll("the followers", lambda: all(each.get_bytes(path) == mark for each in servers))
        return outcome

    def load(self, **job: Any) -> Figures:
        """Measure a job of the load generator."""
        with self.profiled():
            return self.figures(self.generate(**job))

    def timed(self, action: Callable[[], object]) -> Figures:
        """Measure one operation that this process drives."""
        with self.profiled():
            before = {pid: cpu_seconds(pid) for pid in self.fleet.pids()}
            start = time.perf_counter()
            action()
            wall_s = time.perf_counter() - start
            used = [cpu_seconds(pid) - before.get(pid, 0) for pid in self.fleet.pids()]
        outcome = Outcome(ops=1, wall=wall_s, p99=wall_s * 1e3, cpu=used)
        return replace(self.figures(outcome), rate=None)

    def figures(self, outcome: Outcome) -> Figures:
        agents = self.fleet.agents
        used = outcome.cpu or []
        operations = outcome.ops
        error = f"{outcome.errors} errors: {outcome.error}" if outcome.errors else ""
        if not operations:
            return Figures(error=error or "no operation")
        names = [agent.name + " (leader)" * (agent is self.back) for agent in agents]
        names += self.fleet.databases
        shares = zip(names, used, strict=True) if len(names) == len(used) > 1 else ()
        return Figures(
            cpu_us=sum(used) / operations * 1e6,
            rate=operations / outcome.wall,
            p50_ms=outcome.p50,
            p99_ms=outcome.p99,
            rss_mib=sum(agent.rss_mib() for agent in agents),
            response_bytes=outcome.bytes / operations,
            cpu_us_by_agent={name: seconds / operations * 1e6 for name, seconds in shares},
            error=error,
        )

    @contextmanager
    def profiled(self) -> Iterator[None]:
        """Sample the stacks of all agents meanwhile, if there is a `profile`."""
        spies = [self._spy(agent) for agent in self.fleet.agents if self.profile]
        try:
            yield
        finally:
            for spy in spies:
                spy.send_signal(signal.SIGINT)
                spy.wait()

    def _spy(self, agent: Agent) -> subprocess.Popen[bytes]:
        options = [f"--pid={agent.pid}", f"--output={self.profile}.{agent.name}.txt", *_SAMPLING]
        quiet = subprocess.DEVNULL
        return subprocess.Popen(["py-spy", "record", *options], stdout=quiet, stderr=quiet)
