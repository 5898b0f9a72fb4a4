"""The short forms of the simulation campaign. The simulator needs a process of its own."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

#: Each of these must happen in the short form. Rarer events depend too much on chance.
EVENTS = [
    *("leader on raft", "leader on postgres", "leader on etcd", "fault at a seal"),
    *("power lost", "paused", "packet lost", "unsynced batches lost", "snapshot installed"),
    *("engine read refused", "engine trimmed"),
    *("states compared", "reads checked", "inserts checked", "services resolved"),
    *("address changed", "disk hangs", "ended by its disk", "raft message duplicated", "upgraded"),
    *("restore under load 200", "commits checked", "dns compared", "stale watches answered"),
    *("views compared", "configurations checked", "released keys checked"),
    "digests compared",
]


def simulate(line: str, *more: str, hash_seed: int = 1, status: int = 0) -> str:
    variables = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTHONHASHSEED": str(hash_seed)}
    command = [sys.executable, "-m", "simulation", "--jobs", "1", *line.split(), *more]
    ended = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (status, ""), ended.stdout
    return ended.stdout


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(900)
def test_agents_survive_80_short_runs() -> None:
    output = simulate("--seeds 0-79 --seconds 2 --counts --jobs 2")
    assert "80 seeds, 0 failed" in output
    assert [event for event in EVENTS if f" {event}\n" not in output] == []


@pytest.mark.slow
def test_agents_survive_a_lost_reply_to_an_append() -> None:
    options = "--seeds 0-40 --seconds 10 --servers 3 --engine etcd --faults bad_appends"
    simulate(options, "--until", "engine append reply lost")


@pytest.mark.slow
def test_agents_survive_20_short_runs_and_the_last_one_replays() -> None:
    output = simulate("--seeds 200-219 --seconds 2 --digests")
    assert "20 seeds, 0 failed" in output
    (line,) = re.findall(r"seed 219 digest \w+", output)
    replay = simulate("--seeds 219 --seconds 2 --digests --logs debug", hash_seed=2)
    assert line in replay
    assert "s1 INFO raft role is" in replay


@pytest.mark.parametrize(
    ("rule", "found_as"), [("fencing", "leader completeness"), ("lease-end", "one lease")]
)
@pytest.mark.slow
def test_a_missing_rule_is_noticed(rule: str, found_as: str) -> None:
    options = f"--seconds 10 --servers 3 --engine etcd --faults expired_lease --without {rule}"
    output = simulate(f"--seeds 0-60 {options}", status=1)
    assert re.search(rf"seed (\d+) FAILED {found_as}: .*\n.* --seeds \1 {options} --logs", output)


@pytest.mark.parametrize(
    ("rule", "drill"),
    [("renewal-lease", "deposed_renewal"), ("pending-expiry", "last_moment_renewal")],
)
@pytest.mark.slow
def test_a_renewal_that_is_not_honoured_is_noticed(rule: str, drill: str) -> None:
    options = f"--seeds 0-20 --seconds 1 --servers 3 --faults transfer {drill}"
    assert "FAILED session" in simulate(options, "--without", rule, status=1)


@pytest.mark.slow
def test_views_pass_a_lagging_server_and_show_no_hidden_row() -> None:
    options = "--seeds 0-20 --seconds 20 --servers 3 --faults guarded_start crash lagging_server"
    simulate(options, "--until", "rows hidden from a view", "lagging server passed")


ROLLOUTS = ("good releases completed", "fatal releases rolled back", "releases withdrawn")


def test_fleets_keep_good_releases_and_lose_the_others() -> None:
    simulate("--fleet state --seeds 0-40", "--until", *ROLLOUTS, "leaders lost", "scaled in")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_rollouts_on_whole_agents_end_while_leaders_change() -> None:
    options = "--fleet agents --seeds 1-40 --seconds 30 --servers 3 --faults transfer crash"
    simulate(options, "--until", *ROLLOUTS)


def test_discovery_is_right_while_agents_restart() -> None:
    options = "--fleet discovery --seeds 0 --servers 1 --clients 4 --faults graceful_restarts"
    simulate(options, "--until", "terminated", "programs killed", "answers changed")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_discovery_is_right_at_20_agents_and_a_forked_seed_replays() -> None:
    options = "--fleet discovery --servers 3 --engine raft --faults crash --digests"
    output = simulate(options, "--seeds", "22-23")
    (line,) = re.findall(r"seed 23 digest \w+", output)
    assert line in simulate(options, "--seeds", "23", "--logs")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("fault", "servers", "seed"),
    [
        ("graceful_restarts", 3, 1),
        ("blocked_gossip", 3, 0),
        ("older_snapshot", 3, 0),
        ("emptied_servers", 1, 0),
        ("deleted_token", 3, 0),
        ("restart_in_outage", 3, 0),
        ("lost_database", 3, 0),
        ("redeployed", 3, 0),
    ],
)
def test_discovery_is_right_during_a_fault(fault: str, servers: int, seed: int) -> None:
    options = f"--fleet discovery --clients 8 --servers {servers} --engine raft"
    simulate(f"{options} --faults {fault} --seeds {seed}", "--until", f"fault {fault}")


@pytest.mark.slow
def test_a_planted_difference_is_found_in_the_background() -> None:
    options = "--seeds 0-5 --seconds 1 --servers 3 --faults transfer planted_difference"
    simulate(options, "--until", "planted difference found")


@pytest.mark.slow
def test_a_deadlock_after_a_missed_seal_is_noticed() -> None:
    options = "--seeds 0-20 --seconds 1 --servers 3 --faults transfer missed_seal"
    simulate(options, "--until", "seal missed")
    assert "FAILED recovery" in simulate(options, "--without", "seal-snapshot", status=1)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_service_goes_on_during_a_flood() -> None:
    options = "--seeds 0 --seconds 1 --servers 3 --engine raft"
    simulate(f"{options} --faults transfer guarded_start flood", "--until", "flood checked")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_procedures_combine() -> None:
    steps = "rotate_secrets stale_key_file replace_server rotate_ca rotate_gossip lose_all_servers"
    simulate(f"--fleet procedures --seeds 0 --steps {steps}", "--until", "failures named")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_status_of_a_broken_cluster_is_not_green() -> None:
    options = "--fleet procedures --seeds 0 --steps lost_token back_up other_acl_policy"
    simulate(options, "--until", "failures named")
