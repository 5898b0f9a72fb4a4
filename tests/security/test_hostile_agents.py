"""What a neighbour or a compromised agent may try on the server port and by gossip."""

import asyncio
import re
import ssl
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from msgspec.structs import replace

from registry.errors import NoPath, RemoteProtocolError
from registry.features.acl.state.bootstrap import BootstrapAcl
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.server.acl import secondary
from registry.server.server import Server
from registry.state.acl.replicas import Replicas, StoreReplicas
from registry.state.base import Refused
from support.access.authorities import FileAuthority
from support.access.guarded import ACL, guarded_agent
from support.access.secure_agents import security_of
from support.agents.state import Replica
from support.timing.waiting import until

ALONE = ("-server", "-bootstrap")


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The servers that the test has started."""
    started = []
    run = Server.run

    async def record(server: Server) -> None:
        started.append(server)
        await run(server)

    monkeypatch.setattr(Server, "run", record)
    return started


def first_record(key_log: Path, content: bytes) -> bytes:
    """Encrypt the client's first record after the handshake (RFC 8446, 5.2 and 7.3)."""
    (secret,) = re.findall(r"CLIENT_TRAFFIC_SECRET_0 \w+ (\w+)", key_log.read_text())

    def derived(label: bytes, size: int) -> bytes:
        info = bytes([0, size, len(label), *label, 0])
        return HKDFExpand(SHA384(), size, info).derive(bytes.fromhex(secret))

    header = b"\x17\x03\x03" + (len(content) + 16).to_bytes(2)
    cipher = AESGCM(derived(b"tls13 key", 32))
    return header + cipher.encrypt(derived(b"tls13 iv", 12), content, header)


def test_half_a_tls_message_does_not_make_the_sender_fail(tmp_path: Path) -> None:
    """An error in `send` would end the task group of the listener, and so the server."""
    rules = security_of(FileAuthority(tmp_path).issue() | {"server": True}).rules
    assert isinstance(rules.dialling, ssl.SSLContext)
    assert isinstance(rules.accepting, ssl.SSLContext)
    rules.dialling.keylog_filename = str(tmp_path / "keys")
    caller = TlsLayer(rules.dialling)
    acceptor = TlsLayer(rules.accepting)
    for _ in range(2):
        acceptor.receive(caller.send(b""))
        caller.receive(acceptor.send(b""))
    key_update_without_body = b"\x18\x00\x00\x01\x16"
    acceptor.receive(first_record(tmp_path / "keys", key_update_without_body))
    assert acceptor.send(b"an answer") == b""
    with pytest.raises(RemoteProtocolError, match="TLS failed"):
        acceptor.receive(b"")


async def test_a_restore_does_not_open_the_bootstrap(tmp_path: Path) -> None:
    async with guarded_agent(acl={}) as old:
        backup = (await old.send("GET snapshot")).content
    async with guarded_agent(None, ALONE, tmp_path, acl=ACL | {"tokens": {}}) as new:
        headers = {"X-Consul-Token": (await new.ok("PUT acl/bootstrap", ""))["SecretID"]}
        restored = await new.agent.http.put("/v1/snapshot", content=backup, headers=headers)
        assert restored.is_success
        denied = await new.send("PUT acl/bootstrap", "")
        assert denied.status_code == 403
        (index,) = re.findall(r"reset index: (\d+)", denied.text)
        await asyncio.to_thread((tmp_path / "acl-bootstrap-reset").write_text, index)
        await new.ok("PUT kv/a", (await new.ok("PUT acl/bootstrap", ""))["SecretID"])
        assert (await new.send("PUT acl/bootstrap", "")).status_code == 403


def test_a_former_secondary_datacenter_allows_no_bootstrap() -> None:
    state = Replica()
    state.apply(StoreReplicas(replicas=Replicas()))
    assert isinstance(state.apply(BootstrapAcl()), Refused)


async def test_forged_gossip_cannot_prevent_a_revocation(servers: list[Any]) -> None:
    async with guarded_agent() as agent:
        stolen = await agent.issue('operator = "read"')
        server = servers[0]
        (real,) = server.members.pool.members()
        forged = replace(real, tags={**real.tags, "ft_level": "0"})
        server.members.pool.members = lambda: [forged]
        server.member_changed(forged)
        assert server.members.servers()[0].feature_level == 0
        await agent.ok(f"DELETE acl/token/{stolen.accessor}")


async def test_requests_for_the_primary_do_not_hold_up_revocations(
    servers: list[Any],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def has_tried() -> bool:
        return "ACL replication failed" in caplog.text

    monkeypatch.setattr(secondary, "_RELAYED_MAX", 0)
    async with guarded_agent(None, ALONE, tmp_path, primary_datacenter="far"):
        await until(has_tried)
        await servers[0].read_router.here.grants.refresh("a token")
    assert f"acl write: error={NoPath()}" in caplog.text
