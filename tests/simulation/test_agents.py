"""The short form of `make simulate`. The simulator needs a process of its own; see README.md."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

#: The short form runs until each of these has happened.
EVENTS = [
    *("leader on raft", "leader on postgres", "leader on etcd", "fault at a seal"),
    *("power lost", "paused", "packet lost", "unsynced batches lost", "snapshot installed"),
    *("engine read refused", "engine append reply lost", "engine trimmed"),
    *("states compared", "reads checked", "inserts checked", "services resolved"),
]


def simulate(line: str, *more: str, hash_seed: int = 1, status: int = 0) -> str:
    variables = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONHASHSEED": str(hash_seed)}
    command = [sys.executable, "-m", "simulation", "--jobs", "1", *line.split(), *more]
    ended = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (status, ""), ended.stdout
    return ended.stdout


def test_agents_survive_faults_and_a_run_replays() -> None:
    output = simulate("--seeds 0-60 --servers 3 --digests --until", *EVENTS)
    line, seed = re.findall(r"(seed (\d+) digest \w+)", output)[-1]
    replay = simulate(f"--seeds {seed} --servers 3 --digests --logs debug", hash_seed=2)
    assert line in replay
    assert "s1 INFO raft role is" in replay


@pytest.mark.parametrize(
    ("rule", "found_as"), [("fencing", "leader completeness"), ("lease-end", "one lease")]
)
def test_a_missing_rule_is_noticed(rule: str, found_as: str) -> None:
    options = f"--seconds 10 --servers 3 --engine etcd --faults expired_claim --without {rule}"
    output = simulate(f"--seeds 0-60 {options}", status=1)
    assert re.search(rf"seed (\d+) FAILED {found_as}: .*\n.* --seeds \1 {options} --logs", output)


def test_a_deadlock_after_a_missed_seal_is_noticed() -> None:
    options = "--seeds 0-20 --seconds 1 --servers 3 --faults transfer missed_seal"
    simulate(options, "--until", "seal missed")
    assert "FAILED recovery" in simulate(options, "--without", "seal-snapshot", status=1)
