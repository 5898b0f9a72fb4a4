"""Replay recorded conversations, which define the API for existing clients.

The requests go to a new agent, with and without a data directory, and to a follower and a client
agent of a cluster with three servers. Its campaign repeats this several times in
random order. `REGISTRY_LOG_ENGINE` selects the engine.
"""

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from conformance.departures import SETTINGS, extended_objects
from conformance.recordings import (
    IN_A_CLUSTER,
    ON_A_CLIENT,
    Case,
    Recording,
    case_count,
    recordings_for,
    recordings_of,
    with_early_revocation,
    write,
)
from registry.client import Client, Settings
from registry.testing.agent_cluster import AgentCluster, Host
from registry.testing.process import AgentProcess
from support.http_api import comparing_agent
from support.log_engines.chosen_engine import CHOSEN, ClusterOnChosenEngine, chosen_arguments
from support.runs.campaign import IS_LONG, size

pytestmark = pytest.mark.fresh_interpreter

KIT = Path(__file__).resolve().parent
ROUNDS = size(1, 3)

# The campaign starts a new interpreter for each command; the tests only fork one (`forked.py`).
PROGRAM = ("env " if IS_LONG else "") + shlex.join([sys.executable, "-m", "registry"])
MODES = {
    "dev": "agent -dev -config-dir {config_dir}",
    "server": "agent -server -bootstrap -data-dir {data_dir} -config-dir {config_dir}",
}
# Number of parallel cases. With more, the replay itself would exceed time limits, not the agent.
JOBS_MAX = 12
# Settings that the replay enables on servers that it starts.
ALLOWED = {"enable_script_checks": True, "disable_remote_exec": False}
# It waits a minute until a token expires, so only the campaign replays it.
SLOW_AREA = "token-expiry"
# A replay starts several servers with one command, and each must begin with an empty log.
OWN_NAME = shlex.join(["sh", "-c", r'exec "$@" -hcl=log_engine_name=\"$(date +%s)-$$\"', "sh"])


def agent_command(program: str, mode: str) -> str:
    if mode == "dev" and CHOSEN != "raft":
        pytest.skip(f"only servers with a data directory are replayed on {CHOSEN}")
    prefix = "" if CHOSEN == "raft" else f"{OWN_NAME} "
    return f"{prefix}{program} {MODES[mode]} {shlex.join(chosen_arguments())}"


def engine_case() -> list[Recording]:
    """A further case, which fails unless the agent of the replay is on the chosen engine."""
    step = {
        "do": "GET /v1/operator/log",
        "token": "root",  # the master token of the sets with access control
        "expect": {"status": 200, "json": {"Engine": CHOSEN, "<more>": True}},
    }
    case: Case = {"name": "chosen-engine", "doc": "The log's engine", "steps": [step]}
    return [] if CHOSEN == "raft" else [Recording("chosen-engine", (case,), {})]


def allow_engine_health(recordings: list[Recording]) -> None:
    """Allow `LogEngine` in a server's health. It has the engine's warnings, for `status`."""
    areas = [{"cases": each.cases} for each in recordings]
    servers = {"to": "GET /v1/operator/autopilot/health", "beside": "SerfStatus"}
    for server in extended_objects(areas, servers):
        server["<more>"] = True


def replay(program: str, *arguments: str) -> str:
    """Run a program of the kit and return its output, which ends with `N passed, N failed`."""
    done = subprocess.run(
        [sys.executable, "-m", f"conformance.{program}", *arguments],
        cwd=KIT.parent,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    return done.stdout + done.stderr


def assert_passed(output: str, count: int) -> None:
    """Check that all `count` cases passed, and print the seed of their order for a replay."""
    print("\n".join(output.splitlines()[-2:]))
    verdict = re.search(r"^(\d+) passed, (\d+) failed$", output, re.MULTILINE)
    assert verdict, output[-4000:]
    assert (int(verdict[1]), int(verdict[2])) == (count, 0), output[-8000:]


@contextmanager
def comparing(folder: Path) -> Iterator[str]:
    """Yield a program that answers each read with and without cached responses, and compares."""
    log = folder / "comparisons"
    yield shlex.join([sys.executable, "-P", comparing_agent.__file__, str(log)])
    lines = log.read_text().splitlines()
    print(f"{len(lines)} answers compared")
    assert set(lines) == {"same"}


@pytest.mark.parametrize("number", range(ROUNDS))
@pytest.mark.parametrize(
    "mode",
    [
        pytest.param("dev", marks=pytest.mark.always),
        pytest.param("server", marks=[pytest.mark.slow, pytest.mark.alone]),
    ],
)
def test_http(mode: str, number: int, tmp_path: Path) -> None:
    folder = tmp_path / "cases"
    recordings = recordings_of(KIT / "cases")
    if CHOSEN != "raft":
        allow_engine_health(recordings)
    write(recordings + engine_case(), folder)
    count = case_count(KIT / "cases", dev=mode == "dev") + len(engine_case())
    with comparing(tmp_path) if mode == "server" else nullcontext(PROGRAM) as program:
        agent = agent_command(program, mode)
        output = replay("replay", "--cases", str(folder), "--agent", agent, "--shuffle")
        assert_passed(output, count)


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentCluster]:
    root = tmp_path_factory.mktemp("cluster")
    hosts = [Host("127.0.0.1")] * 4  # a case expects this address for the agent that joins itself
    with ClusterOnChosenEngine(root, servers=3, clients=1, config=ALLOWED, hosts=hosts) as running:
        yield running


def url_of(agent: AgentProcess) -> str:
    return f"http://{agent.http_address}"


class Replayed:
    """The cases for one agent of a cluster, in two folders for the replay program."""

    def __init__(self, agent: AgentProcess, recordings: list[Recording], root: Path) -> None:
        self._url = url_of(agent)
        self._folders = {serial: root / f"serial-{serial}" for serial in (False, True)}
        self._counts = {
            serial: write(recordings, folder, serial=serial)
            for serial, folder in self._folders.items()
        }

    def replay(self, *, serial: bool) -> tuple[str, int]:
        """Run the cases, and return the output and the number of cases that must pass."""
        folder = str(self._folders[serial])
        at_once = ("--jobs", str(JOBS_MAX // 2))
        output = replay("replay", "--url", self._url, "--cases", folder, "--shuffle", *at_once)
        return output, self._counts[serial]


@pytest.mark.parametrize("number", range(ROUNDS))
@pytest.mark.slow
@pytest.mark.alone
def test_http_of_a_cluster(cluster: AgentCluster, tmp_path: Path, number: int) -> None:
    """A follower and a client agent respond like a single server, at the same time."""
    on_follower = recordings_for(KIT / "cases", IN_A_CLUSTER)
    on_client = recordings_for(KIT / "cases", IN_A_CLUSTER, ON_A_CLIENT)
    asked = [
        Replayed(cluster.followers()[0], on_follower, tmp_path / "follower"),
        Replayed(cluster.clients[0], on_client, tmp_path / "client"),
    ]
    with ThreadPoolExecutor() as pool:
        outcomes = list(pool.map(lambda each: each.replay(serial=False), asked))
    outcomes += [each.replay(serial=True) for each in asked]
    for output, count in outcomes:
        assert_passed(output, count)


@pytest.mark.parametrize("kind", ["cases", "cli"])
def test_few_cases_need_a_single_server(kind: str) -> None:
    """The rules must exclude only a minority of the cases in each file."""
    for recording in recordings_for(KIT / kind, IN_A_CLUSTER, ON_A_CLIENT):
        assert len(recording.excluded) <= len(recording.cases), recording.excluded


def replay_command_lines(*arguments: str) -> str:
    second = f"{PROGRAM} agent -data-dir {{data_dir}} -config-dir {{config_dir}}"
    own = ("--cli", PROGRAM, "--program", "registry", "--client-agent", second)
    return replay("replay_cli", *own, "--shuffle", *arguments)


@pytest.mark.parametrize("number", range(ROUNDS))
def test_command_line(number: int) -> None:
    output = replay_command_lines("--agent", agent_command(PROGRAM, "dev"))
    assert_passed(output, case_count(KIT / "cli"))


@pytest.mark.campaign
@pytest.mark.parametrize("number", range(ROUNDS))
@pytest.mark.parametrize("asked", ["follower", "client"])
def test_command_line_of_a_cluster(
    cluster: AgentCluster, tmp_path: Path, asked: str, number: int
) -> None:
    agent = cluster.clients[0] if asked == "client" else cluster.followers()[0]
    rules = (IN_A_CLUSTER, ON_A_CLIENT) if asked == "client" else (IN_A_CLUSTER,)
    count = write(recordings_for(KIT / "cli", *rules), tmp_path / "cases")
    folder = str(tmp_path / "cases")
    output = replay_command_lines("--url", url_of(agent), "--cases", folder)
    assert_passed(output, count)


def access_control_cases(kind: str, folder: Path, program: str = PROGRAM) -> tuple[list[str], int]:
    """The arguments that replay a set with access control, and the number of its cases."""
    chosen = [one for one in recordings_of(KIT / kind) if IS_LONG or one.area != SLOW_AREA]
    count = write(chosen + (engine_case() if kind == "cases-acl" else []), folder)
    shutil.copy(KIT / kind / SETTINGS, folder)
    return ["--cases", str(folder), "--agent", agent_command(program, "server")], count


@pytest.mark.parametrize("number", range(ROUNDS))
def test_http_with_access_control(number: int, tmp_path: Path) -> None:
    with comparing(tmp_path) as program:
        arguments, count = access_control_cases("cases-acl", tmp_path / "cases", program)
        assert_passed(replay("replay", *arguments, "--shuffle"), count)


@pytest.mark.parametrize("number", range(ROUNDS))
@pytest.mark.slow
@pytest.mark.alone
def test_command_line_with_access_control(number: int, tmp_path: Path) -> None:
    arguments, count = access_control_cases("cli-acl", tmp_path / "cases")
    assert_passed(replay_command_lines(*arguments), count)


@pytest.mark.campaign
def test_enforcement_in_a_cluster(tmp_path: Path) -> None:
    """A follower and a client agent pass tokens on, and return denials like a single server."""
    areas = ("enforce-kv", "enforce-catalog", "enforce-query", "enforce-operator")
    recordings = [
        replace(one, cases=tuple(case for case in one.cases if "server" not in case))
        for one in recordings_for(KIT / "cases-acl", IN_A_CLUSTER, ON_A_CLIENT)
        if one.area in areas
    ]
    settings = KIT / "cases-acl" / SETTINGS
    config = yaml.safe_load(settings.read_text())["agent"]
    cluster = ClusterOnChosenEngine(tmp_path, servers=3, clients=1, config=config)
    for agent in cluster.agents:
        master = config["acl"]["tokens"]["master"]
        agent.client = Client(Settings(address=agent.http_address, token=master))
    with cluster:
        for agent, expected in (
            (cluster.followers()[0], recordings),
            (cluster.clients[0], [with_early_revocation(one) for one in recordings]),
        ):
            folder = tmp_path / "cases" / agent.name
            count = write(expected, folder)
            shutil.copy(settings, folder)
            assert_passed(replay("replay", "--url", url_of(agent), "--cases", str(folder)), count)
