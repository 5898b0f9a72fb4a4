"""One run: start a cluster, break it under load, let it heal, and judge it."""

import asyncio
import gc
import json
import logging
import random
import runpy
import sys
import warnings
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

from registry.runtime.tasks import is_set_within
from simulation.checks import CHECKS
from simulation.checks.invariants import Invariants
from simulation.checks.recovery import Recovery
from simulation.cluster.cluster import Cluster
from simulation.cluster.engine import ENGINES
from simulation.discovery.run import DiscoveryRun
from simulation.faults import FAULTS, Fault
from simulation.faults.disks import empty_moved_copies
from simulation.faults.drills import DRILLS, ENGINE_DRILLS, NAMED_DRILLS
from simulation.faults.members import rolling_upgrade
from simulation.faults.starts import STARTS, plain_start
from simulation.fleets.on_state import StateSite
from simulation.procedures import run_procedures
from simulation.workloads import WORKLOADS
from simulation.workloads.backups import Backups
from simulation.workloads.base import Workload
from simulation.workloads.releases import Releases
from simulation.workloads.rollouts import Rollouts
from simulation.world.forks import in_fork
from simulation.world.process import running
from simulation.world.scheduler import Scheduler
from simulation.world.substitutes import substituted
from support.runs.safety_rules import without

#: Steps of the workloads around each fault and election. Steps at quiet times find little.
_BURST_STEPS = 4

#: With its default timing, gossip takes a third of a run's CPU time.
_CHEAP_GOSSIP = {
    "gossip_lan": {"probe_interval": "3s", "gossip_interval": "1s", "retransmit_mult": 2},
    "disable_coordinates": True,
}

#: All waits of faults and checks have limits; this one ends a run in which a limit is missing.
_OVERTIME_S = 1000

#: The start of many agents costs more than a fault. So this many seeds of discovery share one.
_SEEDS_PER_START = 20


@dataclass(frozen=True)
class Options:
    """The seed chooses each value that is empty. The names are those of the command line."""

    seconds: int = 60
    servers: int = 0
    clients: int = 0
    engine: str = ""
    restores: str = ""
    drills: str = ""
    fleet: str = ""
    script: str = ""
    keys: str = ""
    faults: tuple[str, ...] = ()
    steps: tuple[str, ...] = ()
    without: tuple[str, ...] = ()
    logs: str = ""


@dataclass(frozen=True)
class Outcome:
    seed: int
    failure: str  # "rule: details", or ""
    digest: str
    counts: Counter[str]


def _server_keys(rng: random.Random, options: Options) -> dict[str, Any]:
    keys: dict[str, Any] = {
        "log_engine": options.engine or rng.choice(("raft", "raft", *ENGINES)),
        "performance": {"raft_multiplier": rng.choices((1, 2, 3, 5), (1, 1, 2, 6))[0]},
        "ports": {"serf_wan": -1},
    }
    if rng.random() < 0.7:
        keys |= {"raft_snapshot_threshold": 8, "raft_trailing_logs": 2}
        keys["raft_snapshot_interval"] = "1s"
    return keys


def _has_restores(scheduler: Scheduler, options: Options) -> bool:
    if options.restores or options.faults or options.drills:
        return options.restores == "yes"
    return scheduler.rng("restores").random() < 0.1


def _workloads(cluster: Cluster, options: Options) -> list[Workload]:
    kinds = [] if options.fleet else WORKLOADS
    if cluster.has_restores:
        kinds = [Backups, *(each for each in kinds if each.survives_restores)]
    is_plain = options.seconds >= Options.seconds and not (options.faults or options.drills)
    if not (options.fleet or (is_plain and cluster.scheduler.rng("rollouts").random() < 0.2)):
        return [each(cluster) for each in kinds]
    # `Releases` expects that all releases are its own.
    rollouts = Rollouts(cluster, size_max=20 if options.fleet else 8)
    return [rollouts, *(each(cluster) for each in kinds if each is not Releases)]


class Scenario:
    def __init__(self, scheduler: Scheduler, options: Options) -> None:
        self._options = options
        self._scheduler = scheduler
        self._rng = rng = scheduler.rng("scenario")
        servers = options.servers or rng.choices((1, 2, 3, 5), (1, 1, 16, 2))[0]
        keys = _server_keys(rng, options)
        self.cluster = cluster = Cluster(scheduler, servers, keys, options.clients or 1)
        if rng.random() < 0.85:
            for agent in cluster.agents:
                agent.keys |= _CHEAP_GOSSIP
        for agent in cluster.agents:
            agent.keys |= json.loads(options.keys or "{}")
        cluster.checks += [check(cluster) for check in CHECKS]
        cluster.has_restores = _has_restores(scheduler, options)
        self._workloads = _workloads(cluster, options)
        # With few kinds of faults, the same ones meet more often (Groce et al., "Swarm testing").
        named = [fault for fault in FAULTS if fault.__name__ in options.faults]
        self._faults = named or rng.sample(list(FAULTS), rng.randint(4, len(FAULTS)))
        scheduler.note("runs", f"{servers} servers with {keys}")

    async def run(self) -> None:
        cluster = self.cluster
        await self._choose_start()(cluster)
        await Recovery(cluster).verify()
        for workload in self._workloads:
            await workload.prepare()
        watchers = [cluster.tester.spawn(check.watch()) for check in cluster.checks]
        async with asyncio.TaskGroup() as group:
            sources = [group.create_task(each(group)) for each in (self._load, self._break)]
            group.create_task(rolling_upgrade(cluster, self._options.seconds))
            await asyncio.sleep(self._options.seconds)
            for source in sources:
                source.cancel()
        empty_moved_copies(cluster)
        cluster.note("healed")
        for watcher in watchers:
            watcher.cancel()
        for check in cluster.checks:
            await check.verify()
        for workload in self._workloads:
            await workload.verify()
        if drills := self._drills():
            await self._rng.choice(drills)(cluster)
        self._scheduler.has_ended = True

    async def play(self, script: Fault) -> None:
        """Run a test's own steps in place of the random faults and load."""
        await (self._choose_start() if self._options.faults else plain_start)(self.cluster)
        await Recovery(self.cluster).verify()
        await script(self.cluster)
        await Invariants(self.cluster).verify()
        self._scheduler.has_ended = True

    def _drills(self) -> Sequence[Fault]:
        """The drills of which one ends this run."""
        if self._options.drills == "engine":
            return ENGINE_DRILLS
        if named := self._options.faults:
            return [each for each in NAMED_DRILLS if each.__name__ in named]
        # A restore with an unknown outcome could still undo the writes of a drill.
        return DRILLS if not self.cluster.has_restores and self._rng.random() < 0.1 else ()

    def _choose_start(self) -> Fault:
        if named := self._options.faults:
            return next((each for each in STARTS if each.__name__ in named), plain_start)
        return self._rng.choices(list(STARTS), list(STARTS.values()))[0]

    async def _load(self, group: asyncio.TaskGroup) -> None:
        stirred = self.cluster.stirred
        rng = self._scheduler.rng("load")
        weights = [each.weight for each in self._workloads]
        while True:
            steps = _BURST_STEPS if await is_set_within(stirred, rng.uniform(0, 5)) else 1
            stirred.clear()
            for workload in rng.choices(self._workloads, weights, k=steps):
                group.create_task(workload.step())
                await asyncio.sleep(rng.random() * rng.choice((0.002, 0.02, 0.2)))

    async def _break(self, group: asyncio.TaskGroup) -> None:
        rng = self._rng
        weights = [FAULTS[fault] for fault in self._faults]
        while True:
            await asyncio.sleep(rng.expovariate(1 / 6) % self._options.seconds)
            self.cluster.stirred.set()
            # Faults come milliseconds apart, so that one hits the middle of a migration.
            for fault in rng.choices(self._faults, weights, k=rng.randint(1, 3)):
                await asyncio.sleep(rng.random() * rng.choice((0.003, 0.03)))
                group.create_task(self._inject(fault))

    async def _inject(self, fault: Fault) -> None:
        self.cluster.note(f"fault {fault.__name__}")
        await fault(self.cluster)
        self.cluster.note("faults ended", fault.__name__)
        if self._rng.random() < 0.3:
            self.cluster.stirred.set()


class _LogReader(logging.Handler):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self._cluster = cluster

    def emit(self, record: logging.LogRecord) -> None:
        scheduler = self._cluster.scheduler
        if running.process is None or scheduler.has_ended:
            return
        host = running.process.host.name
        if scheduler.show is not None:
            scheduler.show(
                f"{scheduler.now_s:10.4f} {host} {record.levelname} {self.format(record)}"
            )
        if record.levelno >= logging.WARNING:
            for check in self._cluster.checks:
                check.logged(host, record)


def start_of(seed: int, options: Options) -> int:
    """The seed that decides how this one's cluster starts."""
    return seed - seed % _SEEDS_PER_START if options.fleet == "discovery" else seed


def simulate(seeds: Sequence[int], options: Options) -> Iterator[Outcome]:
    """Run seeds with the same start. This takes over logging and the garbage collector."""
    gc.disable()  # it would run finalizers at moments that the seed does not decide
    logging.root.setLevel(options.logs.upper() or logging.WARNING)
    # At DEBUG, requests would leave their fast paths, and the replay would be another run.
    logging.getLogger("registry.http").setLevel(max(logging.root.level, logging.INFO))
    with (
        without(*options.without),
        # Killed processes leave coroutines that never started, or that resist their end.
        patch.object(sys, "unraisablehook", lambda error: None),
        warnings.catch_warnings(action="ignore", category=RuntimeWarning),
    ):
        try:
            yield from _run(seeds, options)
        finally:
            logging.root.handlers = [logging.NullHandler()]
            gc.collect()
            gc.freeze()  # or each further run would scan what this one has left behind


def _begin(scheduler: Scheduler, options: Options, script: Fault | None) -> None:
    if options.fleet == "state":
        cluster = Cluster(scheduler, 0, {})
        limit_s = 86_400
        scheduler.note("runs")
        cluster.tester.spawn(StateSite(cluster.tester).run())
    else:
        scenario = Scenario(scheduler, options)
        cluster = scenario.cluster
        limit_s = options.seconds + _OVERTIME_S
        cluster.tester.spawn(scenario.play(script) if script else scenario.run())
    logging.root.handlers = [_LogReader(cluster)]
    scheduler.at(limit_s, scheduler.fail, "stuck", "the run does not end")


def _finish(scheduler: Scheduler) -> Outcome:
    began_s = scheduler.now_s
    scheduler.run()
    return _outcome(scheduler, began_s)


def _operate(scheduler: Scheduler, options: Options) -> Outcome:
    cluster = Cluster(scheduler, 0, {}, clients=0)
    logging.root.handlers = [_LogReader(cluster)]
    scheduler.at(3 * _OVERTIME_S, scheduler.fail, "stuck", "the run does not end")
    run_procedures(cluster, options.steps)
    return _outcome(scheduler, 0)


def _outcome(scheduler: Scheduler, began_s: float) -> Outcome:
    scheduler.counts["virtual seconds"] = int(scheduler.now_s - began_s)
    digest = scheduler.digest.hexdigest()[:16]
    return Outcome(scheduler.seed, scheduler.failure, digest, +scheduler.counts)


def _discover(scheduler: Scheduler, seeds: Sequence[int], options: Options) -> Iterator[Outcome]:
    keys = _server_keys(scheduler.rng("scenario"), options)
    run = DiscoveryRun(scheduler, options.servers, options.clients or 20, keys, options.faults)
    logging.root.handlers = [_LogReader(run.site)]
    scheduler.at(_OVERTIME_S, scheduler.fail, "stuck", "the run does not end")
    run.site.tester.spawn(run.start())
    scheduler.run()

    def branch(seed: int) -> Outcome:
        scheduler.continue_as(seed)
        scheduler.note("runs", f"{len(run.site.servers)} servers with {keys}")
        run.site.tester.spawn(run.disturb())
        return _finish(scheduler)

    return (in_fork(partial(branch, seed)) for seed in seeds)


def _run(seeds: Sequence[int], options: Options) -> Iterator[Outcome]:
    file, _, function = options.script.partition("::")
    script = runpy.run_path(file)[function] if file else None  # its imports need the real system
    show = partial(print, file=sys.stdout)  # also while the output of a command is captured
    scheduler = Scheduler(start_of(seeds[0], options), show if options.logs else None)
    is_calm = options.fleet in ("discovery", "procedures")
    # Frequent comparisons meet more faults. But their entries could hide a log that is stuck.
    pause_s = 3600 if is_calm else scheduler.rng("comparisons").choice((2.0, 60.0))
    pauses = {"INTERVAL_S": pause_s, "RETRY_S": pause_s, "PAUSE_MIN_S": pause_s}
    with (
        substituted(scheduler),
        patch.multiple("registry.server.digests.comparer", **pauses),  # type: ignore[call-overload]
    ):
        try:
            if options.fleet == "discovery":
                yield from _discover(scheduler, seeds, options)
            elif options.fleet == "procedures":
                yield _operate(scheduler, options)
            else:
                _begin(scheduler, options, script)
                yield _finish(scheduler)
        finally:
            scheduler.show = None
            for process in scheduler.processes:
                process.dispose()
