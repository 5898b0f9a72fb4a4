"""The example shop with the commands of its README: rollouts on three real servers."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from importlib.metadata import version
from itertools import groupby
from pathlib import Path
from typing import Any

import psutil
import pytest

from registry.client import ApiError, Client, Settings
from registry.testing.agent_cluster import AgentCluster, loopback_address
from registry.testing.process import START_LIMIT_S, wait_until
from support.platforms.linux import needs_loopback_addresses
from tools.docs.terminal import Step, Terminal, copy_demo, section, steps, terminal

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "shop"
CANARY, *OTHERS = INSTANCES = ["pricing-8001", "pricing-8002", "pricing-8003"]

pytestmark = [
    pytest.mark.slow,
    needs_loopback_addresses,
    pytest.mark.skipif(not shutil.which("curl"), reason="needs curl"),
    # A stalled agent does not fail its instances.
    pytest.mark.cluster(clients=1, config={"gossip_lan": {"suspicion_mult": 1000}}),
]


@dataclass
class Shop:
    """A running copy of the example, and its reader's second terminal."""

    host: str
    agent: Client
    log: Path
    reader: Terminal
    process: psutil.Process

    def steps(self, heading: str) -> list[Step]:
        """Return the steps of a section of the README, for this host, at any time and release."""
        text = section(EXAMPLE / "README.md", heading).replace("localhost", self.host)
        return steps(re.sub(r"(?<=[Rr]elease )\d+|\d\d:\d\d:\d\d", "…", text))

    def record(self) -> dict[str, list[str]]:
        """Return the currency of every configuration that each instance has got, in order."""
        text = self.log.read_text()
        return {each: re.findall(rf"{each} got the currency ([A-Z]+)", text) for each in INSTANCES}

    def record_since(self, earlier: dict[str, list[str]]) -> dict[str, list[str]]:
        """Without repetitions: a promotion gives the canary its configuration once more."""
        since = {each: got[len(earlier[each]) :] for each, got in self.record().items()}
        return {each: [currency for currency, _ in groupby(got)] for each, got in since.items()}

    def status(self) -> Any:
        return self.agent.get("/v1/release/status/pricing").json()

    def settle(self) -> None:
        """Wait until all instances are healthy, and run the current release."""

        def is_settled() -> bool:
            with suppress(ApiError):  # during an election
                status = self.status()
                found = [(each.get("Release"), each["Health"]) for each in status["Instances"]]
                return found == [(status["Release"], "passing")] * len(INSTANCES)
            return False

        wait_until(is_settled, lambda: f"settled instances: {self.status()}", seconds=90)

    def extend_ttls(self) -> None:
        """Keep a stalled instance from failing. It still sends the results of its check."""
        for name, check in self.agent.get("/v1/agent/checks").json().items():
            same = {"ID": name, "Name": check["Name"], "ServiceID": check["ServiceID"]}
            longer = same | {"TTL": "1h", "Status": "passing"}
            self.agent.put("/v1/agent/check/register", json_body=longer)

    def sell_in(self, currency: str) -> None:
        """Make an ordinary release, and wait until all instances run it."""
        self.reader.run(f"echo 'currency: {currency}' > config/pricing/prod.yaml", [])
        self.reader.run("registry release apply config -now -m Reset", [])
        self.settle()


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


@contextmanager
def open_shop(root: Path, host: str, agent: str = "", stop: int = signal.SIGINT) -> Iterator[Shop]:
    """Run the copy of the demo in `root`. At the end stop it, after which nothing may be left."""
    work = root / "build/demo"
    screen = root / "screen"
    temporary = root / "tmp"
    temporary.mkdir(exist_ok=True)
    words = [sys.executable, root / "examples/shop/run.py", f"--host={host}", f"--agent={agent}"]
    environment = os.environ | {"TMPDIR": str(temporary)}
    with screen.open("wb") as output:
        process = psutil.Popen(
            words, stdout=output, stderr=output, env=environment, start_new_session=True
        )

    def is_open() -> bool:
        assert process.poll() is None, screen.read_text()
        return "The demo is ready" in screen.read_text()

    try:
        wait_until(is_open, screen.read_text, seconds=2 * START_LIMIT_S)
        address = agent or f"{host}:8500"
        with terminal(work, {"REGISTRY_HTTP_ADDR": address}) as reader:
            yield Shop(host, Client(Settings(address=address)), work / "log", reader, process)
    finally:
        children = process.children(recursive=True) if process.poll() is None else []
        try:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, stop)
            status = process.wait(START_LIMIT_S)
            # The agent's helpers for script checks end when they notice that it has ended.
            wait_until(lambda: not any(map(is_alive, children)), lambda: f"the end of {children}")
        finally:
            left = [each for each in [process, *children] if is_alive(each)]
            for each in left:
                each.kill()
    assert (status, left, list(temporary.iterdir())) == (0, [], [])


def test_one_command_opens_the_shop_again_and_again(tmp_path: Path) -> None:
    copy_demo(tmp_path)
    host = loopback_address()
    docs_port = re.findall(r"DOCS_PORT \?= (\d+)", (tmp_path / "Makefile").read_text())[0]
    with socket.create_server((host, int(docs_port))), open_shop(tmp_path, host) as shop:
        # Other tests may overload this machine, and so delay the checks.
        assert not re.findall(r"WARN(?!.*checks are late).*", shop.log.read_text())
        checks = shop.agent.get("/v1/health/state/any").json()
        assert {each["Status"] for each in checks} == {"passing"}
        assert {each["ServiceName"] for each in checks} >= {"web", "pricing", "storefront"}
        shop.reader.run(*shop.steps("A bad release")[0])

        refused = subprocess.run(shop.process.cmdline(), capture_output=True, text=True)
        question = "Is the demo or another agent running already?"
        assert refused.stderr == f"{host}:8500 is in use. {question}\n"
        screen = (tmp_path / "screen").read_text()
    assert (tmp_path / "screen").read_text() == f"{screen}\nThe demo has stopped.\n"
    assert screen.startswith(
        f"Starting registry {version('registry-agent')} and the shop...\n\nThe demo is ready."
    )
    log = shop.log.read_text()
    assert log.startswith("==> Starting registry agent...")
    assert set(re.findall(r"(?:Consul|DEBUG|script.checks).*", log)) == {"Consul agent running!"}
    assert f"  Web UI:   http://{host}:8500/ui/" in screen.splitlines()[-20:]
    assert "registry timeline" in screen.splitlines()[-1]
    assert not re.findall(r".*(?:ERROR|Traceback|cannot).*", log)

    failing = '{"service": {"name": "mine", "check": {"ttl": "1h"}}}'
    (tmp_path / "config.d/mine.json").write_text(failing)
    with open_shop(tmp_path, host, stop=signal.SIGTERM) as shop:
        shop.extend_ttls()
        for step in shop.steps("Look around"):
            shop.reader.run(*step)
        (tmp_path / "config.d/mine.json").write_text('{"service": {"name": "mine", "prot": 1}}')
        shown = (tmp_path / "screen").read_text
        wait_until(lambda: "did you mean port?" in shown(), shown)


def test_an_agent_that_cannot_start_says_why(tmp_path: Path) -> None:
    copy_demo(tmp_path)
    (tmp_path / "config.d/mine.json").write_text("{")
    with terminal(tmp_path, {"MAKEFLAGS": ""}) as reader:
        demo = f"python examples/shop/run.py --host={loopback_address()}"
        reader.run(demo, ["…mine.json…", "The agent did not start."], status=1)
        reader.run("make run RUN_ARGS=-nonsense", ["==> …-nonsense…"], status=2)


@pytest.fixture(scope="module")
def shared_shop(cluster: AgentCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    (agent,) = cluster.clients
    copy_demo(root := tmp_path_factory.mktemp("shop"))
    with open_shop(root, agent.address, agent.http_address) as shop:
        yield shop
    assert agent.client.get("/v1/agent/services").json() == {}


@pytest.fixture
def shop(shared_shop: Shop, cluster: AgentCluster) -> Shop:
    """The shop in euros, on a whole cluster."""
    cluster.start()
    shared_shop.extend_ttls()
    shared_shop.sell_in("EUR")
    return shared_shop


def start_rollout(shop: Shop, command: str, cluster: AgentCluster, kills: bool) -> None:
    """With `kills`, the leader dies before its verdict: the canary instance is paused till then."""
    if not kills:
        shop.reader.type(command)
        return
    port = f"--port={CANARY.removeprefix('pricing-')}"
    (instance,) = (each for each in shop.process.children() if port in each.cmdline())
    instance.suspend()
    try:
        shop.reader.type(command)
        shop.reader.wait_for(["pricing, step 1 of 2: release … is on 1 canary; waiting for …"])
        cluster.leader().kill()
    finally:
        instance.resume()


def story(shop: Shop) -> list[Any]:
    """Return the timeline's releases and elections, from the last rollout's start to its end."""
    entries = shop.agent.get("/v1/timeline", {"kind": "release,leader"}).json()["Entries"]
    *_, start = (at for at, each in enumerate(entries) if each["Action"] == "running")
    *_, end = (at for at, each in enumerate(entries) if each["Kind"] == "release")
    return entries[start : end + 1]


def assert_story(entries: list[Any], verdict: str, kills: bool) -> None:
    start, *elections, end = (each["Action"] for each in entries if each["Action"] != "step")
    assert (start, end) == ("running", verdict)
    assert elections or not kills, "the former leader has given the verdict"


with_and_without_a_kill = pytest.mark.parametrize("kills", [False, True], ids=["calm", "killed"])


@pytest.mark.essential
@with_and_without_a_kill
def test_a_bad_release_rolls_itself_back(shop: Shop, cluster: AgentCluster, kills: bool) -> None:
    before = shop.record()
    current = shop.status()["Release"]
    edit, apply, timeline = shop.steps("A bad release")
    shop.reader.run(*edit)
    start_rollout(shop, f"{apply.command} -grace=1s", cluster, kills)
    shop.reader.expect(apply.shown, status=3)
    shop.settle()
    assert shop.status()["Release"] == current

    shop.reader.run(*timeline)
    assert_story(story(shop), "failed", kills)

    # An instance gets its configurations in order. With a later one, its record is complete.
    shop.sell_in("USD")
    expected = {CANARY: ["CHF", "EUR", "USD"]} | {each: ["USD"] for each in OTHERS}
    assert shop.record_since(before) == expected


@with_and_without_a_kill
def test_a_good_release_is_promoted(shop: Shop, cluster: AgentCluster, kills: bool) -> None:
    before = shop.record()
    edit, apply, visit = shop.steps("A good release")
    shop.reader.run(*edit)
    # Within the grace, a failure by a stall counts as a restart.
    start_rollout(shop, f"{apply.command} -bake=1s -grace=1h", cluster, kills)
    shop.reader.expect(apply.shown)
    shop.settle()
    shop.reader.run(*visit)
    assert shop.record_since(before) == {each: ["USD"] for each in INSTANCES}

    entries = story(shop)
    assert_story(entries, "promoted", kills)
    steps = [each["Time"] for each in entries if each["Action"] == "step"]
    second_step = datetime.fromisoformat(steps[1])
    reports = {each["Instance"]: each["Time"] for each in shop.status()["Instances"]}
    early = [each for each in INSTANCES if datetime.fromisoformat(reports[each]) < second_step]
    assert early == [CANARY]
