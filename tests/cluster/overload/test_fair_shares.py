"""Callers without a token flood real agents. The agents stay up, and serve all other callers."""

import resource
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import dns.message
import dns.query
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, AgentProcess, wait_until
from support.access.authorities import FileAuthority
from support.agents.services import register
from support.platforms.linux import needs_loopback_addresses

STATUS = b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n"


class Flood(ExitStack):
    """Connections that stay open until the end of the test."""

    def open(self, agent: AgentProcess, port: str, source: str, data: bytes = b"") -> socket.socket:
        target = agent.address, agent.ports[port]
        sock = self.enter_context(socket.create_connection(target, 30, (source, 0)))
        with suppress(ConnectionError):
            sock.sendall(data)
        return sock


@pytest.fixture
def flood() -> Iterator[Flood]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 20_000)), hard))
    with Flood() as made:
        made.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        yield made


def with_limit(option: str, files: int) -> list[str]:
    return ["sh", "-c", f'ulimit {option} {files} && exec "$@"', "sh"]


def source_of(number: int) -> str:
    return f"127.9.{number // 250}.{number % 250 + 1}"


def assert_serves(agent: AgentProcess) -> None:
    """Write enough that the store needs new files, and ask each other port."""
    for number in range(40):
        assert agent.client.put(f"/v1/kv/{number}", body=bytes(500_000)).json() is True
    question = dns.message.make_query(f"{agent.name}.node.consul.", "A")
    assert dns.query.tcp(question, agent.address, 30, agent.ports["dns"]).answer
    assert dns.query.udp(question, agent.address, 30, agent.ports["dns"]).answer
    agent.client.put(f"/v1/agent/join/{agent.address}:{agent.ports['serf_lan']}")
    assert "Too many open files" not in agent.log_tail(100_000)
    assert sum(map(len, agent.log_path.read_text().splitlines())) < 20_000


@pytest.mark.parametrize("files", [1024, pytest.param(256, marks=pytest.mark.slow)])
@pytest.mark.slow
def test_silent_connections_leave_files_for_the_store(
    files: int, flood: Flood, tmp_path: Path
) -> None:
    names = (*PORT_NAMES, "https")
    ports = dict(zip(names, free_ports(len(names), "127.0.0.1"), strict=True))
    issued = FileAuthority(tmp_path / "tls").issue()
    config: dict[str, object] = {key: issued[key] for key in ("cert_file", "key_file")}
    config["limits"] = {"https_handshake_timeout": "5m"}
    with AgentProcess(
        tmp_path, config=config, ports=ports, prefix=with_limit("-n", files)
    ) as agent:
        for _ in range(1200):
            flood.open(agent, "https", "127.0.0.1")
        for port in names:
            for number in range(400):
                flood.open(agent, port, source_of(number))
        for number in range(600):
            flood.open(agent, "http", source_of(number), STATUS)
        assert_serves(agent)


@pytest.mark.slow
def test_checks_and_recursors_leave_files_for_the_store(flood: Flood, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    silent = flood.enter_context(socket.create_server(("127.0.0.1", port), backlog=1000))
    address = f"127.0.0.1:{port}"
    recursor = flood.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    recursor.bind(silent.getsockname())
    config: dict[str, object] = {"recursors": [address], "dns_config": {"recursor_timeout": "1m"}}
    with AgentProcess(tmp_path, config=config, prefix=with_limit("-n", 256)) as agent:
        check = {"HTTP": f"http://{address}/", "Interval": "1s", "Timeout": "5m"}
        question = dns.message.make_query("example.test.", "A").to_wire()
        for number in range(300):
            agent.client.put("/v1/agent/check/register", json_body={"Name": f"c{number}", **check})
            for _ in range(8):
                recursor.sendto(question, (agent.address, agent.ports["dns"]))
        assert select.select([silent], [], [], 30)[0]
        assert_serves(agent)


@needs_loopback_addresses
def test_the_agent_raises_its_limit_but_not_that_of_its_programs(
    flood: Flood, tmp_path: Path
) -> None:
    check = {"name": "files", "args": ["sh", "-c", "ulimit -n"], "interval": "1s"}
    config: dict[str, object] = {"enable_script_checks": True, "check": check}
    with AgentProcess(tmp_path, config=config, prefix=with_limit("-S -n", 200)) as agent:
        held = [flood.open(agent, "http", source_of(number), STATUS) for number in range(300)]
        assert all(sock.recv(12) == b"HTTP/1.1 200" for sock in held)
        agent.client.put("/v1/agent/check/register", json_body={**check, "name": "later"})

        def outputs() -> list[str]:
            return [each["Output"] for each in agent.client.get("/v1/agent/checks").json().values()]

        wait_until(lambda: outputs() == ["200\n"] * 2, lambda: str(outputs()))


@pytest.mark.slow
@pytest.mark.parametrize(("count", "name_bytes"), [(113, 1_000_000), (17_000, 1)])
def test_blocking_reads_at_one_agent_lock_nobody_out(
    count: int, name_bytes: int, flood: Flood, tmp_path: Path
) -> None:
    with AgentCluster(tmp_path, servers=1, clients=2) as cluster:
        attacked = cluster.clients[0]
        index = attacked.client.get("/v1/catalog/nodes").index
        poll = select.poll()
        for number in range(count):
            # Shorter and shorter names fill each gap that the long ones leave.
            name = f"{number}{'x' * (name_bytes >> max(0, number - 66) // 2)}"
            head = f"GET /v1/health/service/{name}?index={index} HTTP/1.1\r\nHost: a\r\n\r\n"
            poll.register(flood.open(attacked, "http", source_of(number // 190), head.encode()), 1)
        assert poll.poll(120_000), "some reads are refused"
        for agent in cluster.agents:
            assert agent.client.put("/v1/kv/a", body=bytes(400_000), timeout=60).json() is True
            agent.client.get("/v1/kv/a", {"index": "999999", "wait": "10ms"})
        register(attacked.client, "web")
        catalog = cluster.servers[0].client
        wait_until(lambda: "web" in catalog.get("/v1/catalog/services").json(), "anti-entropy")
