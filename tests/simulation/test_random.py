"""Random runs of whole clusters. Every failure names its seed and the command that replays it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.campaign import Failure, campaign, run_one
from support.simulation import Summary

#: The first seed; the environment can set another one. `make campaign` runs many more.
FIRST_SEED = int(os.environ.get("SIMULATION_SEED", "0"))


@pytest.mark.parametrize(("servers", "runs"), [(1, 10), (3, 30), (5, 12), (None, 18)])
def test_no_invariant_is_violated(servers: int | None, runs: int) -> None:
    outcomes = list(campaign(range(FIRST_SEED, FIRST_SEED + runs), servers))
    failures = [outcome for outcome in outcomes if isinstance(outcome, Failure)]
    assert not failures, "\n".join(map(str, failures))
    # Check that the runs did enough work and had enough faults.
    summaries = [outcome for outcome in outcomes if isinstance(outcome, Summary)]
    assert sum(summary.committed for summary in summaries) > 50 * runs
    assert sum(summary.operations for summary in summaries) > 100 * runs
    assert sum(summary.crashes for summary in summaries) > runs
    if servers != 1:
        assert sum(summary.put_back for summary in summaries) > runs // 4
        assert sum(summary.changes for summary in summaries) > runs // 4
        assert sum(summary.snapshots for summary in summaries) > 0


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(500_036, id="a late vote elects a leader for an old term"),
        pytest.param(2627, id="a lone voter with a hanging disk promotes another"),
        pytest.param(5429, id="learners are far behind"),
        pytest.param(10_905, id="a candidate loses its disk and votes for another"),
        pytest.param(19_419, id="a transfer of leadership arrives seconds late"),
    ],
)
def test_rare_runs_that_are_allowed(seed: int) -> None:
    outcome = run_one(seed)
    assert isinstance(outcome, Summary), outcome


@pytest.mark.parametrize("seed", [1, 7])
def test_a_seed_gives_the_same_run_with_any_hash_seed(seed: int) -> None:
    """Runs the same seed in other processes, where strings have other hashes (R-2)."""
    here = run_one(seed)
    assert isinstance(here, Summary)
    program = f"from support.campaign import run_one; print(run_one({seed}).fingerprint)"
    for hash_seed in ("1", "2"):
        environment = {
            **os.environ,
            "PYTHONHASHSEED": hash_seed,
            "PYTHONPATH": str(Path(__file__).parents[1]),
        }
        output = subprocess.run(
            [sys.executable, "-c", program],
            env=environment,
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        assert int(output) == here.fingerprint
