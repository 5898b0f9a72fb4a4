"""The short forms of the simulation campaign."""

import re

import pytest

from support.fixtures.simulated import Simulator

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


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(900)
def test_agents_survive_80_short_runs(simulated_cluster: Simulator) -> None:
    output = simulated_cluster.run("--seeds 0-79 --seconds 2 --counts --jobs 2")
    assert "80 seeds, 0 failed" in output
    assert [event for event in EVENTS if f" {event}\n" not in output] == []


@pytest.mark.slow
def test_agents_survive_a_lost_reply_to_an_append(simulated_cluster: Simulator) -> None:
    options = "--seeds 0-40 --seconds 10 --servers 3 --engine etcd --faults bad_appends"
    simulated_cluster.run(options, "--until", "engine append reply lost")


@pytest.mark.slow
def test_agents_survive_20_short_runs_and_the_last_one_replays(
    simulated_cluster: Simulator,
) -> None:
    output = simulated_cluster.run("--seeds 200-219 --seconds 2 --digests")
    assert "20 seeds, 0 failed" in output
    (line,) = re.findall(r"seed 219 digest \w+", output)
    replay = simulated_cluster.run("--seeds 219 --seconds 2 --digests --logs debug", hash_seed=2)
    assert line in replay
    assert "s1 INFO raft role is" in replay


@pytest.mark.parametrize(
    ("rule", "found_as"), [("fencing", "leader completeness"), ("lease-end", "one lease")]
)
@pytest.mark.slow
def test_a_missing_rule_is_noticed(simulated_cluster: Simulator, rule: str, found_as: str) -> None:
    options = f"--seconds 10 --servers 3 --engine etcd --faults expired_lease --without {rule}"
    output = simulated_cluster.run(f"--seeds 0-60 {options}", status=1)
    assert re.search(rf"seed (\d+) FAILED {found_as}: .*\n.* --seeds \1 {options} --logs", output)


@pytest.mark.parametrize(
    ("rule", "drill"),
    [("renewal-lease", "deposed_renewal"), ("pending-expiry", "last_moment_renewal")],
)
@pytest.mark.slow
def test_a_renewal_that_is_not_honoured_is_noticed(
    simulated_cluster: Simulator, rule: str, drill: str
) -> None:
    options = f"--seeds 0-20 --seconds 1 --servers 3 --faults transfer {drill}"
    assert "FAILED session" in simulated_cluster.run(options, "--without", rule, status=1)


@pytest.mark.slow
def test_views_pass_a_lagging_server_and_show_no_hidden_row(simulated_cluster: Simulator) -> None:
    options = "--seeds 0-20 --seconds 20 --servers 3 --faults guarded_start crash lagging_server"
    simulated_cluster.run(options, "--until", "rows hidden from a view", "lagging server passed")


ROLLOUTS = ("good releases completed", "fatal releases rolled back", "releases withdrawn")


def test_fleets_keep_good_releases_and_lose_the_others(simulated_cluster: Simulator) -> None:
    simulated_cluster.run(
        "--fleet state --seeds 0-40", "--until", *ROLLOUTS, "leaders lost", "scaled in"
    )


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_rollouts_on_whole_agents_end_while_leaders_change(simulated_cluster: Simulator) -> None:
    options = "--fleet agents --seeds 1-40 --seconds 30 --servers 3 --faults transfer crash"
    simulated_cluster.run(options, "--until", *ROLLOUTS)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_overlapping_changes_cost_no_secret(simulated_cluster: Simulator) -> None:
    options = "--script tests/simulation/fleets/overlaps.py::week --servers 1 --engine raft"
    simulated_cluster.run(f"{options} --seeds 1")


def test_discovery_is_right_while_agents_restart(simulated_cluster: Simulator) -> None:
    options = "--fleet discovery --seeds 0 --servers 1 --clients 4 --faults graceful_restarts"
    simulated_cluster.run(options, "--until", "terminated", "programs killed", "answers changed")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_discovery_is_right_at_20_agents_and_a_forked_seed_replays(
    simulated_cluster: Simulator,
) -> None:
    options = "--fleet discovery --servers 3 --engine raft --faults crash --digests"
    output = simulated_cluster.run(options, "--seeds", "22-23")
    (line,) = re.findall(r"seed 23 digest \w+", output)
    assert line in simulated_cluster.run(options, "--seeds", "23", "--logs")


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
def test_discovery_is_right_during_a_fault(
    simulated_cluster: Simulator, fault: str, servers: int, seed: int
) -> None:
    options = f"--fleet discovery --clients 8 --servers {servers} --engine raft"
    simulated_cluster.run(f"{options} --faults {fault} --seeds {seed}", "--until", f"fault {fault}")


@pytest.mark.slow
def test_a_planted_difference_is_found_in_the_background(simulated_cluster: Simulator) -> None:
    options = "--seeds 0-5 --seconds 1 --servers 3 --faults transfer planted_difference"
    simulated_cluster.run(options, "--until", "planted difference found")


@pytest.mark.slow
@pytest.mark.simulated_cluster(seeds="0-20", seconds=1, servers=3, faults="transfer missed_seal")
def test_a_deadlock_after_a_missed_seal_is_noticed(simulated_cluster: Simulator) -> None:
    simulated_cluster.run("--until", "seal missed")
    assert "FAILED recovery" in simulated_cluster.run("--without", "seal-snapshot", status=1)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.simulated_cluster(seeds=0, seconds=1, servers=3, engine="raft")
def test_the_service_goes_on_during_a_flood(simulated_cluster: Simulator) -> None:
    simulated_cluster.run("--faults transfer guarded_start flood", "--until", "flood checked")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_procedures_combine(simulated_cluster: Simulator) -> None:
    steps = "rotate_secrets stale_key_file replace_server rotate_ca rotate_gossip lose_all_servers"
    simulated_cluster.run(
        f"--fleet procedures --seeds 0 --steps {steps}", "--until", "failures named"
    )


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_status_of_a_broken_cluster_is_not_green(simulated_cluster: Simulator) -> None:
    options = "--fleet procedures --seeds 0 --steps lost_token back_up other_acl_policy"
    simulated_cluster.run(options, "--until", "failures named")
