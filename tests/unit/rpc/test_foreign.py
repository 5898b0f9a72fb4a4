"""Connections in the protocol of a plugin have the limits and the TLS of the server port."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from registry.hooks import ServerProtocol
from registry.rpc.encryption.key_layer import MARK
from registry.rpc.encryption.key_proof import PROOF_MARK
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.rpc.other_protocols import ForeignConnection
from registry.rpc.security import RpcSecurity, SecurityRules, TlsPurpose
from registry.rpc.server import RpcServer
from registry.rpc.settings import RpcServerSettings
from registry.rpc.stream import PREFACE, Hello
from registry.testing.in_process import agent_in_process
from registry.values.telemetry.recorder import NullRecorder
from support.access.authorities import FileAuthority
from support.agents.local_agent import running
from support.timing.waiting import until
from tools.docs.manual import DOCS

Serve = Callable[[ForeignConnection], Awaitable[None]]


async def echo(connection: ForeignConnection) -> None:
    await connection.establish()
    while data := await connection.read():
        await connection.write(data)


@dataclass
class Protocol:
    """A `ForeignProtocol` on the listener's own event loop."""

    work: Serve
    owner: str = "test"
    outdated: str | None = None
    open: list[ForeignConnection] = field(default_factory=list)

    async def serve(self, connection: ForeignConnection) -> str:
        self.open.append(connection)
        try:
            return await connection.run(partial(self.work, connection))
        finally:
            self.open.remove(connection)

    def outdated_error(self) -> str | None:
        return self.outdated


@dataclass
class Port:
    server: RpcServer
    number: int
    protocol: Protocol
    stack: AsyncExitStack

    async def connect(self, data: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.number)
        self.stack.callback(writer.close)
        writer.write(b"e" + data)
        return reader, writer

    def check(self) -> None:
        """Do what the server does every 15 seconds."""
        for session in self.server._all_sessions():
            session.check()


@asynccontextmanager
async def port_with(work: Serve, **limits: Any) -> AsyncIterator[Port]:
    protocol = Protocol(work)
    server = RpcServer(
        Hello("dc1", "server"),
        NullRecorder(),
        hello_error=lambda hello: "",
        find_protocol={ord("e"): protocol}.get,
        settings=RpcServerSettings(**{"handshake_timeout_s": 300, "silence_max_s": 300} | limits),
    )
    number = server.bind("127.0.0.1", 0)
    async with running(server), AsyncExitStack() as stack:
        yield Port(server, number, protocol, stack)


async def rest(reader: asyncio.StreamReader) -> bytes:
    with suppress(ConnectionError):
        return await reader.read()
    return b""


async def test_registry_server_protocols() -> None:
    (code,) = re.findall(
        r"```python\n(# echo\.py\n.*?)```", (DOCS / "plugin-recipes.md").read_text(), re.S
    )
    plugin = ModuleType("echo")
    exec(code, vars(plugin))
    config = {"limits": {"rpc_handshake_timeout": "5m"}}
    async with agent_in_process({"echo": plugin}, config=config) as agent:
        port = agent.node.config.ports.server
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"ehello")
        writer.write_eof()
        assert await reader.read() == b"hello"
        writer.close()
        assert agent.report("echo")["Errors"] == []


@pytest.mark.parametrize(
    "byte", [PREFACE[0], MARK[0], PROOF_MARK[0], *(each.value for each in TlsPurpose), -1, 256]
)
def test_the_bytes_of_the_own_protocol_cannot_be_claimed(byte: int) -> None:
    with pytest.raises(ValueError, match="not free"):
        ServerProtocol(first_byte=byte, serve=print)


async def test_an_address_has_a_limit_of_connections(caplog: pytest.LogCaptureFixture) -> None:
    async with port_with(echo, connections_per_address_max=1) as port:
        reader, writer = await port.connect(b"1")
        assert await reader.read(1) == b"1"
        assert await rest((await port.connect(b"2"))[0]) == b""
        await until(lambda: "rpc_max_conns_per_client" in caplog.text)
        writer.close()
        await until(lambda: not port.server._all_sessions())
        assert await (await port.connect(b"3"))[0].read(1) == b"3"


async def test_the_handshake_has_a_time_limit() -> None:
    async def never_established(connection: ForeignConnection) -> None:
        await asyncio.Event().wait()

    async with port_with(never_established, handshake_timeout_s=0.01) as port:
        assert await rest((await port.connect(b""))[0]) == b""


@pytest.mark.parametrize("kind", ["unfinished_bytes", "unsent_bytes"])
async def test_the_connection_with_the_most_memory_is_ended(kind: str) -> None:
    async def hold(connection: ForeignConnection) -> None:
        await connection.establish()
        size = (await connection.read())[0]
        connection.hold(**{"unfinished_bytes": 0, "unsent_bytes": 0, kind: size})
        await connection.write(b"+")
        await connection.write(await connection.read())

    async with port_with(hold, **{f"{kind}_max": 100}) as port:
        large, _ = await port.connect(bytes([95]))
        assert await large.read(1) == b"+"
        small, writer = await port.connect(bytes([10]))
        assert await rest(large) == b""
        writer.write(b"alive")
        assert await rest(small) == b"+alive"


async def test_a_silent_caller_is_ended_unless_it_has_a_call() -> None:
    has_begun = asyncio.Event()
    is_done = asyncio.Event()

    async def wait(connection: ForeignConnection) -> None:
        await connection.establish()
        has_begun.set()
        await connection.call(1, is_done.wait, blocks=True)
        await connection.write(b"done")
        await connection.read()

    async with port_with(wait) as port:
        reader, _ = await port.connect(b"")
        await has_begun.wait()
        port.protocol.open[0]._active_at -= 301
        port.check()
        is_done.set()
        assert await reader.read(4) == b"done"
        port.protocol.open[0]._active_at -= 301
        port.check()
        assert await rest(reader) == b""


@pytest.mark.parametrize("cause", ["stop", "settings"])
async def test_the_protocol_learns_of_the_end_before_it_comes(cause: str) -> None:
    async def linger(connection: ForeignConnection) -> None:
        await connection.ending()
        await connection.write(b"bye")
        await asyncio.Event().wait()

    async with port_with(linger) as port:
        reader, _ = await port.connect(b"")
        await until(lambda: port.protocol.open)
        port.protocol.outdated = "changed"
        port.check() if cause == "settings" else port.server.announce_end("stopping")
        assert await reader.read(3) == b"bye"
        port.check() if cause == "settings" else port.server.close_all()
        assert await rest(reader) == b""


async def test_tls_can_be_half_closed_and_ends_with_its_authority(tmp_path: Path) -> None:
    def accepting(authority: FileAuthority) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(keys["cert_file"], keys["key_file"])
        context.load_verify_locations(authority.file)
        return context

    async def echo_at_the_end(connection: ForeignConnection) -> None:
        await connection.start_tls()
        await connection.establish()
        data = b""
        while part := await connection.read():
            data += part
        await connection.write(data)
        await connection.ending()

    authority = FileAuthority(tmp_path / "first")
    keys = authority.issue()
    security = replace(
        RpcSecurity.unprotected(), rules=SecurityRules(accepting=accepting(authority))
    )
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    dialling.load_verify_locations(authority.file)
    async with port_with(echo_at_the_end, security=security) as port:
        tls = TlsLayer(dialling)
        reader, writer = await port.connect(tls.send(b"hello"))
        while not tls.is_open:
            tls.receive(await reader.read(1 << 16))
        writer.write(tls.send(b""))
        with suppress(ssl.SSLWantReadError):
            tls._tls.unwrap()  # sends close_notify
        writer.write(tls.send(b""))
        while not (plain := tls.receive(await reader.read(1 << 16))):
            assert not reader.at_eof()
        assert plain == b"hello"

        security.rules = SecurityRules(accepting=accepting(FileAuthority(tmp_path / "second")))
        port.check()
        assert await rest(reader) == b""
