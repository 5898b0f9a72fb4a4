"""Remove services, and put them into maintenance, through an agent that does not own them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import AgentProcess, wait_until
from support.log_engines.chosen_engine import ClusterOnChosenEngine

pytestmark = pytest.mark.slow

QUICK = {"gossip_interval": "50ms", "probe_interval": "200ms", "probe_timeout": "100ms"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentCluster]:
    config = {
        "gossip_lan": {**QUICK, "suspicion_mult": 20},  # an agent may stall for 4 s
        "performance": {"raft_multiplier": 1},
        "log_level": "debug",
    }
    root = tmp_path_factory.mktemp("orders")
    made = ClusterOnChosenEngine(root, servers=1, clients=2, config=config)
    made.clients[0].write_config("20-web.json", {"service": {"name": "filed"}})
    with made:
        yield made


@pytest.fixture
def owner(cluster: AgentCluster) -> AgentProcess:
    """The agent that owns the services. After its restart, the catalog learns that it is back."""
    agent = cluster.clients[0]
    wait_until(lambda: serf_health(cluster.servers[0], agent) == {"passing"}, "a healthy owner")
    return agent


@pytest.fixture
def other(cluster: AgentCluster) -> AgentProcess:
    """The agent that receives the requests."""
    return cluster.clients[1]


def put(agent: AgentProcess, what: str, **parameters: str) -> Any:
    return agent.client.put(f"/v1/internal/ui/{what}", parameters).json()


def own_services(agent: AgentProcess) -> set[str]:
    return set(agent.client.get("/v1/agent/services").json())


def in_catalog(agent: AgentProcess, service: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = agent.client.get(f"/v1/health/service/{service}").json()
    return found


def serf_health(asked: AgentProcess, agent: AgentProcess) -> set[str]:
    checks = asked.client.get(f"/v1/health/node/{agent.name}").json()
    return {check["Status"] for check in checks if check["CheckID"] == "serfHealth"}


def register(agent: AgentProcess, service: str) -> None:
    agent.client.put("/v1/agent/service/register", body=f'{{"Name": "{service}"}}'.encode())


def origins(agent: AgentProcess, node: str) -> dict[str, dict[str, str]]:
    answer = agent.client.get("/v1/internal/ui/origins", {"node": node})
    found: dict[str, dict[str, str]] = answer.json()
    return found


def test_a_service_is_removed_through_another_agent(
    owner: AgentProcess, other: AgentProcess
) -> None:
    register(owner, "web")
    assert put(other, "remove", node=owner.name, service="web") == {"Removed": True, "Note": ""}
    assert "web" not in own_services(owner)
    assert in_catalog(other, "web") == []


def test_maintenance_is_set_through_another_agent(owner: AgentProcess, other: AgentProcess) -> None:
    register(owner, "api")
    where = {"node": owner.name, "service": "api"}
    answer = put(other, "maintenance", **where, enable="true", reason="upgrade")
    assert answer == {"Enabled": True, "Note": ""}
    checks = owner.client.get("/v1/agent/checks").json()
    assert checks["_service_maintenance:api"]["Notes"] == "upgrade"
    wait_until(
        lambda: "critical" in {c["Status"] for c in in_catalog(other, "api")[0]["Checks"]},
        "maintenance in the catalog",
    )
    assert put(other, "maintenance", **where, enable="false")["Note"] == ""
    assert "_service_maintenance:api" not in owner.client.get("/v1/agent/checks").json()


def test_an_agent_executes_orders_after_its_restart(
    owner: AgentProcess, other: AgentProcess
) -> None:
    register(owner, "late")
    register(owner, "later")
    owner.kill()
    wait_until(lambda: serf_health(other, owner) == {"critical"}, "its failure in the catalog")
    assert "is down" in put(other, "remove", node=owner.name, service="late")["Note"]
    where = {"node": owner.name, "service": "later"}
    assert "is down" in put(other, "maintenance", **where, enable="true")["Note"]
    assert in_catalog(other, "late") == []
    owner.start()
    wait_until(lambda: "late" not in own_services(owner), "the end of the service")
    wait_until(
        lambda: "_service_maintenance:later" in owner.client.get("/v1/agent/checks").json(),
        "maintenance",
    )
    assert in_catalog(other, "late") == []


def test_a_removed_service_from_a_file_returns_after_a_restart(
    owner: AgentProcess, other: AgentProcess
) -> None:
    wait_until(
        lambda: origins(other, owner.name).get("filed", {}).get("Source") == "file",
        "the file that defines the service",
    )
    path = Path(origins(other, owner.name)["filed"]["Detail"])
    assert path.name == "20-web.json"
    register(owner, "near")
    assert origins(other, owner.name)["near"] == {"Source": "http", "Detail": ""}
    answer = put(other, "remove", node=owner.name, service="filed")
    assert answer["Note"] == f"it is defined in {path} and comes back when that agent restarts"
    assert "filed" not in own_services(owner)
    owner.stop()
    owner.start()
    wait_until(lambda: len(in_catalog(other, "filed")) == 1, "the service")


def test_a_failed_node_can_be_removed(
    cluster: AgentCluster, owner: AgentProcess, other: AgentProcess
) -> None:
    owner.kill()

    def is_removed() -> bool:
        url = "/v1/internal/ui/remove"
        return other.client.put(url, {"node": owner.name}, accept=(200, 409)).status == 200

    wait_until(is_removed, "the node is removed, once it is known to have failed")
    nodes = {node["Node"] for node in other.client.get("/v1/catalog/nodes").json()}
    assert owner.name not in nodes
