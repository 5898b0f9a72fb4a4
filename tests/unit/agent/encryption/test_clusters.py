"""Whole agents with TLS and gossip keys."""

import asyncio
import shutil
import ssl
from base64 import b64encode
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.agent.roles.base import AgentRole
from registry.calls.base import WITH_TOKEN, Call, TokenEnvelope, encode, with_token
from registry.calls.cluster import AutopilotCall, FactsCall, PeersCall, RemoveCall
from registry.calls.credentials import KeysCall
from registry.calls.datacenters import RelayCall
from registry.calls.dumps import DumpCall
from registry.calls.state import CommandCall, QueryCall
from registry.errors import Rejected, Unreachable
from registry.state.base import ReadOptions
from registry.state.operator import AutopilotSettings, GetAutopilot, SetAutopilot
from registry.testing.agent_cluster import loopback_address
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from registry.values.encryption.gossip_keys import KeyOperation
from support.access.authorities import ENCRYPT, OTHER_KEY, VERIFY, FileAuthority
from support.access.secure_agents import connected, member, security_of
from support.timing.waiting import until

VALUE = b"the-stored-value"


class RecordingRelay:
    """Forwards connections to the same port of 127.0.0.1, and records both directions."""

    def __init__(self) -> None:
        self.streams: list[bytearray] = []
        self.open = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.open += 1
        with closing(writer), suppress(OSError):
            port = writer.get_extra_info("sockname")[1]
            back, onward = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._copy(reader, onward), self._copy(back, writer))
        self.open -= 1

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.streams.append(recorded := bytearray())
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                recorded += data
                writer.write(data)


@pytest.mark.parametrize("protection", ["none", "tls", "gossip key"])
@pytest.mark.slow
async def test_a_relay_between_three_servers_sees_a_value_only_without_encryption(
    protection: str, authority: FileAuthority, tmp_path: Path
) -> None:
    keys = {"none": {}, "tls": authority.issue() | VERIFY, "gossip key": ENCRYPT}[protection]
    relay = RecordingRelay()
    front = loopback_address()
    keys = keys | {"server": True, "bootstrap_expect": 3}
    keys |= dict.fromkeys(("advertise_addr", "serf_lan", "serf_wan"), front)
    servers: list[InProcessAgent] = []
    async with AsyncExitStack() as stack:
        for name in "abc":
            ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
            stack.callback((await asyncio.start_server(relay.serve, front, ports["server"])).close)
            server = member(tmp_path / name, keys | {"ports": ports}, next(iter(servers), None))
            servers.append(await stack.enter_async_context(server))
        for each in servers:
            assert (await each.http.put("/v1/kv/a", content=VALUE)).text == "true"
            assert (await each.http.get("/v1/kv/a?raw")).content == VALUE
    await until(lambda: not relay.open)
    assert sum(map(len, relay.streams)) > 3000
    assert any(VALUE in stream for stream in relay.streams) == (protection == "none")


async def test_only_the_certificate_of_a_server_allows_the_calls_of_servers(
    authority: FileAuthority,
) -> None:
    of_servers: list[Call[Any]] = [
        PeersCall(),
        AutopilotCall(hop=1),
        QueryCall(hop=1, query=GetAutopilot(), options=ReadOptions()),
        CommandCall(hop=1, command=SetAutopilot(settings=AutopilotSettings())),
    ]
    async with agent_in_process(config=authority.issue() | {"verify_incoming": True}) as server:
        for name in ("client.dc1.consul", "server.dc2.consul", "*.dc2.consul", "*.consul"):
            other = security_of(authority.issue(name))
            async with connected(server, other) as connection:
                await AutopilotCall().send(connection)
                for call in (*of_servers, DumpCall(1), RemoveCall(0, "id", True)):
                    with pytest.raises(Rejected, match="certificate of a server"):
                        await call.send(with_token(connection, "token"))
            with pytest.raises(Unreachable, match="certificate of a server"):
                await connected(server, other, nonce="for raft").__aenter__()
        for name in ("server.dc1.consul", "*.dc1.consul"):
            async with connected(server, security_of(authority.issue(name))) as connection:
                for call in of_servers:
                    await call.send(connection)


async def test_a_server_with_a_wildcard_tells_servers_from_clients(
    authority: FileAuthority,
) -> None:
    files = authority.issue("*.dc1.consul") | {"verify_incoming": True}
    async with (
        agent_in_process(config=files) as server,
        connected(server, security_of(authority.issue("client.dc1.consul"))) as connection,
    ):
        with pytest.raises(Rejected, match="certificate of a server"):
            await PeersCall().send(connection)


async def test_a_reload_replaces_certificate_and_authority(
    authority: FileAuthority, tmp_path: Path
) -> None:
    files = authority.issue()
    new = FileAuthority(tmp_path / "new").issue()
    old = security_of(files | VERIFY)
    async with agent_in_process(config=files | VERIFY) as server:
        for key in ("cert_file", "key_file", "ca_file"):
            shutil.copy(new[key], files[key])
        (await server.http.put("/v1/agent/reload")).raise_for_status()
        async with connected(server, security_of(new | VERIFY)) as connection:
            await FactsCall().send(connection)
        with pytest.raises(Unreachable, match="TLS failed"):
            await connected(server, old).__aenter__()


async def test_a_reload_turns_verification_on_and_off(authority: FileAuthority) -> None:
    ports = dict(zip((*PORT_NAMES, "https"), free_ports(6), strict=True))
    url = f"https://127.0.0.1:{ports['https']}/v1/status/leader"
    trust = ssl.create_default_context(cafile=authority.file)
    async with (
        agent_in_process(config=authority.issue() | {"ports": ports}) as server,
        httpx.AsyncClient(verify=trust, trust_env=False, timeout=30) as anonymous,
    ):
        server.write_config("verify.json", VERIFY)
        (await server.http.put("/v1/agent/reload")).raise_for_status()
        with pytest.raises((httpx.TransportError, ssl.SSLError)):
            await anonymous.get(url)
        with pytest.raises(Unreachable):
            await connected(server, security_of({})).__aenter__()
        server.write_config("verify.json", dict.fromkeys(VERIFY, False))
        (await server.http.put("/v1/agent/reload")).raise_for_status()
        (await anonymous.get(url)).raise_for_status()
        async with connected(server, security_of({})) as connection:
            await FactsCall().send(connection)


@pytest.mark.parametrize("key", ["verify_outgoing", "verify_server_hostname"])
async def test_a_reload_makes_an_agent_refuse_a_server_without_tls(
    key: str, authority: FileAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    roles: list[AgentRole] = []
    configure = AgentRole.configure
    monkeypatch.setattr(AgentRole, "configure", lambda *x: (roles.append(x[0]), configure(*x)))
    async with agent_in_process() as plain, agent_in_process(config=authority.issue()) as agent:
        (await agent.http.put("/v1/agent/reload")).raise_for_status()
        security = roles[-1].security
        async with connected(plain, security) as connection:
            await FactsCall().send(connection)
        agent.write_config("verify.json", {key: True})
        (await agent.http.put("/v1/agent/reload")).raise_for_status()
        with pytest.raises(Unreachable):
            await connected(plain, security).__aenter__()


async def test_datacenters_reach_each_other_after_a_key_rotation(
    authority: FileAuthority, tmp_path: Path
) -> None:
    keys = VERIFY | ENCRYPT
    new = b64encode(OTHER_KEY).decode()
    second = authority.issue("server.dc2.consul") | keys | {"datacenter": "dc2"}
    async with (
        agent_in_process(config=authority.issue() | keys) as here,
        agent_in_process(config=second) as there,
    ):
        wan = f"127.0.0.1:{there.node.config.ports.serf_wan}"
        (await here.http.put(f"/v1/agent/join/{wan}?wan=1")).raise_for_status()
        of_client = authority.issue("client.dc1.consul") | VERIFY
        async with member(tmp_path / "client", of_client | ENCRYPT, here) as client:
            for method, key in (("POST", new), ("PUT", new), ("DELETE", ENCRYPT["encrypt"])):
                done = await client.http.request(method, "/v1/operator/keyring", json={"Key": key})
                assert done.is_success, done.text
        # Without `encrypt`, the key comes from the keyring file.
        async with member(tmp_path / "client", of_client, here) as client:
            (await client.http.put("/v1/kv/a?dc=dc2", content=VALUE)).raise_for_status()
        assert (await there.http.get("/v1/kv/a?raw")).content == VALUE
        with pytest.raises(Unreachable, match="in the handshake"):
            await connected(here, security_of(of_client | ENCRYPT)).__aenter__()


async def test_gossip_keys_never_cross_in_plain_text(tmp_path: Path) -> None:
    lenient = ENCRYPT | {"encrypt_verify_incoming": False, "encrypt_verify_outgoing": False}
    listing = KeysCall(KeyOperation.LIST)
    async with agent_in_process(config=lenient) as server:
        async with connected(server, security_of({})) as connection:
            envelope = encode(TokenEnvelope("token", listing.method, listing.body()))
            relayed = RelayCall("dc2", listing.method, listing.body(), True)
            for call in (listing, relayed, RelayCall("dc2", WITH_TOKEN, envelope, True)):
                with pytest.raises(Rejected, match="gossip keys are"):
                    await call.send(connection)
        assert "in plain text" in (await server.http.get("/v1/operator/keyring")).text
        # Any host can ask by gossip, and the answer would not be encrypted.
        strict = ENCRYPT | {"encrypt_verify_incoming": False, "server": True}
        async with member(tmp_path / "b", strict, server) as other:
            answer = (await other.http.get("/v1/operator/keyring")).text
            assert "in plain text" in answer, answer


async def test_a_server_limits_the_rate_of_its_own_clients() -> None:
    async with agent_in_process(config={"limits": {"rpc_rate": 0, "rpc_max_burst": 2}}) as server:
        statuses = [(await server.http.get("/v1/kv/a")).status_code for _ in range(3)]
        assert statuses == [404, 404, 429]
        server.write_config("limits.json", {"limits": {"rpc_rate": -1}})
        reloaded = await server.http.put("/v1/agent/reload")
        assert reloaded.is_success, reloaded.text
        assert (await server.http.get("/v1/kv/a")).status_code == 404
