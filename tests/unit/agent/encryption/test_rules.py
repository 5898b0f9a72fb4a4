"""Which callers a server port accepts, by the configuration of both sides."""

import asyncio
import itertools
import ssl
import time
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.agent.roles.settings import network_settings
from registry.errors import Unreachable
from registry.rpc.caller import RemoteClient
from registry.rpc.connection import dial
from registry.rpc.security import RpcSecurity
from registry.rpc.server import RpcServer
from registry.rpc.stream import Goodbye, Hello, RpcRequest, Side, Stream
from registry.values.telemetry.recorder import NullRecorder
from support.access.authorities import ENCRYPT, KEY, OTHER_KEY, VERIFY, FileAuthority
from support.access.secure_agents import config_of, security_of
from support.timing.waiting import until

HELLO = Hello("dc1", "node", "an-id")
Keys = dict[str, Any]


async def echo(caller: RemoteClient, body: bytes) -> bytes:
    return body


@asynccontextmanager
async def listening(keys: Keys) -> AsyncIterator[tuple[RpcServer, int]]:
    keys = {"server": True, **keys}
    settings = network_settings(config_of(keys), "id", security_of(keys))
    server = RpcServer(HELLO, NullRecorder(), hello_error=lambda hello: "", settings=settings.rpc)
    server.serve({"echo": echo})
    port = server.bind("127.0.0.1", 0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(server.run())
        yield server, port
        running.cancel()


async def attempt(port: int, security: RpcSecurity) -> str:
    """Return "encrypted", "plain", or the reason for the failure."""
    try:
        connection = await dial(f"127.0.0.1:{port}", HELLO, security=security)
    except Unreachable as error:
        return error.reason
    with closing(connection):
        assert await connection.call("echo", bytes(100_000)) == bytes(100_000)
    return "encrypted" if connection.is_encrypted else "plain"


async def outcome(dialler: Keys, acceptor: Keys) -> str:
    async with listening(acceptor) as (_, port):
        return await attempt(port, security_of(dialler))


@pytest.mark.parametrize("key", ["verify_incoming", "verify_incoming_rpc"])
async def test_a_caller_needs_a_certificate_of_the_authority(
    key: str, authority: FileAuthority, tmp_path: Path
) -> None:
    server = authority.issue() | {key: True}
    trust = {"ca_file": str(authority.file)}
    foreign = FileAuthority(tmp_path / "other").issue() | trust
    assert await outcome(authority.issue("client.dc1.consul"), server) == "encrypted"
    assert "without a greeting" in await outcome({}, server)
    assert "certificate required" in await outcome(trust, server)
    assert "unknown ca" in await outcome(foreign, server)
    assert "expired" in await outcome(authority.issue(minutes=-1), server)


async def test_a_dialler_verifies_the_server(authority: FileAuthority, tmp_path: Path) -> None:
    for trust in ({"ca_file": str(authority.file)}, {"ca_path": str(authority.file.parent)}):
        dialler = trust | {"verify_outgoing": True}
        assert await outcome(dialler, authority.issue("any.name")) == "encrypted"
    assert "in the handshake" in await outcome(dialler, {})
    assert "TLS failed" in await outcome(dialler, FileAuthority(tmp_path / "other").issue())
    dialler |= {"verify_server_hostname": True}
    for name in ("server.dc1.consul", "*.dc1.consul", "*.DC1.consul"):
        assert await outcome(dialler, authority.issue(name)) == "encrypted"
    wildcards = ("*.dc2.consul", "*.consul", "*.server.dc1.consul")
    for name in ("client.dc1.consul", "server.dc2.consul", *wildcards):
        assert "not for server.dc1.consul" in await outcome(dialler, authority.issue(name))


async def test_versions_and_ciphers_apply_to_the_server_port(authority: FileAuthority) -> None:
    suite = "TLS_ECDHE_ECDSA_WITH_AES_{}_GCM_SHA{}"
    old = security_of(authority.issue() | VERIFY | {"tls_cipher_suites": suite.format(128, 256)})
    assert old.rules.dialling is not None
    old.rules.dialling.maximum_version = ssl.TLSVersion.TLSv1_2
    for keys, expected in (
        ({}, "encrypted"),
        ({"tls_min_version": "tls13"}, "protocol version"),
        ({"tls_cipher_suites": suite.format(256, 384)}, "handshake failure"),
    ):
        async with listening(authority.issue() | VERIFY | keys) as (_, port):
            assert expected in await attempt(port, old)


async def test_both_sides_need_the_gossip_key(authority: FileAuthority) -> None:
    assert await outcome(ENCRYPT, ENCRYPT) == "encrypted"
    assert "without a greeting" in await outcome({}, ENCRYPT)
    assert "in the handshake" in await outcome(ENCRYPT, {})
    assert "in the handshake" in await outcome({"encrypt": b64encode(OTHER_KEY).decode()}, ENCRYPT)
    assert "in the handshake" in await outcome(authority.issue(), authority.issue() | ENCRYPT)
    for key, side in (("encrypt_verify_outgoing", 1), ("encrypt_verify_incoming", -1)):
        assert await outcome(*[ENCRYPT | {key: False}, {}][::side]) == "plain"
        assert await outcome(*[{}, ENCRYPT | {key: False}][::side]) != "plain"


async def test_an_unauthenticated_caller_is_not_read_and_gets_no_byte(
    authority: FileAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[bytes] = []
    monkeypatch.setattr(Stream, "receive", lambda self, data: decoded.append(data))
    for keys in (ENCRYPT, authority.issue() | VERIFY):
        async with listening(keys) as (server, port):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            await until(lambda: server.connections)
            server.announce_end("stopping")
            writer.write(Stream(Side.DIALLER, HELLO).data_to_send())
            with closing(writer), suppress(ConnectionResetError):
                assert await reader.read(1) == b""
    assert decoded == []


async def test_agents_one_step_of_a_migration_apart_reach_each_other(
    authority: FileAuthority,
) -> None:
    files = authority.issue()
    sending = ENCRYPT | {"encrypt_verify_incoming": False}
    migrations: list[list[Keys]] = [
        [{}, files, files | VERIFY],
        [ENCRYPT, ENCRYPT | files, ENCRYPT | files | VERIFY],
        [{}, sending | {"encrypt_verify_outgoing": False}, sending, ENCRYPT],
    ]
    for steps in migrations:
        for before, after in itertools.pairwise(steps):
            expected = "encrypted" if before else "plain"
            assert await outcome(before, after) == await outcome(after, before) == expected


@pytest.mark.parametrize("change", ["key removed", "key required", "authority", "expiry"])
async def test_a_connection_ends_when_its_proof_is_outdated(
    change: str, authority: FileAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = authority.issue() | VERIFY | ENCRYPT | {"server": True, "encrypt_verify_incoming": False}
    dialler = security_of(authority.issue() if change == "key required" else keys)
    async with listening(keys) as (server, port):
        connection = await dial(f"127.0.0.1:{port}", HELLO, security=dialler)
        (session,), security = server._sessions, server.security
        security.rules = security_of(keys | authority.issue()).rules
        security.lan_keys = lambda: [OTHER_KEY, KEY]
        session.check()
        session.check()
        assert await connection.call("echo", b"still") == b"still"
        if change == "key removed":
            security.lan_keys = lambda: [OTHER_KEY]
        elif change == "key required":
            security.rules = security_of(keys | {"encrypt_verify_incoming": True}).rules
        elif change == "authority":
            security.rules = security_of(keys | FileAuthority(tmp_path / "new").issue()).rules
        else:
            monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9 + 7200)
        session.check()
        session.check()
        assert server.connections == 0
        await until(lambda: connection.has_ended)


async def test_the_limits_of_the_server_port() -> None:
    client = Hello(HELLO.datacenter, "client")
    async with listening({"limits": {"rpc_max_conns_per_client": 1}}) as (_, port):
        first = await dial(f"127.0.0.1:{port}", client)
        with closing(first), pytest.raises(Unreachable, match="too many connections from this"):
            await dial(f"127.0.0.1:{port}", client)
    async with listening({"limits": {"rpc_max_conns_per_client": 0}}) as (_, port):
        with closing(await dial(f"127.0.0.1:{port}", client)):
            (await dial(f"127.0.0.1:{port}", client)).close()
    async with listening(ENCRYPT | {"limits": {"rpc_handshake_timeout": "20ms"}}) as (_, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer):
            assert await asyncio.wait_for(reader.read(), 4) == b""


async def test_a_request_after_goodbye_does_not_outlive_its_connection() -> None:
    async with listening({}) as (server, port):
        with closing(await dial(f"127.0.0.1:{port}", HELLO)):
            (session,) = server._sessions
            frames = map(msgspec.msgpack.encode, (Goodbye("end"), RpcRequest(1, "echo", b"")))
            session.data_received(b"".join(len(raw).to_bytes(4) + raw for raw in frames))
            assert (server.connections, session.answering) == (0, {})
