"""`from-consul check` with a real Consul: a single server with ACLs, and one client agent."""

import json
from collections.abc import Iterator

import pytest

from registry.testing.process import AgentProcess
from support.agents.commands import command
from support.from_consul.consul import MASTER_TOKEN
from support.from_consul.consul_fleet import APP_TOKEN, Fleet

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("check"), servers=1, clients=1) as fleet:
        yield fleet


def check(agent: AgentProcess, *flags: str, status: int = 0, token: str = MASTER_TOKEN) -> str:
    return command(agent, "from-consul", "check", f"-token={token}", *flags, status=status)


def test_a_healthy_single_server_gets_only_notes(fleet: Fleet) -> None:
    found = json.loads(check(fleet.old.servers[0], "-format=json"))["Findings"]
    assert {each["Level"] for each in found} == {"note"}
    assert {"bridge", "pause"} <= {each["Topic"] for each in found}


def test_a_proxy_is_a_loss(fleet: Fleet) -> None:
    (consul,) = fleet.old.servers
    proxy = {
        "Kind": "connect-proxy",
        "Service": "web-proxy",
        "Port": 1,
        "Proxy": {"DestinationServiceName": "web"},
    }
    node = {"Node": "far", "Address": "10.0.0.1"}
    consul.client.put("/v1/catalog/register", json_body=node | {"Service": proxy})
    try:
        assert "web-proxy" in check(consul, status=2)
    finally:
        consul.client.put("/v1/catalog/deregister", json_body=node)


def test_it_needs_a_server_and_a_management_token(fleet: Fleet) -> None:
    assert "is not a Consul server" in check(fleet.clients[0], status=1)
    assert "global-management" in check(fleet.old.servers[0], token=APP_TOKEN, status=1)
