"""Run many simulations, one after another or on all cores: `python -m support.campaign`.

The seed alone determines a run. A failure prints the seed, the violated invariant, and the command
that replays the run with a trace:

    PYTHONPATH=tests python -m support.campaign --seed 42 --runs 1 --trace
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from mutations.table import CORE_RULES
from support.safety_rules import without
from support.simulation import Options, Simulation, Summary

_BAR_WIDTH = 30


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed run; `kind` is the invariant, or the name of the exception."""

    seed: int
    servers: int | None
    kind: str
    explanation: str
    missing_rules: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"seed {self.seed}: {self.explanation}\nreplay: {self.command}"

    @property
    def command(self) -> str:
        servers = f" --servers {self.servers}" if self.servers else ""
        rules = "".join(f" --without {rule}" for rule in self.missing_rules)
        options = f"--runs 1 --seed {self.seed}{servers}{rules} --trace"
        return f"PYTHONPATH=tests python -m support.campaign {options}"


def run_one(
    seed: int, servers: int | None = None, missing_rules: Sequence[str] = (), trace: bool = False
) -> Summary | Failure:
    """Run one simulation with randomly chosen options.

    Any exception counts as a failure of the run.
    """
    simulation = Simulation(seed, servers=servers, trace=print if trace else None)
    try:
        with without(*missing_rules):
            return simulation.run()
    except Exception as error:
        kind = getattr(error, "invariant", type(error).__name__)
        where = traceback.extract_tb(error.__traceback__)[-1]
        text = str(error) or f"{type(error).__name__} at {where.filename}:{where.lineno}"
        if trace:
            traceback.print_exc()
        explanation = f"{text} (at {simulation.now} us)"
        return Failure(seed, servers, kind, explanation, tuple(missing_rules))


def _run_one(work: tuple[int, int | None, Sequence[str]]) -> Summary | Failure:
    return run_one(*work)


def campaign(
    seeds: Sequence[int],
    servers: int | None = None,
    missing_rules: Sequence[str] = (),
    jobs: int = 1,
) -> Iterator[Summary | Failure]:
    """Yield the result of every seed, in order if `jobs` is 1."""
    work = [(seed, servers, missing_rules) for seed in seeds]
    if jobs == 1:
        yield from map(_run_one, work)
        return
    with multiprocessing.Pool(jobs) as pool:
        yield from pool.imap_unordered(_run_one, work, chunksize=4)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the campaign and return the exit code: 0 if no run failed."""
    options = _parse(arguments)
    seeds = range(options.seed, options.seed + options.runs)
    if options.trace:
        outcome = run_one(options.seed, options.servers, options.without, trace=True)
        print(outcome)
        return int(isinstance(outcome, Failure))
    totals: Counter[str] = Counter()
    failures: list[Failure] = []
    started = time.monotonic()
    outcomes = campaign(seeds, options.servers, options.without, options.jobs)
    for done, outcome in enumerate(outcomes, 1):
        if isinstance(outcome, Failure):
            failures.append(outcome)
            _clear_line()
            print(outcome)
        else:
            totals.update(_counts(outcome))
        _show_progress(done, options.runs, len(failures), started)
        if len(failures) >= options.failures_max:
            break
    _clear_line()
    took = time.monotonic() - started
    print(
        f"{done} runs in {took:.1f} s, {len(failures)} failed; "
        + ", ".join(f"{count} {name}" for name, count in sorted(totals.items()))
    )
    return int(bool(failures))


def _counts(summary: Summary) -> dict[str, int]:
    return {
        name: getattr(summary, name)
        for name in (
            "events", "elections", "committed", "operations", "crashes", "changes", "snapshots",
            "put_back",
        )
    }  # fmt: skip


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="campaign", description="Simulate Raft clusters.")
    parser.add_argument("--runs", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="seed of the first run")
    parser.add_argument("--servers", type=int, help="initial servers (default: random)")
    parser.add_argument("--jobs", type=int, default=multiprocessing.cpu_count())
    parser.add_argument("--failures-max", type=int, default=5, help="stop after N failures")
    parser.add_argument(
        "--without", action="append", default=[], choices=CORE_RULES, help="leave out a safety rule"
    )
    parser.add_argument("--trace", action="store_true", help="print one run step by step")
    return parser.parse_args(arguments)


def _show_progress(done: int, runs: int, failed: int, started: float) -> None:
    """Show a progress bar if standard error is a terminal."""
    if not sys.stderr.isatty():
        return
    filled = _BAR_WIDTH * done // runs
    rate = done / max(time.monotonic() - started, 1e-9)
    bar = "#" * filled + "." * (_BAR_WIDTH - filled)
    print(
        f"\r[{bar}] {done}/{runs} {rate:.0f}/s failed={failed}", end="", file=sys.stderr, flush=True
    )


def _clear_line() -> None:
    if sys.stderr.isatty():
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)


__all__ = ["Failure", "Options", "campaign", "main", "run_one"]

if __name__ == "__main__":
    sys.exit(main())
