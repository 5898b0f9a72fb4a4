"""Run whole agents under faults, one seed after the other. See tests/simulation/README.md."""

import argparse
import gc
import multiprocessing
import os
import shlex
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import asdict
from itertools import chain, groupby, islice, takewhile

from mutations.table import RULES
from simulation.cluster.engine import ENGINES
from simulation.discovery.faults import DISCOVERY_FAULTS
from simulation.faults import FAULTS
from simulation.faults.drills import NAMED_DRILLS
from simulation.faults.starts import STARTS
from simulation.fleets.oracle import shortfall
from simulation.scenario import Options, Outcome, simulate, start_of
from support.procedures.sequence import STEPS

_PROGRESS_S = 10

#: A run can leave 10 MB of objects behind. New processes start without them.
_STARTS_PER_POOL = 40


def seed_range(text: str) -> range:
    first, dash, last = text.partition("-")
    seeds = range(int(first), int((last or 1 << 60) if dash else first) + 1)
    if not seeds:
        raise ValueError(text)
    return seeds


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m simulation", description=__doc__)
    add = parser.add_argument
    faults = [fault.__name__ for fault in (*FAULTS, *NAMED_DRILLS, *STARTS, *DISCOVERY_FAULTS)]
    add("--seeds", type=seed_range, default="0-99", help="such as 7, 0-99 (default) or 100-")
    add("--minutes", type=float, default="inf", help="start no further seed after this time")
    add("--jobs", type=int, default=os.cpu_count(), help="processes; default: one per core")
    add("--keep-going", action="store_true", help="do not stop at the first failure")
    add("--until", nargs="+", metavar="COUNTER", help="stop once all of these have happened")
    add("--digests", action="store_true", help="print the digest of each run")
    add("--counts", action="store_true", help="print how often each event happened")
    add("--seconds", type=int, help="virtual time with faults; default: 60")
    add("--servers", type=int, choices=range(1, 8))
    add("--clients", type=int, help="client agents; default: 1, or 20 with --fleet discovery")
    add("--engine", choices=("raft", *ENGINES), help="where the cluster starts")
    add("--restores", choices=("yes", "no"), help="restore snapshots under load")
    add("--drills", choices=("engine",), help="end each run with a drill on an engine")
    add("--fleet", choices=("agents", "state", "discovery", "procedures"), help="see the README")
    add("--steps", nargs="+", choices=STEPS, help="of --fleet procedures")
    add("--faults", nargs="+", choices=faults, metavar="FAULT", help="only these: %(choices)s")
    add("--script", metavar="FILE::FUNCTION", help="run it in place of random faults and load")
    add("--keys", metavar="JSON", help="settings of all agents, for --script")
    add("--without", nargs="+", choices=RULES, metavar="RULE", help="remove: %(choices)s")
    add("--logs", nargs="?", const="info", choices=("debug", "info", "warning"), help="show a run")
    return parser


def replay_command(seed: int, options: Options) -> str:
    words = [f"PYTHONPATH=tests {os.path.relpath(sys.executable)} -m simulation --seeds {seed}"]
    if (hash_seed := os.environ["PYTHONHASHSEED"]) != "0":
        words.insert(0, f"PYTHONHASHSEED={hash_seed}")
    for name, value in asdict(options).items():
        if name != "logs" and value != getattr(Options, name):
            values = value if isinstance(value, list | tuple) else [str(value)]
            words += [f"--{name}", shlex.join(values)]
    return " ".join([*words, "--logs"])


def _outcomes(seeds: Iterator[int], options: Options, jobs: int) -> Iterator[Outcome]:
    blocks = (list(block) for _, block in groupby(seeds, lambda seed: start_of(seed, options)))
    for first in blocks:
        if jobs <= 1:
            yield from simulate(first, options)
        else:
            yield from _pooled(chain([first], islice(blocks, _STARTS_PER_POOL - 1)), options, jobs)


def _simulate_all(seeds: list[int], options: Options) -> list[Outcome]:
    return list(simulate(seeds, options))


def _pooled(blocks: Iterator[list[int]], options: Options, jobs: int) -> Iterator[Outcome]:
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as pool:
        started: deque[Future[list[Outcome]]] = deque()
        for seeds in blocks:
            started.append(pool.submit(_simulate_all, seeds, options))
            if len(started) >= (5 if len(seeds) == 1 else 2) * jobs:
                yield from started.popleft().result()
        for each in started:
            yield from each.result()


def main() -> int:
    given = _parser().parse_args()
    options = Options(**{key: value for key in asdict(Options()) if (value := getattr(given, key))})
    gc.freeze()
    began_s = reported_s = time.monotonic()
    seeds = takewhile(lambda _: time.monotonic() - began_s < given.minutes * 60, given.seeds)
    counts: Counter[str] = Counter()
    failed: dict[str, list[int]] = {}  # seeds by rule

    def report() -> None:
        times = f"{counts['virtual seconds']} virtual seconds in {time.monotonic() - began_s:.0f} s"
        print(f"{counts['runs']} seeds, {counts['failed']} failed, {times}", flush=True)

    jobs = 1 if options.logs else min(given.jobs, len(given.seeds))
    for outcome in _outcomes(seeds, options, jobs):
        counts += outcome.counts
        if given.digests:
            print(f"seed {outcome.seed} digest {outcome.digest}")
        if outcome.failure:
            counts["failed"] += 1
            failed.setdefault(outcome.failure.partition(":")[0], []).append(outcome.seed)
            print(f"seed {outcome.seed} FAILED {outcome.failure}")
            print(f"  replay: {replay_command(outcome.seed, options)}", flush=True)
            if not given.keep_going:
                break
        if given.until and all(counts[name] for name in given.until):
            break
        if time.monotonic() - reported_s > _PROGRESS_S:
            reported_s = time.monotonic()
            report()
    if given.counts:
        print("\n".join(f"{count:9} {name}" for name, count in sorted(counts.items())))
    for rule, numbers in failed.items():
        print(f"violations of {rule}: seeds", *numbers)
    report()
    if missing := [name for name in given.until or () if not counts[name]]:
        print(f"never happened: {', '.join(missing)}")
    if too_few := shortfall(counts):
        print(too_few)
    return 1 if counts["failed"] or missing or too_few else 0
