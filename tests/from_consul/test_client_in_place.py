"""Our agent replaces a Consul client in its directory, and Consul replaces it again."""

import base64
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    FleetSecurity,
    joining,
    use_token,
)

pytestmark = pytest.mark.slow

NEW_KEY, LAST_KEY = (base64.b64encode(bytes([byte]) * 32).decode() for byte in (0, 1))
#: On a busy machine, the change of programs may take longer than gossip usually waits.
PATIENT = {"gossip_lan": {"suspicion_mult": 100}}


@pytest.fixture
def security(tmp_path: Path) -> FleetSecurity:
    return FleetSecurity(tmp_path)


@pytest.fixture
def server(tmp_path: Path, security: FleetSecurity) -> Iterator[AgentProcess]:
    bridge = {"plugins": {"settings": {"consul-move": {"bridge": True}}}}
    keys = security.server() | PATIENT | bridge | {"auto_encrypt": {"allow_tls": True}}
    agent = AgentProcess(tmp_path / "server", name="server", config=keys)
    use_token(agent, MASTER_TOKEN)
    with agent:
        yield agent


@pytest.fixture(params=["read", "deny"])
def agent_token(server: AgentProcess, request: pytest.FixtureRequest) -> str:
    """A token that sees the checks of services in the catalog, and one that does not."""
    rules = f'node "client" {{policy="write"}} service_prefix "" {{policy="{request.param}"}}'
    server.client.put("/v1/acl/policy", json_body={"Name": "agent", "Rules": rules})
    token = server.client.put("/v1/acl/token", json_body={"Policies": [{"Name": "agent"}]})
    return str(token.json()["SecretID"])


@pytest.fixture
def consul(
    tmp_path: Path, server: AgentProcess, security: FleetSecurity, agent_token: str
) -> Iterator[ConsulAgent]:
    """A client with `auto_encrypt`, and with a service in its configuration."""
    keys = security.client() | PATIENT | joining(server)
    keys["acl"]["tokens"]["agent"] = agent_token
    keys["acl"]["enable_token_persistence"] = True
    for name in ("cert_file", "key_file", "verify_incoming"):
        del keys[name]
    check = {"id": "tcp", "tcp": server.http_address, "interval": "1s"}
    keys["service"] = {"name": "filed", "token": MASTER_TOKEN, "check": check}
    keys |= {"auto_encrypt": {"tls": True}, "ports": {"server": server.ports["server"]}}
    root = tmp_path / "client"
    with ConsulAgent(root, name="client", arguments=(), config=keys, token=MASTER_TOKEN) as agent:
        yield agent


def wait_for_healthy(server: AgentProcess, *names: str) -> None:
    """Wait until the client has exactly these services, and all its checks pass."""

    def is_so() -> bool:
        checks = server.client.get("/v1/health/node/client").json()
        node = server.client.get("/v1/catalog/node/client").json()
        is_healthy = all(each["Status"] == "passing" for each in checks)
        return bool(node) and set(node["Services"]) == set(names) and is_healthy

    wait_until(is_so, f"the healthy services {names}")


def rotate_key(server: AgentProcess, old: str, new: str) -> None:
    for method, key in ("POST", new), ("PUT", new), ("DELETE", old):
        server.client.request(method, "/v1/operator/keyring", json_body={"Key": key})


def files_of(consul: ConsulAgent) -> dict[Path, tuple[int, bytes]]:
    return {
        path: (path.stat().st_mode, path.read_bytes())
        for path in consul.data_dir.rglob("*")
        if path.is_file() and not path.is_relative_to(consul.data_dir / "registry")
    }


@pytest.mark.essential
@pytest.mark.usefixtures("consul_installed")
def test_forward_back_and_forward_again(
    server: AgentProcess, consul: ConsulAgent, security: FleetSecurity
) -> None:
    url = f"http://{server.http_address}/v1/status/leader"
    http = {"CheckID": "http", "HTTP": url, "Interval": "1s", "SuccessBeforePassing": 5}
    checks = [http | {"Status": "passing"}, {"CheckID": "ttl", "TTL": "1h"}]
    register(consul.client, "web", Checks=checks)
    register(consul.client, "old")
    consul.client.put("/v1/agent/check/pass/ttl", {"note": "fine"})
    wait_for_healthy(server, "filed", "web", "old")
    rotate_key(server, security.client()["encrypt"], NEW_KEY)
    # The session ends if one of its checks is critical or missing for a moment.
    bound = {"Node": "client", "Checks": ["serfHealth", "tcp", "http", "ttl"]}
    session = server.client.put("/v1/session/create", json_body=bound).json()["ID"]

    ours = AgentProcess(consul.root, name="client", arguments=(), ports=consul.ports)
    use_token(ours, MASTER_TOKEN)
    assert "Consul still uses" in ours.run("agent", f"-config-dir={ours.config_dir}", status=1)
    consul.kill()
    before = files_of(consul)
    with ours:
        ours.client.put("/v1/agent/service/deregister/old")
        register(ours.client, "new")
        wait_for_healthy(server, "filed", "web", "new")
        assert ours.client.get(f"/v1/session/info/{session}").json()
        assert ours.client.get("/v1/agent/checks").json()["ttl"]["Output"] == "fine"
        assert files_of(consul) == before

        rotate_key(server, NEW_KEY, LAST_KEY)
        ours.client.put("/v1/agent/token/default", json_body={"Token": MASTER_TOKEN})
        ours.client.put("/v1/agent/check/pass/ttl", {"note": "still fine"})
        ours.client.put("/v1/agent/service/maintenance/new", {"enable": "true", "reason": "why"})
        lasting = {"Node": "client", "Checks": ["serfHealth", "ttl"]}
        session = server.client.put("/v1/session/create", json_body=lasting).json()["ID"]
        back = ("to-consul", "client", f"-token={MASTER_TOKEN}")
        started = consul.root / "started"
        with ThreadPoolExecutor() as pool:
            command = pool.submit(ours.run, *back, f"-start-command=touch {started}")
            wait_until(lambda: started.exists() or command.done(), "the start command")
            consul.start()
            assert "This node runs Consul" in command.result()

        use_token(consul, "")
        checks = consul.client.get("/v1/agent/checks").json()
        assert checks["ttl"]["Output"] == "still fine"
        assert checks["_service_maintenance:new"]["Notes"] == "why"
        consul.client.put("/v1/agent/service/maintenance/new", {"enable": "false"})
        register(consul.client, "later")
        wait_for_healthy(server, "filed", "web", "new", "later")
        assert server.client.get(f"/v1/session/info/{session}").json()
        session = server.client.put("/v1/session/create", json_body=bound).json()["ID"]
    consul.kill()
    with ours:
        register(ours.client, "last")
        wait_for_healthy(server, "filed", "web", "new", "later", "last")
        assert ours.client.get(f"/v1/session/info/{session}").json()
