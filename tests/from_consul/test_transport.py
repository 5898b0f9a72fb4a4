"""A real Consul client on the bridge's transport: TLS, `auto_encrypt`, and flow control."""

import asyncio
import random
import resource
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

import pytest
from cryptography import x509

from registry.client import ApiError
from registry.testing.agent_cluster import loopback_address
from registry.testing.ports import free_ports
from registry.testing.process import AgentProcess, wait_until
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.from_consul.consul import ConsulAgent, consul_version, joining, the_consul
from support.timing.waiting import until

pytestmark = pytest.mark.slow

WATCHERS = 2000


@dataclass
class Fleet:
    """`client` has its certificate from a Consul server, which `server` has replaced since."""

    server: AgentProcess
    client: ConsulAgent
    keys_of_clients: dict[str, Any]


def writes(agent: AgentProcess) -> Callable[[], bool]:
    def attempt() -> bool:
        with suppress(ApiError):
            return agent.client.kv_put("written-through", agent.name.encode())
        return False

    return attempt


def refuse_renewals(server: ConsulAgent) -> None:
    """Use up the rate limit for certificates. In 1.7 it does not apply to a client's first one."""
    path = "/v1/connect/ca/configuration"
    wait_until(lambda: "initialized primary datacenter CA" in server.log_path.read_text(), "a root")
    authority = server.client.get(path).json()
    authority["Config"]["CSRMaxPerSecond"] = 0.001
    server.client.put(path, json_body=authority)
    server.client.get("/v1/agent/connect/ca/leaf/any")


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    root = tmp_path_factory.mktemp("transport")
    authority = FileAuthority(root / "tls")
    of_servers = ENCRYPT | VERIFY | authority.issue() | {"auto_encrypt": {"allow_tls": True}}
    of_clients = ENCRYPT | {
        "ca_file": str(authority.file),
        "verify_outgoing": True,
        "auto_encrypt": {"tls": True},
        "limits": {"http_max_conns_per_client": 2 * WATCHERS},
    }
    with ExitStack() as stack:
        # For the watchers. The client inherits the limit, and does not raise it.
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * WATCHERS), hard))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        config = of_servers | {"connect": {"enabled": True}}
        old = ConsulAgent(root / "old", name="old", address=loopback_address(), config=config)
        stack.enter_context(old)
        if consul_version() < (1, 8):
            # Its client renews the first certificate within 30 s, and after that looks at the roots
            # only every ten minutes. So that renewal must be left to our server.
            refuse_renewals(old)
        # A client asks for its certificate at the port that is its own `ports.server`.
        client = ConsulAgent(
            root / "client",
            name="client",
            arguments=(),
            address=(address := loopback_address()),
            ports=old.ports | {"https": free_ports(1, address)[0]},
            config=of_clients | joining(old),
        )
        stack.enter_context(client)
        old_roots = root / "old-roots.pem"
        roots = old.client.get("/v1/connect/ca/roots").json()["Roots"]
        old_roots.write_text("".join(each["RootCert"] for each in roots))

        old.kill()
        server = AgentProcess(
            old.root,
            name=old.name,
            address=old.address,
            ports=old.ports,
            prefix=("env", f"REGISTRY_CONSUL_PROGRAM={the_consul().command[0]}"),
        )
        bridge = {"bridge": True, "client_ca_file": str(old_roots)}
        ours: dict[str, Any] = {"plugins": {"settings": {"consul-move": bridge}}}
        server.write_config("ours.json", ours | {"telemetry": {"prometheus_retention_time": "1h"}})
        stack.enter_context(server)
        wait_until(writes(client), lambda: server.log_tail(), seconds=60)
        yield Fleet(server, client, of_clients)


def test_values_beyond_the_window_pass_in_both_directions(fleet: Fleet) -> None:
    values = {f"large/{n:02}": random.Random(n).randbytes(500_000) for n in range(12)}
    for key, value in values.items():
        assert fleet.client.client.kv_put(key, value)
    assert {key: fleet.server.client.kv_get(key) for key in values} == values
    assert fleet.client.client.kv_list("large/") == fleet.server.client.kv_list("large/")


def calls(server: AgentProcess, method: str) -> float:
    text = server.client.get("/v1/agent/metrics", {"format": "prometheus"}).text
    lines = [each for each in text.splitlines() if "consul_move_calls" in each]
    return sum(float(each.split()[-1]) for each in lines if f'method="{method}"' in each)


async def test_thousands_of_streams_wait_on_one_connection(fleet: Fleet) -> None:
    server = fleet.server
    client = fleet.client
    server.client.kv_put("watched", b"before")
    index = server.client.get("/v1/kv/watched").index
    before = calls(server, "KVS.Get")
    request = f"GET /v1/kv/watched?raw&index={index} HTTP/1.0\r\n\r\n".encode()
    with ExitStack() as stack:
        readers = []
        for _ in range(WATCHERS):
            reader, writer = await asyncio.open_connection(client.address, client.ports["http"])
            stack.callback(writer.close)
            writer.write(request)
            readers.append(reader)
        await until(
            lambda: asyncio.to_thread(lambda: calls(server, "KVS.Get") >= before + WATCHERS),
            seconds=120,
        )
        assert client.client.kv_put("watched", b"after")
        bodies = {(await reader.read()).partition(b"\r\n\r\n")[2] for reader in readers}
    assert bodies == {b"after"}


def test_a_new_client_gets_its_certificate_from_our_servers(fleet: Fleet) -> None:
    server = fleet.server
    with ConsulAgent(
        server.root.with_name("late"),
        name="late",
        arguments=(),
        address=loopback_address(),
        ports=server.ports,
        config=fleet.keys_of_clients | joining(server),
    ) as late:
        wait_until(writes(late), lambda: server.log_tail(), seconds=60)
    assert "issued a certificate: node='late'" in server.log_path.read_text()


def test_a_running_client_replaces_the_certificate_of_the_old_servers(fleet: Fleet) -> None:
    """It does so at a random time within 30 s after its pause between failed calls."""
    client = fleet.client
    root = x509.load_pem_x509_certificate(
        fleet.server.client.get("/v1/connect/ca/roots", {"pem": "true"}).body
    )

    def is_ours() -> bool:
        shown = ssl.get_server_certificate((client.address, client.ports["https"]))
        return x509.load_pem_x509_certificate(shown.encode()).issuer == root.subject

    wait_until(is_ours, lambda: fleet.server.log_tail(), seconds=200)
