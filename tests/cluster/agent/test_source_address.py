"""Agents connect to each other from `bind_addr`, as the other side sees it."""

import socket
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

from registry.testing.process import AgentProcess, wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("key", "config", "source"),
    [
        pytest.param("retry_join", {}, "127.0.0.7", id="LAN"),
        pytest.param("retry_join_wan", {"serf_wan": "127.0.0.8"}, "127.0.0.8", id="WAN"),
    ],
)
def test_gossip_streams(tmp_path: Path, key: str, config: dict[str, object], source: str) -> None:
    with socket.create_server(("127.0.0.9", 0)) as listener:
        listener.settimeout(30)
        config = {**config, key: [f"127.0.0.9:{listener.getsockname()[1]}"]}
        with AgentProcess(tmp_path, arguments=["-dev"], address="127.0.0.7", config=config):
            connection, peer = listener.accept()
            connection.close()
    assert peer[0] == source


def test_raft_and_calls_of_clients(tmp_path: Path) -> None:
    first = AgentProcess(tmp_path / "1", name="first", address="127.0.0.11")
    join = f"-retry-join=127.0.0.11:{first.ports['serf_lan']}"
    second = AgentProcess(
        tmp_path / "2", name="second", address="127.0.0.12", arguments=["-server", join]
    )
    client = AgentProcess(tmp_path / "3", name="client", address="127.0.0.13", arguments=[join])

    def callers(server: AgentProcess) -> set[str]:
        assert server.process is not None
        return {
            each.raddr.ip
            for each in psutil.Process(server.process.pid).net_connections("tcp")
            if each.raddr and each.laddr.port == server.ports["server"]
        }

    with ExitStack() as stack:
        for agent in (first, second, client):
            stack.enter_context(agent)
        wait_until(lambda: len(client.client.get("/v1/status/peers").json()) == 2, "two voters")
        assert callers(first) | callers(second) == {"127.0.0.11", "127.0.0.12", "127.0.0.13"}
