"""The commands of the compose example, with a network namespace in place of each container."""

from __future__ import annotations

import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from registry.cli.container import command_line
from registry.testing.process import wait_until
from support.network.netns import NamespaceNetwork, unavailable_reason

COMPOSE = Path(__file__).resolve().parents[2] / "examples" / "docker-compose" / "docker-compose.yml"
SERVICES = yaml.safe_load(COMPOSE.read_text())["services"]
PROGRAM = (sys.executable, "-m", "registry")

pytestmark = pytest.mark.slow

Prefixes = dict[str, tuple[str, ...]]


@pytest.fixture
def containers(tmp_path: Path) -> Iterator[Prefixes]:
    """Start the services, and return the words that run a command in each."""
    if reason := unavailable_reason():
        pytest.skip(reason)
    with NamespaceNetwork(len(SERVICES), seed=0) as network, ExitStack() as stack:
        nodes = dict(zip(SERVICES, network.hosts, strict=True))
        hosts = tmp_path / "hosts"
        hosts.write_text("".join(f"{host.address} {name}\n" for name, host in nodes.items()))
        # `ip netns exec` has a mount namespace of its own.
        resolving = ("sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts))
        for name, host in nodes.items():
            (tmp_path / name / "config").mkdir(parents=True)
            _, *words = command_line(shlex.split(SERVICES[name]["command"]), {})
            words = [word.replace("/consul", str(tmp_path / name)) for word in words]
            agent = subprocess.Popen([*host.prefix, *resolving, *PROGRAM, *words])
            stack.enter_context(agent)
            stack.callback(agent.kill)
        yield {name: tuple(host.prefix) for name, host in nodes.items()}


def test_three_servers_and_a_client_form_a_cluster(containers: Prefixes) -> None:
    def run(name: str, *words: str) -> subprocess.CompletedProcess[str]:
        command = [*containers[name], *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    def is_healthy(name: str) -> bool:
        return run(name, *PROGRAM, *SERVICES[name]["healthcheck"]["test"][2:]).returncode == 0

    def servers_by_dns() -> list[str]:
        question = "dig +short @10.83.0.4 -p 8600 consul.service.consul"
        return sorted(run("node1", *question.split()).stdout.split())

    wait_until(lambda: all(map(is_healthy, SERVICES)), "healthy containers", seconds=120)
    wait_until(lambda: run("node1", *PROGRAM, "members").stdout.count("alive") == 4, "members")
    assert run("node4", *PROGRAM, "kv", "put", "foo", "Hello foo").returncode == 0
    assert run("node2", *PROGRAM, "kv", "get", "foo").stdout == "Hello foo\n"
    wait_until(lambda: servers_by_dns() == ["10.83.0.1", "10.83.0.2", "10.83.0.3"], "DNS")
