"""What an agent says about itself: its ports, its product, its versions and its default policy."""

import pytest

from registry import __version__
from registry.agent.gossip.pool_settings import agent_tags
from registry.agent.local.anti_entropy import node_registration
from registry.agent.process.banner import start_banner
from registry.config.loader import load_config
from registry.errors import ConfigError
from registry.http.schemas.debug_config import debug_config
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until

CLIENT = ["-data-dir=/nowhere", "-bind=127.0.0.1"]
SOCKET = '-hcl=addresses { http = "unix:///r.sock" }'


@pytest.mark.parametrize(
    ("arguments", "for_clients", "for_agents", "closed"),
    [
        pytest.param(
            ["-dev", "-grpc-port=8502", "-grpc-tls-port=8503"],
            "HTTP: 8500, DNS: 8600",
            "LAN: 8301, WAN: 8302",
            "GRPCPort GRPCTLSPort HTTPSPort",
            id="gRPC",
        ),
        pytest.param(
            [*CLIENT, "-dns-port=0"],
            "HTTP: 8500",
            "LAN: 8301",
            "DNSPort GRPCPort GRPCTLSPort HTTPSPort SerfPortWAN ServerPort",
            id="client agent",
        ),
        pytest.param(
            ["-dev", SOCKET, "-serf-wan-port=-1"],
            "DNS: 8600",
            "LAN: 8301",
            "GRPCPort GRPCTLSPort HTTPPort HTTPSPort SerfPortWAN",
            id="unix socket",
        ),
    ],
)
def test_only_open_ports_are_shown(
    arguments: list[str], for_clients: str, for_agents: str, closed: str
) -> None:
    config = load_config(arguments).config
    banner = start_banner(config, "id")
    shown = debug_config(config)
    assert f"Client Addr: [127.0.0.1] ({for_clients})\n" in banner
    assert f"Cluster Addr: 127.0.0.1 ({for_agents})\n" in banner
    found = [name for name, value in shown.items() if "Port" in name and value == -1]
    assert sorted(found) == closed.split()
    assert shown["HTTPAddrs"] == [
        "unix:///r.sock" if SOCKET in arguments else "tcp://127.0.0.1:8500"
    ]
    assert bool(shown["RPCBindAddr"]) == config.server


def test_the_banner_begins_with_this_product() -> None:
    config = load_config(["-dev", '-hcl=reported_version = "1.20.1"']).config
    assert start_banner(config, "id").splitlines()[:2] == [
        "==> Starting registry agent...",
        f"       Version: '{__version__}'",
    ]


def test_the_default_version() -> None:
    config = load_config(["-dev"]).config
    assert agent_tags(config, "id").to_tags()["build"] == f"1.8.4:registry-{__version__}"
    assert (node_registration(config, "id").node_meta or {})["consul-version"] == "1.8.4"


@pytest.mark.parametrize("version", ["", "1.20", "v1.20.1", "1.20.1+ent", "0.8.0"])
def test_a_version_that_clients_could_misread_is_refused(version: str) -> None:
    with pytest.raises(ConfigError, match="reported_version must be three numbers"):
        load_config(["-dev", f'-hcl=reported_version = "{version}"'])


def test_the_reported_version_and_the_default_policy_are_everywhere() -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}}
    with agent_thread(config={"reported_version": "1.20.1", "acl": acl}) as agent:
        client = agent.client
        root = {"X-Consul-Token": "root"}

        def nodes() -> list[dict[str, dict[str, str]]]:
            response = client.get("/v1/catalog/nodes", headers=root, accept=(200, 403))
            return response.json() if response.status == 200 else []

        wait_until(lambda: bool(nodes()), "the node in the catalog")
        facts = client.get("/v1/agent/self", headers=root).json()
        assert {
            facts["Config"]["Version"],
            facts["DebugConfig"]["Version"],
            facts["Stats"]["build"]["version"],
            facts["Member"]["Tags"]["build"].partition(":")[0],
            facts["Meta"]["consul-version"],
            nodes()[0]["Meta"]["consul-version"],
            client.get("/v1/agent/version").json()["HumanVersion"],
        } == {"1.20.1"}
        assert facts["Config"]["Revision"] == f"registry-{__version__}"
        assert client.get("/v1/internal/ui/start").json()["Version"] == __version__
        [server] = client.get("/v1/internal/ui/cluster", headers=root).json()["Servers"]
        assert server["Version"] == f"registry {__version__}"

        # Repeated requests take the short paths.
        responses = [client.put("/v1/kv/a", body=b"x", headers=root) for _ in range(3)]
        responses += [client.get("/v1/kv/a", headers=root) for _ in range(3)]
        responses.append(client.get("/v1/kv/a", accept=(403,)))
        assert {each.headers["x-consul-default-acl-policy"] for each in responses} == {"deny"}


@pytest.mark.parametrize("retention", ["0s", "1m0s"])
def test_collectors_can_see_whether_prometheus_text_is_served(retention: str) -> None:
    """Netdata asks for that text unless this field is "0s", and gives up at the 415."""
    keys = f'-hcl=telemetry {{ prometheus_retention_time = "{retention}" }}'
    shown = debug_config(load_config(["-dev", keys]).config)
    assert shown["Telemetry"]["PrometheusOpts"]["Expiration"] == retention
