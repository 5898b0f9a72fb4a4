"""UDP, HTTP/2 and OS service checks, and TCP over TLS, against real servers on the loopback."""

import asyncio
import ssl
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from hyperframe.frame import GoAwayFrame, PingFrame, SettingsFrame

from registry.agent.outbound.dialer import ClientTls, Dialer
from registry.agent.outbound.scripts import Scripts
from registry.builtins import registry_check_types
from registry.config.check_types import check_key
from registry.config.definition_bodies import check_body
from registry.config.definition_reader import DefinitionOrigin, read_check
from registry.hooks import CheckResult
from registry.values.definitions import CheckDefinition
from registry.values.text.durations import MILLISECOND, SECOND
from support.agents.probes import bound, run_once

KINDS = {kind.key: kind for kind in registry_check_types()}
CLOSED = "127.0.0.1:9"

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def read(source: DefinitionOrigin = "http", **members: object) -> CheckDefinition:
    return read_check({"Name": "c", **members}, source=source)


async def run(timeout_ns: int = 10 * SECOND, ca_file: str = "", **members: object) -> CheckResult:
    """Run the check that an HTTP body with these members defines."""
    definition = read(**members)
    runner = KINDS[check_key(definition)].create({}, definition)
    with closing(Dialer(ClientTls(ca_file=ca_file))) as dialer, closing(Scripts()) as scripts:
        return await run_once(bound(runner, dialer, scripts), timeout_ns)


@asynccontextmanager
async def listening(serve: Serve, tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await serve(reader, writer)
        except asyncio.IncompleteReadError, OSError:
            """The client has disconnected."""
        finally:
            writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0, ssl=tls)
    async with server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[ssl.SSLContext, str]:
    """Return a server's TLS context, and the file to trust; the certificate is for
    `shop.example`."""
    root = tmp_path_factory.mktemp("tls")
    key = root / "key.pem"
    path = root / "cert.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    name = ["-subj", "/CN=shop", "-addext", "subjectAltName=DNS:shop.example"]
    files = ["-keyout", str(key), "-out", str(path)]
    subprocess.run([*command.split(), *name, *files], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path, key)
    context.set_alpn_protocols(["h2"])
    return context, str(path)


@pytest.mark.parametrize(
    ("members", "source", "key"),
    [
        ({"UDP": "h:1"}, "http", "udp"),
        ({"H2PING": "h:1", "H2PingUseTLS": False}, "http", "h2ping"),
        ({"OSService": "ssh"}, "http", "os_service"),
        ({"os_service": "ssh"}, "file", "os_service"),
        ({"udp": "h:1"}, "file", "udp"),
        ({"TCP": "h:1", "TCPUseTLS": True, "UDP": ""}, "http", "tcp"),
    ],
)
def test_each_kind_is_selected_by_its_member(
    members: Any, source: DefinitionOrigin, key: str
) -> None:
    definition = read(source, **members)
    assert check_key(definition) == key
    assert read(**check_body(definition)) == definition


async def test_udp() -> None:
    class Echo(asyncio.DatagramProtocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def datagram_received(self, data: bytes, address: Any) -> None:
            if data:
                self.transport.sendto(data, address)

    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(Echo, ("127.0.0.1", 0))
    address = f"127.0.0.1:{transport.get_extra_info('sockname')[1]}"
    success = CheckResult("passing", f"UDP connect {address}: Success")
    with closing(transport):
        assert await run(UDP=address, Body="x") == success
        assert await run(20 * MILLISECOND, UDP=address) == success  # no answer counts as passing
    refused = f"dial udp {CLOSED}: connect: connection refused"
    assert await run(UDP=CLOSED, Body="x") == CheckResult("critical", refused)
    assert await run(UDP=CLOSED) == CheckResult("critical", refused)


async def _ping_server(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    connection = H2Connection(H2Configuration(client_side=False))
    connection.initiate_connection()
    while data := await reader.read(4096):
        connection.receive_data(data)
        writer.write(connection.data_to_send())


async def test_h2ping(certificate: tuple[ssl.SSLContext, str]) -> None:
    context, ca_file = certificate
    success = CheckResult("passing", "HTTP2 ping was successful")
    async with listening(_ping_server) as address:
        assert await run(H2PING=address, H2PingUseTLS=False) == success
    async with listening(_ping_server, context) as address:
        assert (await run(H2PING=address)).status == "critical"  # an unknown certificate
        assert await run(H2PING=address, TLSSkipVerify=True) == success
        assert await run(H2PING=address, TLSServerName="shop.example", ca_file=ca_file) == success


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak HTTP/2"),
        (SettingsFrame().serialize() + GoAwayFrame().serialize(), "closed the connection"),
        (PingFrame().serialize() * 2500, "no response"),
        (b"", "closed the connection"),
    ],
    ids=["HTTP/1.1", "GOAWAY", "a flood", "nothing"],
)
async def test_h2ping_of_a_server_that_gives_no_answer(answer: bytes, cause: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(4096)
        writer.write(answer)
        if answer:
            with suppress(ConnectionError):
                await reader.read()

    async with listening(serve) as address:
        result = await run(H2PING=address, H2PingUseTLS=False)
    assert result.status == "critical"
    assert result.output.startswith("HTTP2 ping failed: ")
    assert cause in result.output


async def test_tcp_over_tls(certificate: tuple[ssl.SSLContext, str]) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    context, ca_file = certificate
    async with listening(serve, context) as address:
        tls = {"TCP": address, "TCPUseTLS": True}
        assert (await run(**tls)).output.startswith("tls: failed to verify certificate: self")
        assert (await run(**tls, ca_file=ca_file)).status == "critical"  # wrong host name
        assert (await run(**tls, ca_file=ca_file, TLSServerName="shop.example")).status == "passing"
        assert (await run(**tls, TLSSkipVerify=True)).status == "passing"
    async with listening(serve) as address:
        assert (await run(TCP=address)).status == "passing"


@pytest.mark.parametrize(
    ("state", "status"),
    [("active", "passing"), ("activating", "warning"), ("inactive", "critical")],
)
async def test_os_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, status: str
) -> None:
    program = tmp_path / "systemctl"
    program.write_text(f'#!/bin/sh\n[ "$*" = "is-active -- shop" ] && echo {state}\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    result = await run(OSService="shop")
    assert result.status == status
    assert result.output.startswith('Service "shop" is ')


async def test_os_service_without_systemd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    result = await run(OSService="shop")
    assert result.status == "critical"
    assert result.output.startswith("checks of OS services need systemd")
