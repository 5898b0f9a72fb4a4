"""Consul's first bytes, TLS and `auto_encrypt` on the server port of a real agent."""

import asyncio
import gzip
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from socket import SO_LINGER, SOL_SOCKET
from typing import Any
from unittest.mock import Mock

import msgpack
import pytest
import registry_consul_move
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from registry_consul_move.bridge import codec, snapshots
from registry_consul_move.bridge.port import Kind
from registry_consul_move.settings import Settings

from registry.errors import ConfigError
from registry.plugins.settings import read_settings
from registry.runtime.certificates import new_key
from registry.testing.in_process import InProcessAgent, agent_in_process
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.access.guarded import guarded_agent
from support.timing.waiting import until

BRIDGE = {"consul-move": registry_consul_move}
UNPROTECTED = "the gossip key does not protect"


def turned_on(**settings: Any) -> dict[str, Any]:
    plugins = {"settings": {"consul-move": {"bridge": True, **settings}}}
    return {"plugins": plugins, "limits": {"rpc_handshake_timeout": "5m"}}


@asynccontextmanager
async def connected(
    agent: InProcessAgent, first: int, tls: ssl.SSLContext | None = None
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    port = agent.node.config.ports.server
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(bytes([first]))
        if tls:
            await writer.start_tls(tls, server_hostname="server.dc1.consul")
        yield reader, writer
    finally:
        writer.transport.abort()
        with suppress(OSError):
            await writer.wait_closed()


async def call(
    agent: InProcessAgent, first: int, tls: ssl.SSLContext | None, method: str, **arguments: Any
) -> Any:
    """Return the value of the reply, the text of its error, or None if there is no reply."""
    request = codec.encode({"ServiceMethod": method, "Seq": 1}) + codec.encode(arguments)
    values = []
    unpacker = msgpack.Unpacker(unicode_errors="surrogateescape")
    with suppress(OSError):
        async with connected(agent, first, tls) as (reader, writer):
            writer.write(bytes([Kind.PLAIN]) + request if first == Kind.TLS else request)
            while len(values) < 2 and (data := await reader.read(1 << 16)):
                unpacker.feed(data)
                values += unpacker
    return values[0]["Error"] or values[1] if values else None


def tls_client(authority: FileAuthority, *certificate: str | Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority.file)
    if certificate:
        context.load_cert_chain(*certificate)
    return context


def signing_request(key: str, path: str = "agent/client/dc/dc1/id/web1", *names: str) -> bytes:
    identity = x509.UniformResourceIdentifier(f"spiffe://unknown/{path}")
    builder = x509.CertificateSigningRequestBuilder(x509.Name([])).add_extension(
        x509.SubjectAlternativeName([identity, *map(x509.DNSName, names)]), critical=True
    )
    private = load_pem_private_key(key.encode(), None)
    return builder.sign(private, SHA256()).public_bytes(Encoding.PEM)


async def test_first_bytes(caplog: pytest.LogCaptureFixture) -> None:
    async with agent_in_process(BRIDGE, config=turned_on() | ENCRYPT) as agent:
        entry = {"Key": "a", "Value": b"1"}
        assert await call(agent, Kind.PLAIN, None, "KVS.Apply", Op="set", DirEnt=entry) is True
        for first in (Kind.RAFT, Kind.RAFT, Kind.TLS, Kind.APPLICANT):
            assert await call(agent, first, None, "KVS.Get", Key="a") is None
        await until(lambda: "allow_tls" in caplog.text and "usable cert_file" in caplog.text)
        await until(lambda: "Consul server" in caplog.text)
        assert agent.report("consul-move")["Errors"] == []
    (line,) = [each for each in caplog.messages if "Consul server" in each]
    assert line.endswith("peer=127.0.0.1")
    assert UNPROTECTED in caplog.text


async def test_a_restore_that_breaks_off_is_rejected(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "_file", receiving := Mock(wraps=snapshots._file))
    async with agent_in_process(BRIDGE, config=turned_on()) as agent:
        async with connected(agent, Kind.SNAPSHOT) as (reader, writer):
            writer.write(codec.encode({"Op": 0}))
            writer.write_eof()
            unpacker = msgpack.Unpacker()
            unpacker.feed(saved := await reader.read())
            assert unpacker.unpack()["Index"] > 0
            file = saved[unpacker.tell() :]
        async with connected(agent, Kind.SNAPSHOT) as (reader, writer):
            writer.write(codec.encode({"Op": 1}) + file)
            writer.write_eof()
            assert await reader.read() == codec.encode({})
        async with connected(agent, Kind.SNAPSHOT) as (_, writer):
            writer.write(codec.encode({"Op": 1}) + file[:100])
            reset_on_close = struct.pack("ii", 1, 0)
            writer.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_LINGER, reset_on_close)
            await until(lambda: receiving.call_count == 2)
        await until(lambda: "url=/v1/snapshot" in caplog.text)
    assert "failed to restore" in caplog.text
    assert "Traceback" not in caplog.text


async def test_late_bytes_of_the_client_do_not_cut_a_snapshot() -> None:
    """Consul's client sends the closing alert of TLS after its request."""
    async with agent_in_process(BRIDGE, config=turned_on()) as agent:
        for number in range(4):
            entry = {"Key": str(number), "Value": Random(number).randbytes(400_000)}
            assert await call(agent, Kind.PLAIN, None, "KVS.Apply", Op="set", DirEnt=entry) is True
        async with connected(agent, Kind.SNAPSHOT) as (reader, writer):
            writer.write(codec.encode({"Op": 0}))
            saved = await reader.read(1)
            writer.write(b"late")
            saved += await reader.read()
    unpacker = msgpack.Unpacker()
    unpacker.feed(saved)
    unpacker.skip()
    assert len(gzip.decompress(saved[unpacker.tell() :])) > 4 * 400_000


async def test_a_bridge_that_is_not_enabled_serves_nothing() -> None:
    async with agent_in_process(BRIDGE, config=turned_on(bridge=False)) as agent:
        assert await call(agent, Kind.PLAIN, None, "KVS.Get", Key="a") is None


async def test_certificates(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    ours, old, strange = (FileAuthority(tmp_path / name) for name in ("ours", "old", "strange"))
    tls = {"tls": {"internal_rpc": VERIFY | ours.issue()}, "auto_encrypt": {"allow_tls": True}}
    selection = turned_on(client_ca_file=str(old.file))["plugins"]
    async with guarded_agent(BRIDGE, selection=selection, tokens={}, **tls) as closed:
        agent = closed.agent
        applicant = tls_client(ours)
        key = new_key()
        token = await closed.token(node="=web1:write")

        async def is_served(context: ssl.SSLContext | None) -> bool:
            first = Kind.TLS if context else Kind.PLAIN
            return await call(agent, first, context, "Status.Leader") is not None

        def issued_by(authority: FileAuthority) -> ssl.SSLContext:
            keys = authority.issue("client.dc1.consul")
            return tls_client(ours, keys["cert_file"], keys["key_file"])

        async def sign(request: bytes, token: str = token) -> Any:
            method = "AutoEncrypt.Sign"
            return await call(agent, Kind.APPLICANT, applicant, method, CSR=request, Token=token)

        callers = (issued_by(ours), issued_by(old), issued_by(strange), applicant, None)
        assert [await is_served(each) for each in callers] == [True, True, False, False, False]
        assert "can only call" in await call(agent, Kind.APPLICANT, applicant, "Status.Leader")

        assert "Permission denied" in await sign(signing_request(key), token="")
        assert "invalid certificate signing request" in await sign(b"nonsense")
        signed = x509.load_pem_x509_csr(signing_request(key)).public_bytes(Encoding.DER)
        forged = x509.load_der_x509_csr(signed[:-1] + bytes([signed[-1] ^ 1]))
        assert "invalid signature" in await sign(forged.public_bytes(Encoding.PEM))
        for arguments, error in (
            (("agent/client/dc/dc1/id/web2",), "Permission denied"),
            (("agent/client/dc/dc2/id/web1",), "only agents of dc1"),
            (("ns/default/dc/dc1/svc/web",), "service mesh"),
            (("agent/client/dc/dc1/id/web1", "server.dc1.consul"), "reserved for servers"),
            (("agent/client/dc/dc1/id/web1", "*.dc1.consul"), "reserved for servers"),
        ):
            assert error in await sign(signing_request(key, *arguments))

        first = await sign(signing_request(key))
        assert first["VerifyServerHostname"]
        assert first["ManualCARoots"] == [ours.file.read_text()]
        (tmp_path / "issued.pem").write_text(first["IssuedCert"]["CertPEM"] + key)
        issued = tls_client(ours, tmp_path / "issued.pem")
        roots = await call(agent, Kind.TLS, issued, "ConnectCA.Roots", MinQueryIndex=10**9)
        assert roots["Roots"] == first["ConnectCARoots"]["Roots"]
        request = signing_request(new_key())
        second = await call(agent, Kind.TLS, issued, "ConnectCA.Sign", CSR=request, Token=token)
        # A client compares these two, and asks for a new certificate for as long as they differ.
        leaf = x509.load_pem_x509_certificate(second["CertPEM"].encode())
        signer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
        assert signer.key_identifier.hex(":") == roots["Roots"][0]["SigningKeyID"]
        assert agent.report("consul-move")["Errors"] == []
    assert UNPROTECTED not in caplog.text


@pytest.mark.parametrize(("text", "error"), [(None, "cannot read"), ("x", "no certificates")])
def test_an_unusable_client_ca_file_is_refused(tmp_path: Path, text: str, error: str) -> None:
    file = tmp_path / "roots.pem"
    if text:
        file.write_text(text)
    with pytest.raises(ConfigError, match=f"client_ca_file: {error}"):
        read_settings("consul-move", Settings, {"bridge": True, "client_ca_file": str(file)})
