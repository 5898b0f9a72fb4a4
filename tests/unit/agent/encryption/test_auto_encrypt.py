"""Client agents get their certificates from the servers."""

import asyncio
import ssl
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.agent.encryption import auto_encrypt, issuer
from registry.calls.base import with_token
from registry.calls.cluster import FactsCall, PeersCall
from registry.calls.credentials import CertificateCall
from registry.config.tls import server_context
from registry.errors import PermissionDenied, Rejected, Unreachable
from registry.rpc import failure_streak
from registry.rpc.security import RpcSecurity, TlsPurpose
from registry.runtime.backoff import Backoff
from registry.runtime.certificates import new_key, public_key
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.access.secure_agents import config_of, connected, member, security_of
from support.timing.waiting import until

ISSUING = VERIFY | {"auto_encrypt": {"allow_tls": True}}


def dialling_for(purpose: TlsPurpose, keys: dict[str, Any]) -> RpcSecurity:
    security = security_of(keys | VERIFY)
    return replace(security, rules=msgspec.structs.replace(security.rules, purpose=purpose))


def application(node: str, *names: str) -> CertificateCall:
    return CertificateCall(node=node, public_key=public_key(new_key()), dns_names=names)


async def test_a_client_agent_gets_uses_and_renews_its_certificate(
    authority: FileAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auto_encrypt, "RENEW_AFTER", (0.001, 0.001))
    monkeypatch.setattr(issuer, "LIFETIME", timedelta(seconds=100))
    ports = dict(zip((*PORT_NAMES, "https"), free_ports(6), strict=True))
    auto = {"tls": True, "dns_san": ["web.example"], "ip_san": ["10.1.2.3"]}
    keys = ENCRYPT | {"ca_file": str(authority.file), "auto_encrypt": auto, "ports": ports}

    async def shown(name: str) -> bytes:
        trust = ssl.create_default_context(cafile=tmp_path / "web/auto_encrypt/ca.pem")
        _, writer = await asyncio.open_connection(
            "127.0.0.1", ports["https"], ssl=trust, server_hostname=name
        )
        certificate: bytes = writer.get_extra_info("ssl_object").getpeercert(True)
        writer.transport.abort()
        return certificate

    async with (
        agent_in_process(config=authority.issue() | ISSUING | ENCRYPT) as server,
        member(tmp_path / "web", keys, server) as client,
    ):
        assert (await client.http.put("/v1/kv/a", content=b"1")).text == "true"
        file = tmp_path / "web/auto_encrypt/agent.pem"
        assert file.stat().st_mode & 0o777 == 0o600
        first = await shown("web.example")
        texts = set[str]()
        await until(lambda: texts.add(file.read_text()) or len(texts) > 2)
        assert await shown("10.1.2.3") != first


async def test_https_keeps_its_own_certificate_and_checks_show_the_issued_one(
    authority: FileAuthority, tmp_path: Path
) -> None:
    public = FileAuthority(tmp_path / "public")
    ports = dict(zip((*PORT_NAMES, "https"), free_ports(6), strict=True))
    keys = {
        "tls": {"internal_rpc": {"ca_file": str(authority.file)}, "https": public.issue()},
        "auto_encrypt": {"tls": True},
        "enable_agent_tls_for_checks": True,
        "ports": ports,
    }
    async with (
        agent_in_process(config=authority.issue() | ISSUING) as server,
        member(tmp_path / "web", keys, server) as client,
    ):
        assert (await client.http.put("/v1/kv/a", content=b"1")).text == "true"
        trust = ssl.create_default_context(cafile=public.file)
        _, writer = await asyncio.open_connection("127.0.0.1", ports["https"], ssl=trust)
        writer.transport.abort()

        callers: list[Any] = []

        def note(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            callers.append(writer.get_extra_info("peercert")["subject"])
            writer.close()

        issuing = {"ca_file": str(tmp_path / "web/auto_encrypt/ca.pem"), "verify_incoming": True}
        context = server_context(config_of(authority.issue() | issuing))
        async with await asyncio.start_server(note, "127.0.0.1", ssl=context) as target:
            address = f"127.0.0.1:{target.sockets[0].getsockname()[1]}"
            check = {"Name": "a", "TCP": address, "TCPUseTLS": True, "Interval": "1s"}
            await client.http.put("/v1/agent/check/register", json=check)
            await until(lambda: callers)
        assert callers[0] == ((("commonName", "agent web"),),)


async def test_a_client_without_certificate_needs_node_write_and_can_do_nothing_else(
    authority: FileAuthority,
) -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root"}}
    applying = dialling_for(TlsPurpose.APPLYING, {"ca_file": str(authority.file)})
    async with (
        agent_in_process(config=authority.issue() | ISSUING | {"acl": acl}) as server,
        connected(server, applying) as connection,
    ):
        identity = {"NodeIdentities": [{"NodeName": "web", "Datacenter": "dc1"}]}
        token = (await server.http.put("/v1/acl/token?token=root", json=identity)).json()
        as_web = with_token(connection, token["SecretID"])
        assert "BEGIN CERTIFICATE" in (await application("web").send(as_web)).certificate
        for target, node in ((connection, "web"), (as_web, "other")):
            with pytest.raises(PermissionDenied):
                await application(node).send(target)
        for name in ("server.dc1.consul", "SERVER.dc2.consul", "*.dc1.consul", "*.DC2.Consul"):
            with pytest.raises(Rejected, match="reserved for servers"):
                await application("web", name).send(as_web)
        for target in (connection, with_token(connection, "root")):
            with pytest.raises(Rejected, match="can only ask for one"):
                await FactsCall().send(target)
    async with agent_in_process(config=authority.issue() | VERIFY) as server:
        with pytest.raises(Unreachable):
            await connected(server, applying).__aenter__()


@pytest.mark.parametrize("name", ["server.dc1.consul", "*.dc1.consul"])
async def test_even_the_key_of_the_issuing_authority_makes_no_server(
    name: str, authority: FileAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stolen = FileAuthority(tmp_path / "stolen")
    trust = {"ca_file": str(authority.file)}
    monkeypatch.setattr(issuer, "new_key", lambda: stolen.key)
    async with agent_in_process(config=authority.issue() | ISSUING) as server:
        async with connected(server, dialling_for(TlsPurpose.APPLYING, trust)) as connection:
            stolen.file.write_text((await application("web").send(connection)).authority)
        forged = stolen.issue(name) | trust
        async with connected(server, dialling_for(TlsPurpose.ISSUED, forged)) as connection:
            await FactsCall().send(connection)
            with pytest.raises(Rejected, match="certificate of a server"):
                await PeersCall().send(connection)
        for purpose in TlsPurpose:
            with pytest.raises(Unreachable, match=r"unknown ca|certificate of a server"):
                await connected(server, dialling_for(purpose, forged), "for raft").__aenter__()


async def test_the_authority_is_served_without_a_token(
    authority: FileAuthority, tmp_path: Path
) -> None:
    paths = ("/v1/connect/ca/roots", "/v1/agent/connect/ca/roots")
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root", "agent": "root"}}
    keys = {"ca_file": str(authority.file), "auto_encrypt": {"tls": True}, "acl": acl}
    async with agent_in_process(config=authority.issue() | ISSUING | {"acl": acl}) as server:
        first = (await server.http.get(paths[0])).raise_for_status()  # before any client
        (root,) = first.json()["Roots"]
        assert (root["ID"], root["Active"]) == (first.json()["ActiveRootID"], True)
        assert "PRIVATE KEY" not in first.text
        async with member(tmp_path / "web", keys, server) as client:
            (await client.http.put("/v1/kv/a?token=root")).raise_for_status()
            assert root["RootCert"] == (tmp_path / "web/auto_encrypt/ca.pem").read_text()
            for path in paths:
                assert (await client.http.get(path)).json() == first.json()
            assert (await client.http.get(f"{paths[0]}?pem=true")).text == root["RootCert"]
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.2):
                await server.http.get(f"{paths[1]}?index={first.headers['X-Consul-Index']}")
    async with agent_in_process() as plain:
        for path in paths:
            response = await plain.http.get(path)
            assert (response.status_code, response.text) == (404, "")


@pytest.mark.parametrize("issues", [True, False])
async def test_a_missing_authority_is_a_warning_only_on_a_server_that_issues_no_certificates(
    authority: FileAuthority, caplog: pytest.LogCaptureFixture, issues: bool
) -> None:
    """A follower gets the authority a moment after the leader has issued the first certificate."""
    async with agent_in_process(config=authority.issue() | (ISSUING if issues else {})) as server:
        with pytest.raises(Unreachable):
            await connected(server, dialling_for(TlsPurpose.ISSUED, authority.issue())).__aenter__()
    assert ("no authority for auto_encrypt" in caplog.text) != issues


async def test_only_a_server_that_refuses_a_certificate_leads_to_advice(
    authority: FileAuthority,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def failures(cause: str) -> list[tuple[str, bool]]:
        found = (each for each in caplog.records if "got no certificate" in each.message)
        return [(it.levelname, "allow_tls" in it.message) for it in found if cause in it.message]

    caplog.set_level("DEBUG", "registry.agent")
    monkeypatch.setattr(failure_streak, "LASTING_S", 0.1)
    monkeypatch.setattr(auto_encrypt, "BACKOFF", Backoff(0.05, 0.05))
    keys = {"ca_file": str(authority.file), "auto_encrypt": {"tls": True}}
    async with AsyncExitStack() as clients:
        async with agent_in_process(config=authority.issue() | VERIFY) as server:
            await clients.enter_async_context(member(tmp_path / "web", keys, server))
            await until(lambda: ("WARNING", True) in failures("in the handshake"))
            assert failures("in the handshake")[0][0] == "DEBUG"
        await until(lambda: failures("refused"))
    assert set(failures("refused")) == {("WARNING", False)}


async def test_an_unknown_token_gets_no_advice_on_the_servers_settings(
    authority: FileAuthority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    keys = {"ca_file": str(authority.file), "auto_encrypt": {"tls": True}}
    keys["acl"] = acl | {"tokens": {"agent": "5a0c1d52-7d0e-4c59-9b5e-0f3a6f6c2e11"}}
    async with (
        agent_in_process(config=authority.issue() | ISSUING | {"acl": acl}) as server,
        member(tmp_path / "web", keys, server),
    ):
        await until(lambda: "needs node write: error=ACL not found" in caplog.text)
    assert "allow_tls" not in caplog.text
