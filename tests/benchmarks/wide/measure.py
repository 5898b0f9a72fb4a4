"""Runs the jobs of a world at one size. The programs run side by side, and take turns."""

import statistics
import time
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from http.client import HTTPException
from pathlib import Path

from dns.exception import DNSException

from benchmarks.agents import Bench, Fleet
from benchmarks.programs import Program
from benchmarks.results import Cost
from benchmarks.wide.jobs import FIRST, Job, World
from benchmarks.wide.site import Site

#: A job is repeated this often, unless it has taken `_ENOUGH_S` on the clock for each program.
_REPEATS = 10
_ENOUGH_S = 1.0

_FAILURES = OSError, RuntimeError, HTTPException, DNSException


@dataclass(frozen=True)
class Method:
    seed: int
    repeats_min: int
    profiles: Path | None  # the directory for the stacks of "ours"


def measure(
    world: World, size: int, programs: Mapping[str, Program], bench: Bench, method: Method
) -> Iterator[tuple[Job, dict[str, Cost]]]:
    """Yield each job with its cost in each program that has the feature, or with the `error`."""
    registries = {side for side, it in programs.items() if it.version().startswith("registry")}
    sides = [side for side in programs if side in registries or any(j.has_peer for j in world.jobs)]
    with ExitStack() as stack:
        fleets = [stack.enter_context(closing(Fleet(programs[side], bench))) for side in sides]

        def open_site(fleet: Fleet) -> Site | Cost:
            try:
                site = Site(world.scene(fleet), size, method.seed)
                fleet.others.callback(site.close)
                world.fill(site)
            except _FAILURES as error:
                return Cost(error=f"while preparing: {error}")
            return site

        with ThreadPoolExecutor() as pool:
            opened = dict(zip(sides, pool.map(open_site, fleets), strict=True))
        for job in world.jobs:
            able = {side: it for side, it in opened.items() if job.has_peer or side in registries}
            sites = {side: it for side, it in able.items() if isinstance(it, Site)}
            for side, site in sites.items():
                site.rng.seed(f"{method.seed} {job.name}")  # the same, whichever jobs ran before
                if method.profiles and side == "ours":
                    profile = method.profiles / f"{world.name_of(job)}.{size}"
                    site.side = replace(site.side, profile=profile)
            failed = {side: it for side, it in able.items() if isinstance(it, Cost)}
            yield job, failed | _take_turns(job, sites, method.repeats_min)


def _take_turns(job: Job, sites: Mapping[str, Site], repeats_min: int) -> dict[str, Cost]:
    """Repeat the job equally often in each program, and let another one begin each time."""
    trials = {side: _Trial(job, site) for side, site in sites.items()}
    order = deque(trials.values())
    for trial in order:
        trial.warm_up()
    with ExitStack() as stack:
        for site in sites.values():
            stack.enter_context(site.side.profiled())
        deadline = time.monotonic() + _ENOUGH_S * len(sites)
        for done in range(max(_REPEATS, repeats_min)):
            if done >= repeats_min and time.monotonic() > deadline:
                break
            for trial in order:
                trial.repeat()
            order.rotate()
    return {side: trial.cost() for side, trial in trials.items()}


@dataclass
class _Trial:
    """The repetitions of one job in one program. They end with the first failure."""

    job: Job
    site: Site
    writes_s: list[float] = field(default_factory=list)
    totals_s: list[float] = field(default_factory=list)
    waits_s: list[float] = field(default_factory=list)
    error: str = ""

    def warm_up(self) -> None:
        """Run the job once, which loads modules and opens connections."""
        with self._noting_failure():
            if self.job.kind != FIRST:  # that preparation is slow, and only outdates caches
                self.job.prepare(self.site)
            if self.job.write:
                self.job.write(self.site)
            self.job.run(self.site)
            self.site.forget_peak()

    def repeat(self) -> None:
        if self.error:
            return
        with self._noting_failure():
            self.job.prepare(self.site)
            start_s = written_s = self.site.settle()
            if self.job.write:
                self.job.write(self.site)
                written_s = self.site.settle()
            began = time.monotonic()
            self.job.run(self.site)
            self.waits_s.append(time.monotonic() - began)
            self.totals_s.append(self.site.settle() - start_s)
            self.writes_s.append(written_s - start_s)

    def cost(self) -> Cost:
        if self.error:
            return Cost(error=self.error)
        return Cost(
            cpu_ms=1000 * statistics.mean(self.totals_s),
            write_ms=1000 * statistics.mean(self.writes_s),
            peak_mib=self.site.peak_mib(),
            wait_ms=1000 * statistics.median(self.waits_s) if self.job.is_timed else 0,
            repeats=len(self.totals_s),
        )

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except _FAILURES as error:
            self.error = str(error) or repr(error)
            self.site.disconnect()  # a response may still be under way
