"""Runs the jobs of a world on one program at one size, and takes their CPU time and memory."""

import json
import os
import random
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from itertools import batched, count
from pathlib import Path
from typing import IO, Any, NamedTuple

from benchmarks import scenes
from benchmarks.agents import MASTER, Bench, Fleet, cpu_seconds
from benchmarks.programs import Program
from benchmarks.results import Cost
from benchmarks.sides import Side

#: A job is repeated this often, or until it has used `_ENOUGH_S` of CPU time.
_REPEATS = 12
_ENOUGH_S = 1.0

#: The pause after a job, in which the agents do the work that they have put off.
_SETTLING_S = 0.02

#: The exit statuses of a command that has judged health: good, a warning, critical.
JUDGED = (0, 2, 3)


@dataclass
class Site:
    """The running agents of a world. Its jobs use them only as a user would."""

    side: Side
    size: int
    rng: random.Random
    #: The CPU time of the commands and clients that the running job has used.
    caller_s: float = 0

    def __post_init__(self) -> None:
        self.turns = count(1)
        self.directory = self.side.front.directory
        self._followers: list[subprocess.Popen[bytes]] = []

    def start(self, *arguments: str) -> None:
        """Start a program that runs until the world ends. Its CPU time counts for each job."""
        with (self.directory / "followers.log").open("ab") as log:
            self._followers.append(self._spawn(arguments, log))

    def cpu_seconds(self) -> float:
        pids = *self.side.fleet.pids(), *(process.pid for process in self._followers)
        return sum(map(cpu_seconds, pids))

    def close(self) -> None:
        for process in self._followers:
            process.kill()
            process.wait()

    def get(self, path: str, least: int = 1) -> None:
        """Read a path, and check that the answer has at least this many items."""
        if (found := len(self.side.front.get(path))) < least:
            raise RuntimeError(f"GET {path} has {found} items, not {least}")

    def put(self, path: str, body: object = b"") -> Any:
        return json.loads(self.side.front.put(path, body) or "null")

    def transact(self, operations: Iterable[object]) -> None:
        for batch in batched(operations, 60, strict=False):
            self.side.back.put("/v1/txn", batch)

    def text(self, length: int) -> str:
        return self.rng.randbytes(length // 2).hex()

    def command(self, *words: object, statuses: Sequence[int] = (0,)) -> None:
        self._run([*self.side.fleet.program.command, *map(str, words)], statuses)

    def python(self, source: str) -> None:
        """Run a program that uses the Python client of this environment."""
        self._run([sys.executable, "-P", "-c", source], (0,))

    def _spawn(self, arguments: Sequence[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        environment = {**self.side.fleet.program.environment, "CHECKPOINT_DISABLE": "1"}
        environment["CONSUL_HTTP_ADDR"] = self.side.front.address
        environment["XDG_CACHE_HOME"] = environment["XDG_STATE_HOME"] = str(self.directory)
        if self.side.tokens:
            environment["CONSUL_HTTP_TOKEN"] = MASTER
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        return subprocess.Popen(arguments, env=environment, cwd=self.directory, **streams)

    def _run(self, arguments: list[str], statuses: Sequence[int]) -> None:
        with (self.directory / "output").open("w+b") as output:
            process = self._spawn(arguments, output)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode not in statuses:
            raise RuntimeError((self.directory / "output").read_text(errors="replace")[-200:])
        self.caller_s += usage.ru_utime + usage.ru_stime


class Job(NamedTuple):
    name: str
    interface: str  # HTTP, command, DNS, directory, Python or plugin
    run: Callable[[Site], object]
    #: Runs before each repetition and is not counted, such as a write that outdates caches.
    before: Callable[[Site], object] = lambda site: None
    has_peer: bool = True
    is_timed: bool = False  # whether the report also has the time that a user waits


class World(NamedTuple):
    name: str
    unit: str  # what the size counts
    size: int  # the usual one
    fill: Callable[[Site], object]
    jobs: Sequence[Job]
    scene: Callable[[Fleet], Side] = scenes.one_server

    def name_of(self, job: Job) -> str:
        return f"{self.name}.{job.name}"


def measure(
    world: World, program: Program, bench: Bench, size: int, seed: int, profiles: Path | None
) -> dict[str, Cost]:
    """Return the cost of each job that the program can do. A job that fails has an `error`."""
    is_ours = program.version().startswith("registry")
    jobs = {world.name_of(job): job for job in world.jobs if is_ours or job.has_peer}
    if not jobs:
        return {}
    with closing(Fleet(program, bench)) as fleet, ExitStack() as stack:
        try:
            site = stack.enter_context(closing(Site(world.scene(fleet), size, random.Random(seed))))
            world.fill(site)
        except (OSError, RuntimeError) as error:
            return dict.fromkeys(jobs, Cost(error=f"while preparing: {error}"))
        costs = {}
        for name, job in jobs.items():
            site.side = replace(site.side, profile=profiles and profiles / f"{name}.{size}")
            try:
                costs[name] = _cost(site, job)
            except (OSError, RuntimeError) as error:
                costs[name] = Cost(error=str(error))
        return costs


def _cost(site: Site, job: Job) -> Cost:
    fleet = site.side.fleet
    job.before(site)
    job.run(site)  # the first run loads modules
    statuses = [Path(f"/proc/{pid}/status") for agent in fleet.agents for pid in agent.pids()]
    for each in statuses:
        with suppress(OSError):
            each.with_name("clear_refs").write_text("5")  # forgets the peak
    times: list[float] = []
    waits: list[float] = []
    with site.side.profiled():
        while len(times) < _REPEATS and (len(times) < 2 or sum(times) < _ENOUGH_S):
            job.before(site)
            time.sleep(_SETTLING_S)
            site.caller_s = -site.cpu_seconds()
            began_s = time.monotonic()
            job.run(site)
            waits.append(time.monotonic() - began_s)
            time.sleep(_SETTLING_S)
            times.append(site.caller_s + site.cpu_seconds())
    wait_ms = 1000 * statistics.median(waits) if job.is_timed else 0
    return Cost(1000 * statistics.mean(times), max(map(_peak_mib, statuses)), wait_ms=wait_ms)


def _peak_mib(status: Path) -> float:
    with suppress(OSError):
        return sum(map(int, re.findall(r"VmHWM:\s+(\d+)", status.read_text()))) / 1024
    return 0
