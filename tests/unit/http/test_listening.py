"""Listening sockets that are open before the server starts: clients wait, or are disconnected."""

import asyncio
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from registry.agent.process.listen_sockets import early_sockets
from registry.config.values import Addresses, AgentConfig, Ports
from registry.http.server import HttpServer
from registry.testing.api_server import make_facade
from registry.testing.ports import free_ports

GET = b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"

#: Modules that an agent must load only after its port is open.
LATE_MODULES = {
    "cryptography",
    "grpc",
    "httpx",
    "lark",
    "psutil",
    "registry.agent.node",
    "registry.http.server",
    "registry.server.server",
    "rocksdict",
    "starlette",
    "uvicorn",
}

LOADED_AT_THE_PORT = """
import sys
import registry.cli.commands.agent
from registry.agent.process.startup import read_startup
from registry.agent.process.listen_sockets import early_sockets
from registry import builtins
read_startup(["-dev"], builtins.load())
print(*sys.modules)
"""


def _connected(path: Path, port: int) -> list[socket.socket]:
    unix = socket.socket(socket.AF_UNIX)
    unix.connect(str(path))
    clients = [unix, socket.create_connection(("127.0.0.1", port))]
    for client in clients:
        client.settimeout(10)
        client.sendall(GET)
    return clients


def _config(path: Path, port: int) -> AgentConfig:
    return AgentConfig(addresses=Addresses(http=f"unix://{path} 127.0.0.1"), ports=Ports(http=port))


async def test_a_client_that_connects_before_the_start_gets_a_response(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    port = free_ports(1)[0]
    config = _config(path, port)
    with early_sockets(config) as sockets:
        clients = _connected(path, port)
        server = HttpServer(make_facade(config=config), sockets=sockets)
        await server.start()
        try:
            assert not sockets
            for client in clients:
                with client:
                    answer = await asyncio.to_thread(client.recv, 1000)
                assert answer.startswith(b"HTTP/1.1 200")
        finally:
            await server.stop()
    assert not path.exists()


def test_a_failed_start_disconnects_waiting_clients(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    port = free_ports(1)[0]
    with early_sockets(_config(path, port)):
        clients = _connected(path, port)
    for client in clients:
        with client, pytest.raises(ConnectionResetError):
            client.recv(1)
    assert not path.exists()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))


def test_a_port_in_use_is_reported_by_the_server(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        early_sockets(_config(path, taken.getsockname()[1])) as sockets,
    ):
        assert not sockets
        assert not path.exists()


def test_little_is_loaded_before_the_port_is_open() -> None:
    run = subprocess.run(
        [sys.executable, "-c", LOADED_AT_THE_PORT], capture_output=True, text=True, check=True
    )
    assert not LATE_MODULES & {*run.stdout.split()}
