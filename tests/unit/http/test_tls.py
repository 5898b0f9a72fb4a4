"""TLS settings of the HTTPS API."""

import asyncio
import socket
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pytest
import uvloop

from registry.agent.process.listen_sockets import ListenAddress
from registry.config.error_collector import InvalidKey
from registry.config.tls import server_context
from registry.http.server import HttpServer
from registry.testing.api_server import make_facade
from support.access.authorities import FileAuthority
from support.access.secure_agents import config_of


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    directory = tmp_path_factory.mktemp("tls")
    names = {"cert_file": str(directory / "c.pem"), "key_file": str(directory / "k.pem")}
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    out = ["-subj", "/CN=a", "-keyout", names["key_file"], "-out", names["cert_file"]]
    subprocess.run([*command.split(), *out], check=True, capture_output=True)
    return names


def context(files: dict[str, str], **keys: Any) -> ssl.SSLContext:
    return server_context(config_of(files | keys))


def ciphers(of: ssl.SSLContext) -> set[str]:
    return {each["name"] for each in of.get_ciphers() if each["protocol"] != "TLSv1.3"}


def test_tls_settings(files: dict[str, str]) -> None:
    assert context(files).minimum_version is ssl.TLSVersion.TLSv1_2
    assert context(files, tls_min_version="tls13").minimum_version is ssl.TLSVersion.TLSv1_3
    suites = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"
    assert ciphers(context(files, tls_cipher_suites=suites)) == {
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "ECDHE-RSA-CHACHA20-POLY1305",
    }
    own_order = ssl.OP_CIPHER_SERVER_PREFERENCE
    assert not context(files).options & own_order
    assert context(files, tls_prefer_server_cipher_suites=True).options & own_order
    asking = context(files, verify_incoming_https=True, ca_file=files["cert_file"])
    assert asking.verify_mode is ssl.CERT_REQUIRED
    assert len(asking.get_ca_certs()) == 1


def test_all_files_of_a_directory_are_trusted(files: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "any-name").write_text(Path(files["cert_file"]).read_text())
    assert len(context(files, ca_path=str(tmp_path)).get_ca_certs()) == 1
    (tmp_path / "no-certificate").write_text("x")
    with pytest.raises(InvalidKey, match="ca_path: no certificates in PEM form"):
        context(files, ca_path=str(tmp_path))


async def test_a_silent_client_is_disconnected(files: dict[str, str]) -> None:
    limits = {"https_handshake_timeout": "50ms"}
    facade = make_facade(config=config_of({**files, "limits": limits}))
    server = HttpServer(facade, listeners=[ListenAddress("127.0.0.1", 0, tls=True)])
    await server.start()
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        async with asyncio.timeout(3):
            assert await reader.read() == b""
        writer.close()
    finally:
        await server.stop()


def outcome(port: int, version: ssl.TLSVersion, keys: dict[str, str]) -> str:
    """Return the start of the response to a request, or the reason of the TLS alert."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_mode = ssl.CERT_NONE
    client.maximum_version = version
    if keys:
        client.load_cert_chain(keys["cert_file"], keys["key_file"])
    try:
        with client.wrap_socket(socket.create_connection(("127.0.0.1", port), 20)) as wire:
            # In TLS 1.3 the client is still sending when the server rejects its certificate.
            head = b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 200000\r\n\r\n"
            wire.sendall(head + bytes(200_000))
            return wire.recv(8).decode()
    except ssl.SSLError as error:
        return str(error.reason).rpartition("ALERT_")[2]


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_rejected_client_gets_the_alert(run: Any, tmp_path: Path) -> None:
    authority = FileAuthority(tmp_path / "own")
    other = FileAuthority(tmp_path / "other")
    config = config_of(authority.issue() | {"verify_incoming": True})
    old = ssl.TLSVersion.TLSv1_2
    new = ssl.TLSVersion.TLSv1_3

    async def serve() -> None:
        listeners = [ListenAddress("127.0.0.1", 0, tls=True)]
        server = HttpServer(make_facade(config=config), listeners=listeners)
        await server.start()
        try:
            for version, keys, expected in (
                (new, {}, "CERTIFICATE_REQUIRED"),
                (old, {}, "HANDSHAKE_FAILURE"),
                (new, other.issue(), "UNKNOWN_CA"),
                (old, other.issue(), "UNKNOWN_CA"),
                (new, authority.issue(minutes=-1), "CERTIFICATE_EXPIRED"),
                (old, authority.issue(), "HTTP/1.1"),
            ):
                assert await asyncio.to_thread(outcome, server.port, version, keys) == expected
            newer = authority.issue() | {"tls_min_version": "TLSv1_3"}
            server.configure(make_facade(config=config_of(newer)))
            assert await asyncio.to_thread(outcome, server.port, old, {}) == "PROTOCOL_VERSION"
        finally:
            await server.stop()

    run(serve())
