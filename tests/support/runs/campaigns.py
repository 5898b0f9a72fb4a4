"""Run a campaign: for long, and with other random values, what the tests run in a short form.

    make campaign NAME=crash SCALE=0.1 ARGS=-x

SCALE multiplies the size that is listed below; the default is 1. ARGS go to pytest, or to the
simulator or the mutations. Campaigns also check limits of time, so they want an idle machine.
"""

import math
import os
import random
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from support.runs import seeds
from support.runs.campaign import SCALE_VARIABLE

REPOSITORY = Path(__file__).resolve().parents[3]
_PARALLEL = "-n 3 --dist loadfile"


@dataclass(frozen=True, slots=True)
class Campaign:
    """`commands` gets the scale, and returns lines: `[NAME=value …] MODULE ARGUMENTS`."""

    purpose: str
    commands: Callable[[float], Iterable[str]]


def _tests(*lines: str) -> Callable[[float], Iterable[str]]:
    return lambda _scale: [f"pytest {line}" for line in lines]


def _files_with(pattern: str, *folders: str) -> str:
    files = (path for folder in folders for path in (REPOSITORY / folder).rglob("test_*.py"))
    found = (path for path in sorted(files) if re.search(pattern, path.read_text()))
    return shlex.join(str(path.relative_to(REPOSITORY)) for path in found)


def _new_seeds(count: float) -> str:
    """Return the simulator's options for that many seeds, from a random start."""
    first = random.randrange(1, 100_000) * 10_000
    return f"--seeds {first}-{first + math.ceil(count) - 1} --keep-going"


def _simulation(scale: float) -> Iterator[str]:
    yield f"simulation {_new_seeds(10_000 * scale)} --counts"
    if count := round(100 * scale):
        yield f"simulation {_new_seeds(count)} --seconds 1200"
    for servers in (3, 5):
        script = "--script tests/simulation/test_left_out.py::return_at_any_time --engine raft"
        yield f"simulation {script} --servers {servers} {_new_seeds(200 * scale)} --counts"


def _engine_simulation(scale: float) -> Iterator[str]:
    for engine in ("postgres", "etcd"):
        options = f"--engine {engine} --seconds 5 --drills engine --counts"
        yield f"simulation {_new_seeds(1000 * scale)} {options}"


def _overload(scale: float) -> Iterator[str]:
    options = "--seconds 1 --servers 3 --engine raft --faults transfer guarded_start flood"
    yield f"simulation {_new_seeds(20 * scale)} {options}"


def _rollouts(scale: float) -> Iterator[str]:
    for depth, count in (("state", 2000), ("agents", 200)):
        yield f"simulation --fleet {depth} {_new_seeds(count * scale)} --counts"
    week = "--script tests/simulation/fleets/overlaps.py::week --servers 1 --engine raft"
    yield f"simulation {week} {_new_seeds(300 * scale)} --counts"
    yield from _tests("tests/unit/features/appconfig/plan/test_approval.py")(scale)


def _discovery(scale: float) -> Iterator[str]:
    yield f"simulation --fleet discovery {_new_seeds(2000 * scale)} --counts"


def _procedures(scale: float) -> Iterator[str]:
    yield f"simulation --fleet procedures {_new_seeds(200 * scale)} --counts"
    yield "pytest tests/cluster/long_runs/test_procedures.py"


def _on_engines(_scale: float) -> Iterator[str]:
    files = _files_with("ClusterOnChosenEngine", "tests/conformance", "tests/cluster")
    for engine in ("postgres", "etcd"):
        selection = "-m 'not campaign' -k 'not command_line'"
        yield f"{SCALE_VARIABLE}=0 REGISTRY_LOG_ENGINE={engine} pytest {files} {selection}"


def _timing(_scale: float) -> Iterator[str]:
    yield f"{SCALE_VARIABLE}=0 pytest {_files_with('assert_in_time', 'tests', 'plugins')}"


def _randomized(scale: float) -> list[str]:
    files = _files_with("support.runs.seeds|from hypothesis", "tests/unit")
    files += " tests/cluster/overload/test_bad_input.py tests/cluster/overload/test_fuzz.py"
    return [f"{SCALE_VARIABLE}=0 pytest -q {_PARALLEL} {files}"] * math.ceil(20 * scale)


CAMPAIGNS = {
    "ansible": Campaign(
        "Ansible deploys twenty service files; needs ansible-core",
        _tests("tests/clients/test_ansible.py"),
    ),
    "address": Campaign(
        "a cluster moves as a whole, 20 times to new addresses and 20 times among its own",
        _tests("tests/cluster/consensus/test_addresses.py -s"),
    ),
    "applications": Campaign(
        "Python applications under real servers, and real programs under appconfig exec",
        _tests(
            "plugins/registry-agent-client/tests/test_client_servers.py "
            "tests/clients/test_delivered_programs.py"
        ),
    ),
    "archive": Campaign(
        "the archive runs a secured cluster in a Debian without Python or a network; needs root",
        _tests("tests/cluster/packages/test_archive.py -s --timeout=1800"),
    ),
    "cache": Campaign(
        "a client agent's cached answers follow 400 failovers, restores and changes of tokens",
        _tests("tests/cluster/discovery/test_cached_reads.py -s --timeout=3600"),
    ),
    "catch-up": Campaign(
        "a follower that missed 100,000 writes catches up while 64 writers go on",
        _tests("tests/cluster/consensus/test_catch_up.py -s"),
    ),
    "conformance": Campaign(
        "every recorded conversation three times, on one server and in a cluster",
        _tests("tests/conformance -s"),
    ),
    "consul-client": Campaign(
        "every recorded conversation through Consul's client agent, with our server and its own",
        _tests("tests/from_consul/test_recorded.py -s"),
    ),
    "consul-snapshot": Campaign(
        "a snapshot of Consul with 1,000,000 keys and 100,000 services, in bounded memory",
        _tests("tests/cluster/lost_data/test_consul_snapshot.py -s --timeout=3600"),
    ),
    "crash": Campaign(
        "kill -9 at 200 random moments under a write load",
        _tests("tests/cluster/lost_data/test_crash.py -s"),
    ),
    "damage": Campaign(
        "every file of stopped agents is flipped, cut and deleted, at 10 positions",
        _tests("tests/damage -s --timeout=3600"),
    ),
    "disk": Campaign(
        "disks fail at 100 random moments under a write load",
        _tests("tests/cluster/lost_data/test_disk_failure.py -s"),
    ),
    "dist": Campaign(
        "each wheel installs and starts in a clean environment of the oldest and the newest Python",
        _tests("tests/cluster/packages/test_clean_install.py -v --timeout=1800"),
    ),
    "engine": Campaign(
        "each fault 30 times on PostgreSQL and etcd, and migrations, under load; firewalls",
        _tests(
            # The seven histories mostly wait for timeouts, so they run side by side.
            "tests/engines/test_faults.py -k test_history -n 7 -raP",
            "tests/engines/test_faults.py -k 'not test_history' -n 2 --dist loadscope -raP",
            "tests/engines/test_migration.py tests/engines/test_firewall.py -s",
        ),
    ),
    "engine-conformance": Campaign(
        "the recorded HTTP conversations and the cluster tests on PostgreSQL and etcd", _on_engines
    ),
    "engine-disaster": Campaign(
        "all servers and their disks are lost under load; new ones serve 100,000 keys in 30 s",
        _tests("tests/engines/test_disaster.py -s"),
    ),
    "engine-simulation": Campaign(
        "2,000 simulated clusters on an engine; each ends with a disaster, such as a lost tail",
        _engine_simulation,
    ),
    "eureka": Campaign(
        "Spring's clients list the same with two agents as with two Eureka peers, through faults",
        _tests("tests/clients/test_eureka_peers.py -s"),
    ),
    "libraries": Campaign(
        "a plugin for each of 20 popular libraries runs for a minute, and through a reload",
        _tests("tests/plugins/test_libraries.py -s --timeout=0"),
    ),
    "overload": Campaign(
        "20 simulated clusters get four times their capacity, beside a bystander", _overload
    ),
    "rollouts": Campaign(
        "2,500 simulated fleets get good, fatal and withdrawn releases while servers fail",
        _rollouts,
    ),
    "discovery": Campaign(
        "2,000 simulated faults among 20 client agents; each answer is compared with the truth",
        _discovery,
    ),
    "engine-size": Campaign(
        "30 minutes of writes each on PostgreSQL and a default etcd; their size stays bounded",
        _tests("tests/engines/test_size.py -s"),
    ),
    "helm": Campaign(
        "the chart's pods on PostgreSQL are updated, killed and replaced; needs no cluster",
        _tests("tests/examples/test_helm_chart.py -m campaign --timeout=900"),
    ),
    "hosts": Campaign(
        "the manual's recipes on Debian hosts with systemd, beside real programs; needs root",
        _tests("tests/hosts -v --timeout=1200"),
    ),
    "failover": Campaign(
        "kill the leader 50 times under load, and restart each agent 10 times",
        _tests(
            "tests/cluster/consensus/test_failover.py "
            "tests/cluster/consensus/test_server_kill.py -s"
        ),
    ),
    "fault": Campaign(
        "100 rounds of overlapping real faults, judged by Porcupine too; see build/faults.html",
        _tests("tests/cluster/consensus/test_real_faults.py -s -rs"),
    ),
    "fleet": Campaign(
        "100 real client agents, and the cluster of init, in procedures and faults; judges logs",
        _tests(
            "tests/cluster/long_runs/test_fleet.py "
            "tests/cluster/long_runs/test_procedure_logs.py -s"
        ),
    ),
    "from-consul": Campaign(
        "Consul fleets with Patroni move over, back and over again; also with each step killed",
        lambda _scale: [f"pytest {_files_with('consul_fleet|streaming', 'tests/from_consul')} -s"],
    ),
    "fuzz": Campaign(
        "20,000 requests made out of the API's document, most of them nonsense",
        _tests("tests/cluster/overload/test_fuzz.py tests/cluster/overload/test_bad_input.py -s"),
    ),
    "kubernetes": Campaign(
        "the chart's 11 procedures and their 121 pairs in the cluster of KUBECONFIG; takes hours",
        _tests("tests/examples/test_kubernetes.py -s --timeout=0"),
    ),
    "leak": Campaign(
        "20,000 requests with random weak tokens must not leak or change anything",
        _tests("tests/security/test_leaks.py -s --timeout=1800 --log-level=critical"),
    ),
    "leak-bridge": Campaign(
        "the calls of Consul's clients with 300 weak tokens must not leak or change anything",
        _tests("plugins/registry-consul-move/tests/test_method_permissions.py --timeout=1800"),
    ),
    "lock": Campaign(
        "a lock, 20 processes and servers that are killed, for a minute",
        _tests("tests/cluster/keys/test_lock.py -s"),
    ),
    "loop": Campaign(
        "no step of the event loop takes 50 ms, with 600,000 keys and 50,000 instances",
        _tests("tests/cluster/overload/test_event_loop.py -s"),
    ),
    "lost-disk": Campaign(
        "servers are wiped, cloned and restored, 50 times each, under load",
        _tests("tests/cluster/lost_data/test_lost_disks.py -s"),
    ),
    "membership": Campaign(
        "the membership simulation with 200 nodes, for a virtual hour",
        _tests("tests/simulation/test_membership.py -s"),
    ),
    "mutations": Campaign(
        "remove each rule, and show what notices it; ARGS='sync R-31' selects rules",
        lambda _scale: ["mutations"],
    ),
    "network": Campaign(
        "a cluster whose network is cut, slow and lossy, for minutes",
        _tests(
            "tests/cluster/consensus/test_network.py tests/cluster/keys/test_idle_connections.py -s"
        ),
    ),
    "power": Campaign(
        "over 20 power cuts of virtual machines that run the archive; needs root and qemu",
        _tests("tests/cluster/lost_data/test_power.py -s -rs --timeout=0"),
    ),
    "procedures": Campaign(
        "200 simulated and 6 real sequences of the manual's procedures; green must mean working",
        _procedures,
    ),
    "random": Campaign("every randomized test with other values, 20 times", _randomized),
    "restore": Campaign(
        "kill a server 50 times in the middle of a restore",
        _tests("tests/cluster/lost_data/test_restore.py -s"),
    ),
    "simulation": Campaign(
        "whole agents on a virtual clock: 10,000 seeds of a minute, 100 of 20 minutes; takes hours",
        _simulation,
    ),
    "soak": Campaign(
        "ever new names with small and default limits; two hours of ordinary use; see build/soak",
        _tests("tests/cluster/long_runs/test_soak.py -s"),
    ),
    "stranger": Campaign(
        "attacks on every port of a cluster, ten times in random order",
        _tests("tests/cluster/overload/test_strangers.py -s"),
    ),
    "timing": Campaign("every test that has a limit of time, in its short form", _timing),
    "ui": Campaign(
        "pages with 10,000 instances and 100,000 keys that change for ten minutes",
        _tests("tests/browser/test_scale.py -s"),
    ),
    "upgrade": Campaign(
        "from the previous version, from pip to the archive, to a next one, and back, under load",
        _tests(
            "tests/upgrades/test_rolling.py tests/upgrades/test_old_clusters.py "
            "tests/upgrades/test_two_leaders.py -s -rs --timeout=1800"
        ),
    ),
}


def _run(line: str, scale: float, arguments: list[str]) -> bool:
    """Run a line of a campaign, and return whether it passed."""
    print(f"== {line}", flush=True)
    variables = {SCALE_VARIABLE: str(scale), seeds.EVERYWHERE: "random", "PYTHONPATH": "tests"}
    words = shlex.split(line)
    while "=" in words[0]:
        name, _, variables[name] = words.pop(0).partition("=")
    command = [sys.executable, "-m", *words, *arguments]
    return subprocess.run(command, cwd=REPOSITORY, env=os.environ | variables).returncode == 0


def main(name: str = "", scale: str = "1", *arguments: str) -> int | str:
    """Return the exit status, or the text of an error."""
    if not name:
        print(__doc__)
        print("\n".join(f"  {key:19} {each.purpose}" for key, each in CAMPAIGNS.items()))
        return 0
    if name not in CAMPAIGNS:
        return f"there is no campaign {name!r}; `make campaign` lists them"
    if not re.fullmatch(r"\d*\.?\d+", scale) or not float(scale):
        return f"SCALE must be a number above 0, such as 0.1, not {scale!r}"
    lines = CAMPAIGNS[name].commands(float(scale))
    passed = [_run(line, float(scale), list(arguments)) for line in lines]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
