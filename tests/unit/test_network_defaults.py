"""Each part that dials has TCP keepalive, and accepts the same TLS peers on every Python."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import closing
from pathlib import Path

import httpx
import pytest
import requests
from registry_agent_client import Registry, Unavailable, environment

from registry.agent.checks.http import HttpRunner
from registry.agent.checks.tcp import TcpRunner
from registry.agent.outbound.dialer import ClientTls, Dialer
from registry.agent.outbound.http_client import RequestFailed, Response, make_request, send
from registry.agent.outbound.output import OutputTail
from registry.client import AgentUnreachable, Client, Settings
from registry.features.jwt.fetching import fetch
from registry.runtime.event_loop import KeepaliveLoop
from registry.runtime.network_defaults import KEEPALIVE_OPTIONS, apply_to_process
from registry.values.definitions import CheckDefinition
from support.agents.probes import bound, run_once
from support.network.tls_peers import PEERS, serving


def apply_to_test(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("connect", "connect_ex", "listen"):
        monkeypatch.setattr(socket.socket, name, getattr(socket.socket, name))
    for name in ("wrap_socket", "wrap_bio"):
        monkeypatch.setattr(ssl.SSLContext, name, getattr(ssl.SSLContext, name))
    apply_to_process()


async def command(url: str, ca_file: str) -> None:
    await asyncio.to_thread(Client(Settings(url, ca_file=ca_file)).get, "/")


async def python_client(url: str, ca_file: str) -> None:
    async with Registry(url, timeout=0.001) as client:
        await client.kv.delete("a")


async def watch_handler(url: str, ca_file: str) -> None:
    with closing(Dialer(ClientTls(ca_file))) as dialer:
        await send(dialer, make_request("GET", url, [], b""), Response(OutputTail(8)), verify=True)


async def login(url: str, ca_file: str) -> None:
    await fetch(url, await asyncio.to_thread(Path(ca_file).read_text))


async def plugin_with_httpx(url: str, ca_file: str) -> None:
    context = ssl.create_default_context(cafile=ca_file)
    async with httpx.AsyncClient(verify=context, trust_env=False) as client:
        await client.get(url)


async def plugin_with_requests(url: str, ca_file: str) -> None:
    with requests.Session() as session:
        session.trust_env = False
        await asyncio.to_thread(session.get, url, verify=ca_file)


#: Each part, and its error for a refused peer. The first two also run inside other programs.
PARTS = {
    command: AgentUnreachable,
    python_client: Unavailable,
    watch_handler: RequestFailed,
    login: ValueError,
    plugin_with_httpx: httpx.ConnectError,
    plugin_with_requests: requests.ConnectionError,
}


@pytest.mark.parametrize("name", PEERS)
async def test_tls_peers_of_checks(name: str, tmp_path: Path) -> None:
    peer = PEERS[name]
    async with serving(peer, tmp_path) as (address, ca):
        dialer = Dialer(ClientTls(ca))
        for runner in (
            HttpRunner(CheckDefinition(id="c", http=f"https://{address}")),
            TcpRunner(CheckDefinition(id="c", tcp=address, tcp_use_tls=True)),
        ):
            result = await run_once(bound(runner, dialer))
            assert result.status == ("critical" if peer.refusal else "passing"), result.output
            assert peer.refusal in result.output


@pytest.mark.parametrize("name", PEERS)
async def test_tls_peers_of_all_other_parts(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = PEERS[name]
    offered = {each["name"] for each in ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).get_ciphers()}
    if peer.is_dated and "AES128-GCM-SHA256" in offered:
        pytest.skip("this Python leaves the cipher suites to the system's policy")
    async with serving(peer, tmp_path) as (address, ca_file):
        monkeypatch.setenv("REGISTRY_CACERT", ca_file)
        for part, error in PARTS.items():
            if part is watch_handler:
                apply_to_test(monkeypatch)
            if peer.refusal or peer.is_dated:
                with pytest.raises(error):
                    await part(f"https://{address}", ca_file)
            else:
                await part(f"https://{address}", ca_file)


async def test_a_check_trusts_any_file_in_ssl_cert_dir(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    async with serving(PEERS["TLS 1.3"], tmp_path) as (address, _):
        dialer = Dialer()
        check = CheckDefinition(id="c", http=f"https://{address}", tls_server_name="127.0.0.1.")
        assert (await run_once(bound(HttpRunner(check), dialer))).status == "passing"


def test_dialled_and_accepted_connections_have_keepalive(monkeypatch: pytest.MonkeyPatch) -> None:
    def has_keepalive(sock: socket.socket) -> bool:
        switch, *timings = KEEPALIVE_OPTIONS
        is_on = bool(sock.getsockopt(*switch[:2]))
        return is_on and all(sock.getsockopt(*each[:2]) == each[2] for each in timings)

    async def dial() -> None:
        _, writer = await asyncio.open_connection(*listener.getsockname())
        with closing(writer):
            assert has_keepalive(writer.get_extra_info("socket"))

    apply_to_test(monkeypatch)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as dialled,
        listener.accept()[0] as accepted,
        asyncio.Runner(loop_factory=KeepaliveLoop) as runner,
    ):
        assert has_keepalive(dialled)
        assert has_keepalive(accepted)
        runner.run(dial())
    assert environment.KEEPALIVE_OPTIONS == KEEPALIVE_OPTIONS


@pytest.mark.parametrize("parameters", [{"index": 7, "wait": "1ms"}, {"index": 7}, {"index": None}])
def test_a_blocking_read_times_out(
    parameters: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.client.FOLLOW_S", 0.01)
    monkeypatch.setattr("registry.client.FOLLOW_MARGIN_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = Client(Settings(f"127.0.0.1:{silent.getsockname()[1]}"))
        with pytest.raises(AgentUnreachable, match="timed out"):
            client.get("/v1/kv/a", parameters)
