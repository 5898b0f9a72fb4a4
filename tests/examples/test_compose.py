"""The commands of `docker-compose.md`, with a network namespace in place of each container."""

import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from registry.cli.container import command_line
from registry.testing.process import wait_until
from support.network.netns import NamespaceNetwork, unavailable_reason
from tools.docs.blocks import blocks
from tools.docs.manual import DOCS
from tools.docs.terminal import steps, terminal
from tools.releases.requirements import REPOSITORY

EXAMPLE = "examples/docker-compose"
SERVICES = yaml.safe_load((REPOSITORY / EXAMPLE / "docker-compose.yml").read_text())["services"]
PROGRAM = (sys.executable, "-m", "registry")

pytestmark = pytest.mark.slow


class Containers:
    """The services of the compose file. `root / NAME` stands in for a container's `/consul`."""

    def __init__(self, network: NamespaceNetwork, root: Path) -> None:
        self.hosts = dict(zip(SERVICES, network.hosts, strict=True))
        self._root = root
        self._agents: dict[str, subprocess.Popen[bytes]] = {}
        lines = (f"{host.address} {name}\n" for name, host in self.hosts.items())
        (root / "hosts").write_text("".join(lines))

    def up(self) -> None:
        for name in SERVICES:
            (self._root / name / "config").mkdir(parents=True)
            self.start(name)
        wait_until(lambda: all(map(self._is_healthy, SERVICES)), "healthy containers", seconds=120)

    def start(self, name: str) -> None:
        # `ip netns exec` has a mount namespace of its own.
        resolving = ("sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', f"{self._root}/hosts")
        _, *words = command_line(shlex.split(SERVICES[name]["command"]), {})
        words = [word.replace("/consul", str(self._root / name)) for word in words]
        command = [*self.hosts[name].prefix, *resolving, *PROGRAM, *words]
        self._agents[name] = subprocess.Popen(command)

    def stop(self, name: str) -> None:
        with self._agents[name] as agent:
            agent.terminate()
            with suppress(subprocess.TimeoutExpired):
                agent.wait(10)  # as long as Docker waits
            agent.kill()

    def down(self) -> None:
        for agent in self._agents.values():
            agent.kill()
            agent.wait()

    def run(self, name: str, *words: str) -> subprocess.CompletedProcess[str]:
        command = [*self.hosts[name].prefix, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    def _is_healthy(self, name: str) -> bool:
        return self.run(name, *PROGRAM, *SERVICES[name]["healthcheck"]["test"][2:]).returncode == 0


@pytest.fixture
def containers(tmp_path: Path) -> Iterator[Containers]:
    if reason := unavailable_reason():
        pytest.skip(reason)
    with NamespaceNetwork(len(SERVICES), seed=0) as network:
        made = Containers(network, tmp_path)
        yield made
        made.down()


@pytest.mark.essential
def test_a_reader_can_follow_the_page(containers: Containers, tmp_path: Path) -> None:
    follow_with(containers, (DOCS / "docker-compose.md").read_text(), tmp_path)


def test_a_reader_can_start_the_cluster_of_the_readme(
    containers: Containers, tmp_path: Path
) -> None:
    readme = blocks((REPOSITORY / "README.md").read_text())
    (block,) = (each for each in readme if "docker compose" in each.text)
    follow_with(containers, f"<!-- repeat: gossip -->\n```console\n{block.text}```", tmp_path)


def follow_with(containers: Containers, text: str, tmp_path: Path) -> None:
    def dns_lists_the_servers() -> bool:
        question = "dig +short @10.83.0.4 -p 8600 consul.service.consul"
        addresses = containers.run("node1", *question.split()).stdout.split()
        return sorted(addresses) == ["10.83.0.1", "10.83.0.2", "10.83.0.3"]

    (tmp_path / EXAMPLE).mkdir(parents=True)
    with terminal(tmp_path, {}) as reader:
        for step in steps(text):
            match shlex.split(step.command):
                case ["docker", "compose", "up", "-d", "--wait"]:
                    containers.up()
                    wait_until(dns_lists_the_servers, "the servers in DNS", seconds=90)
                case ["docker", "compose", "stop", name]:
                    containers.stop(name)
                case ["docker", "compose", "start", name]:
                    containers.start(name)
                case ["docker", "compose", "down", "--volumes"]:
                    containers.down()
                case ["docker", "exec", name, *words]:
                    command = shlex.join([*containers.hosts[name].prefix, *words])
                    reader.run(*step._replace(command=command))
                case ["docker", "cp", file, target]:
                    reader.run(f"cp {file} {tmp_path}/{target.replace(':/consul', '')}", [])
                case ["docker", *_]:
                    pytest.fail(f"this test cannot imitate `{step.command}`")
                case _:
                    reader.run(*step)
