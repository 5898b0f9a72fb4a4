"""Many connections together cannot take all files or all memory, and others still get through."""

import asyncio
import errno
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from registry.agent.process.listen_sockets import ListenAddress
from registry.http.api import ApiRequest, ApiResponse, Routes
from registry.http.connections import memory
from registry.http.connections.deadlines import Deadlines
from registry.http.dispatch.routing import Router
from registry.http.server import HttpServer
from registry.runtime import listener, open_files
from registry.testing.api_server import make_facade
from support.access.authorities import FileAuthority
from support.access.secure_agents import config_of
from support.http_api.wire import Wire, connect
from support.platforms.linux import needs_loopback_addresses
from support.timing.waiting import until

GET = b"GET /v1/kv/a?raw HTTP/1.1\r\nHost: x\r\n\r\n"
PUT = b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 400000\r\n\r\n"


class Clients(AsyncExitStack):
    async def open(self, port: int, source: str = "127.0.0.1", **options: Any) -> Wire:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, local_addr=(source, 0), **options
        )
        return self.keep(reader, writer)

    def keep(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Wire:
        self.callback(lambda: writer.transport.abort())  # also keeps the writer alive
        return Wire(reader, writer)


@pytest.fixture
async def clients() -> AsyncIterator[Clients]:
    async with Clients() as made:
        yield made


async def started(clients: Clients, tmp_path: Path, *addresses: ListenAddress) -> HttpServer:
    files = FileAuthority(tmp_path).issue()
    config = config_of(files)
    deadlines = Deadlines(sweep_s=0.02)
    server = HttpServer(make_facade(config=config), listeners=list(addresses), deadlines=deadlines)
    await server.start()
    clients.push_async_callback(server.stop)
    return server


@pytest.mark.parametrize("kind", ["http", "https", "unix"])
@needs_loopback_addresses
async def test_silent_connections_displace_each_other(
    kind: str, clients: Clients, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_files, "CONNECTIONS_MAX", 16)
    path = f"{tmp_path}/s"
    attacked = ListenAddress(
        f"unix://{path}" if kind == "unix" else "127.0.0.1", 0, kind == "https"
    )
    server = await started(clients, tmp_path, ListenAddress("127.0.0.1"), attacked)
    regular = await clients.open(server.port)
    assert (await regular.request(GET)).status == 404
    silent = []
    for number in range(40):
        if kind == "unix":
            silent.append(clients.keep(*await asyncio.open_unix_connection(path)))
        else:
            silent.append(await clients.open(int(server.addresses[1][1]), f"127.9.0.{number + 1}"))
    await until(lambda: sum(wire.reader.at_eof() for wire in silent) == 40 - 15, seconds=5)
    assert (await regular.request(GET)).status == 404
    assert (await (await clients.open(server.port)).request(GET)).status == 404


async def test_silent_connections_do_not_lock_out_their_address(
    server: HttpServer, clients: Clients
) -> None:
    server.limit.maximum = 2
    silent = [await clients.open(server.port) for _ in range(server.limit.opening_max() + 5)]
    await until(lambda: sum(wire.reader.at_eof() for wire in silent) == 5, seconds=5)
    async with connect(server.port) as wire:
        assert (await wire.request(GET)).status == 404


@needs_loopback_addresses
async def test_established_connections_are_taken_from_the_largest_network(
    serve: Any, clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_files, "CONNECTIONS_MAX", 16)
    server: HttpServer = await serve()
    sources = ["127.0.0.1"] * 3 + [f"127.9.{number}.1" for number in range(30)]
    wires = []
    for source in sources:
        wires.append(await clients.open(server.port, source))
        assert (await wires[-1].request(GET)).status == 404
    await until(lambda: len(server.state.connections) == 16, seconds=5)
    for wire in wires[:3]:
        assert (await wire.request(GET)).status == 404


async def test_accept_pauses_while_the_process_has_no_files(
    clients: Clients,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    server = await started(clients, tmp_path, ListenAddress("127.0.0.1", 0, tls=True))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    failed_at_s: list[float] = []
    accept = socket.socket.accept
    loop = asyncio.get_running_loop()

    def fail_thrice(sock: socket.socket) -> Any:
        if len(failed_at_s) == 3:
            return accept(sock)
        failed_at_s.append(loop.time())
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket.socket, "accept", fail_thrice)
    wire = await clients.open(server.port, ssl=context)
    assert (await wire.request(GET)).status == 404
    assert failed_at_s[2] - failed_at_s[0] > listener.RETRY_S
    assert caplog.text.count("cannot accept connections") == 1


@pytest.mark.parametrize(
    "beginning", [PUT + bytes(7000), b"GET / HTTP/1.1\r\nX: " + b"x" * 7000], ids=["body", "head"]
)
@needs_loopback_addresses
async def test_unfinished_requests_share_a_memory_limit(
    beginning: bytes, serve: Any, clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory, "REQUEST_BYTES_MAX", 50_000)
    server: HttpServer = await serve()
    slow = [await clients.open(server.port, f"127.9.0.{number + 1}") for number in range(10)]
    for wire in slow:
        await wire.send(beginning)
    async with asyncio.timeout(5):
        denied = await slow[0].response()
    assert (denied.status, denied.header("Retry-After")) == (429, "1")
    async with connect(server.port) as wire:
        assert (await wire.request(PUT.replace(b"400000", b"9000") + bytes(9000))).body == b"true"
    for wire in slow:
        wire.writer.close()
    await until(lambda: server.memory.requests.held == 0, seconds=5)


@pytest.mark.parametrize("tls", [False, True], ids=["http", "https"])
@pytest.mark.parametrize("is_shared", [False, True], ids=["different answers", "one answer"])
async def test_slow_readers_share_a_memory_limit(
    tls: bool, is_shared: bool, clients: Clients, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients that read the same body from the response cache hold it only once."""
    monkeypatch.setattr(memory, "RESPONSE_BYTES_MAX", 1_600_000)
    server = await started(clients, tmp_path, ListenAddress("127.0.0.1", 0, tls))
    routes = Routes()
    body = bytes(400_000)

    @routes.get("/v1/kv/a")
    async def large(request: ApiRequest) -> ApiResponse:
        """Return a large body."""
        return ApiResponse(200, body if is_shared else bytes(400_000))

    server.request_pipeline.install(Router([routes]))
    (port,) = server._servers
    sock = port._socket if isinstance(port, listener.Listener) else port.sockets[0]
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    fast = await clients.open(server.port, ssl=context if tls else None)

    def ask_without_reading() -> socket.socket:
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.connect(("127.0.0.1", server.port))
        sock = context.wrap_socket(sock) if tls else sock
        sock.sendall(GET)
        return sock

    for _ in range(8):
        clients.enter_context(closing(await asyncio.to_thread(ask_without_reading)))
    held = server.memory
    if is_shared:
        await until(lambda: held.readers.total() == 8 and held.responses.held == 400_000, seconds=5)
    else:
        await until(lambda: len(server.state.connections) == 1 + 4, seconds=5)
    assert len((await fast.request(GET)).body) == 400_000
