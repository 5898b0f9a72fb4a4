"""Each part that dials has TCP keepalive, and accepts the same TLS peers on every Python."""

import asyncio
import json
import socket
import ssl
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
from lightkube.resources.core_v1 import Service
from registry_agent_client import Registry, environment
from registry_cloud_join import k8s
from registry_etcd.member import read_quota_bytes
from registry_etcd.settings import Settings as EtcdSettings
from registry_kubernetes import watcher
from registry_prometheus_judge.comparison import judge
from registry_prometheus_judge.settings import Metric
from registry_prometheus_judge.settings import Settings as JudgeSettings
from registry_vault.settings import FollowedPath
from registry_vault.settings import Settings as VaultSettings
from registry_vault.vault import read_newest

from registry.agent.checks.http import HttpRunner
from registry.agent.checks.tcp import TcpRunner
from registry.agent.outbound.dialer import ClientTls, Dialer
from registry.agent.outbound.http_client import Response, make_request, send
from registry.agent.outbound.output import OutputTail
from registry.client import AgentUnreachable, Client, Settings
from registry.features.jwt.issuer_requests import fetch
from registry.hooks import RolloutInstance, RolloutStep
from registry.plugin_api import set_peer_rules
from registry.runtime.event_loop import KeepaliveLoop
from registry.runtime.network_defaults import (
    KEEPALIVE_OPTIONS,
    keep_all_sockets_alive,
    trusting_context,
)
from registry.testing import AgentProcess, wait_until
from registry.testing.ports import free_ports
from registry.values.definitions import CheckDefinition
from support.access.authorities import FileAuthority
from support.agents.probes import bound, run_once
from support.network.tls_peers import PEERS, serving


def apply_to_test(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("connect", "connect_ex", "listen"):
        monkeypatch.setattr(socket.socket, name, getattr(socket.socket, name))
    keep_all_sockets_alive()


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
    context = set_peer_rules(ssl.create_default_context(cafile=ca_file))
    async with httpx.AsyncClient(verify=context, trust_env=False) as client:
        await client.get(url)


async def vault(url: str, ca_file: str) -> None:
    path = FollowedPath(path="a", application="a", token="t")
    settings = VaultSettings(url=url, vault_token="t", ca_file=ca_file, paths=(path,))
    await asyncio.to_thread(read_newest, settings, path)


def write_kubeconfig(url: str, ca_file: str) -> str:
    config = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": url, "certificate-authority": ca_file}}],
        "users": [{"name": "a", "user": {"token": "t"}}],
    }
    path = Path(ca_file).with_name("kubeconfig")
    path.write_text(json.dumps(config))
    return str(path)


async def kubernetes_sync(url: str, ca_file: str) -> None:
    async with watcher.connect(write_kubeconfig(url, ca_file)) as client:
        await client.get(Service, "a")


async def kubernetes_join(url: str, ca_file: str) -> None:
    await asyncio.to_thread(k8s.discover, {"kubeconfig": write_kubeconfig(url, ca_file)})


async def etcd_quota(url: str, ca_file: str) -> None:
    await asyncio.to_thread(read_quota_bytes, url, EtcdSettings(endpoints=(url,), ca_file=ca_file))


async def prometheus_judge(url: str, ca_file: str) -> None:
    metric = Metric(query='rate(errors{instance=~"$instances"}[$window])', margin=0)
    settings = JudgeSettings(url=url, ca_file=ca_file, applications={"web": {"errors": metric}})
    canary = RolloutInstance(node="n", id="a", service="web", address="a", port=80)
    times = {"began_ms": 0, "since_ms": 0, "is_baked": True}
    step = RolloutStep(
        release=2, application="web", step=1, steps=2, instances=(canary,), others=(), **times
    )
    await judge(settings, step)


PARTS = [
    *(command, python_client, watch_handler, login, plugin_with_httpx),
    *(vault, kubernetes_sync, etcd_quota, prometheus_judge),
]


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
@pytest.mark.parametrize(
    "parts", [PARTS, pytest.param([kubernetes_join], marks=pytest.mark.slow)], ids=["", "join"]
)
async def test_tls_peers_of_all_other_parts(
    name: str, parts: list[Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    peer = PEERS[name]
    offered = {each["name"] for each in ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).get_ciphers()}
    if peer.is_dated and "AES128-GCM-SHA256" in offered:
        pytest.skip("this Python leaves the cipher suites to the system's policy")
    requests: list[bytes] = []
    async with serving(peer, tmp_path, requests) as (address, ca_file):
        monkeypatch.setenv("REGISTRY_CACERT", ca_file)
        for part in parts:
            requests.clear()
            # Most parts fail in any case, because the peer does not speak their API.
            (error,) = await asyncio.gather(
                part(f"https://{address}", ca_file), return_exceptions=True
            )
            assert bool(requests) == (not (peer.refusal or peer.is_dated)), (part, error)


#: A check type that reports whether a strict context accepts the peer, and `truststore`.
CHOOSING_PLUGIN = """
import socket, ssl, truststore
from registry.hooks import CheckResult, CheckType, hookimpl

STRICT = ssl.create_default_context(cafile={ca_file!r})
STRICT.verify_flags |= ssl.VERIFY_X509_STRICT
truststore.inject_into_ssl()

class Strict:
    def __init__(self, port, definition):
        self.port = port

    def run(self):
        with socket.create_connection(("127.0.0.1", self.port)) as plain:
            try:
                STRICT.wrap_socket(plain, server_hostname="127.0.0.1").close()
            except ssl.SSLCertVerificationError:
                return CheckResult("warning", "rejected")
        return CheckResult("passing", "accepted")

@hookimpl
def registry_check_types():
    return [CheckType(key="strict", type_name="strict", settings=int, create=Strict)]
"""


@pytest.mark.fresh_interpreter
async def test_a_plugin_keeps_its_choices_and_the_agent_its_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, public = FileAuthority(tmp_path / "own"), FileAuthority(tmp_path / "public")

    def asks_as(authority: FileAuthority) -> bool:
        files = authority.issue()
        context = trusting_context(ca_file=str(own.file))
        context.check_hostname = False
        context.load_cert_chain(files["cert_file"], files["key_file"])
        with suppress(httpx.TransportError), httpx.Client(verify=context) as client:
            return client.get(f"https://127.0.0.1:{https_port}/v1/agent/self").is_success
        return False

    def outcomes() -> dict[str, str]:
        checks = agent.client.get("/v1/agent/checks").json()
        return {name: each["Status"] for name, each in checks.items() if each["Output"]}

    async with serving(PEERS["plain authority"], tmp_path) as (address, ca_file):
        system = tmp_path / "system.pem"
        system.write_bytes((tmp_path / "ca.pem").read_bytes() + public.file.read_bytes())
        monkeypatch.setenv("SSL_CERT_FILE", str(system))
        (tmp_path / "plugins").mkdir()
        (tmp_path / "plugins/choosing.py").write_text(CHOOSING_PLUGIN.format(ca_file=ca_file))
        (https_port,) = free_ports(1)
        checks = [
            {"name": "https", "http": f"https://{address}", "interval": "1s"},
            {"name": "strict", "strict": int(address.partition(":")[2]), "interval": "1s"},
        ]
        config = {"checks": checks, "tls": {"https": own.issue() | {"verify_incoming": True}}}
        arguments = ["-dev", f"-plugin-dir={tmp_path / 'plugins'}", f"-https-port={https_port}"]
        with AgentProcess(tmp_path, arguments=arguments, config=config) as agent:
            wait_until(lambda: len(outcomes()) == 2, "the results of both checks")
            assert outcomes() == {"https": "passing", "strict": "warning"}
            assert (asks_as(own), asks_as(public)) == (True, False)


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


def test_a_socket_keeps_the_keepalive_that_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    apply_to_test(monkeypatch)
    interval = socket.IPPROTO_TCP, socket.TCP_KEEPINTVL
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(*interval, 2)
        sock.connect(listener.getsockname())
        assert sock.getsockopt(*interval) == 2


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
