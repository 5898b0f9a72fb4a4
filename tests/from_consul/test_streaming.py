"""A real client of 1.10 or later, which answers queries of health from its streams."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import dns.message
import dns.query
import pytest

from registry.client import ApiError
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register_node
from support.from_consul.bridge_calls import FULL_PROXY
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    FleetSecurity,
    consul_version,
    joining,
    use_token,
)

# CI's Consul is too old. There, the tests of the bridge make the call with a gRPC client.
pytestmark = [pytest.mark.campaign, pytest.mark.slow]

Pair = tuple[AgentProcess, ConsulAgent]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    if consul_version() < (1, 10):
        pytest.skip("clients use streaming from Consul 1.10 on")
    root = tmp_path_factory.mktemp("streaming")
    security = FleetSecurity(root / "tls")
    ours = security.server() | {"plugins": {"settings": {"consul-move": {"bridge": True}}}}
    with AgentProcess(root / "server", name="server", config=ours) as server:
        use_token(server, MASTER_TOKEN)
        theirs = security.client() | joining(server) | {"dns_config": {"use_cache": True}}
        theirs["acl"]["tokens"]["default"] = MASTER_TOKEN
        with ConsulAgent(root / "client", arguments=(), name="client", config=theirs) as consul:
            wait_until(lambda: server.client.get("/v1/health/node/client").json(), "the client")
            yield server, consul
        assert "Traceback" not in server.log_path.read_text()


def without_empty(value: Any) -> Any:
    """Protobuf cannot tell an empty map from none."""
    if isinstance(value, dict):
        return {name: without_empty(each) for name, each in value.items()} or None
    return [without_empty(each) for each in value] if isinstance(value, list) else value


@pytest.mark.parametrize(
    ("path", "options", "count"),
    [
        ("service/proxy", {}, 2),
        ("service/PROXY", {}, 2),
        ("service/proxy", {"passing": ""}, 1),
        ("service/proxy", {"tag": "v1"}, 1),
        ("service/proxy", {"node-meta": "rack:a"}, 1),
        ("service/proxy", {"filter": "Service.Meta.team == x"}, 1),
        ("connect/web", {}, 1),
        ("service/consul", {}, 1),
        ("service/none", {}, 0),
    ],
)
def test_streams_equal_plain_queries(pair: Pair, path: str, options: Any, count: int) -> None:
    server, consul = pair
    server.client.put("/v1/catalog/register", json_body=FULL_PROXY)
    register_node(server.client, "plain", "10.0.0.1", "proxy", status=None)
    plain = consul.client.get(f"/v1/health/{path}", options).json()
    assert len(plain) == count
    for mode in ({"cached": ""}, {"index": "1", "wait": "2s"}):
        streamed = consul.client.get(f"/v1/health/{path}", options | mode)
        assert streamed.headers["x-consul-query-backend"] == "streaming"
        assert without_empty(streamed.json()) == without_empty(plain)


def test_a_list_that_cannot_be_read_stays_an_error(pair: Pair) -> None:
    """By its own pauses, the client would not have tried again within the last of these waits."""
    for _ in range(8):
        with pytest.raises(ApiError, match="No path to datacenter"):
            pair[1].client.get("/v1/health/service/web", {"dc": "x", "index": "1", "wait": "5s"})


def test_other_grpc_calls(pair: Pair) -> None:
    if consul_version() < (1, 15):
        pytest.skip("these calls exist from Consul 1.15 on")
    with pytest.raises(ApiError, match="no other voter"):
        pair[1].client.request("POST", "/v1/operator/raft/transfer-leader")
    with pytest.raises(ApiError, match="PeeringList is not served"):
        pair[1].client.get("/v1/peerings")


def test_watchers_and_dns_follow_changes_and_a_restart(pair: Pair) -> None:
    server, consul = pair
    path = "/v1/health/service/db"

    def resolved() -> set[str]:
        question = dns.message.make_query("db.service.consul", "A")
        reply = dns.query.udp(question, consul.address, 30, consul.ports["dns"])
        assert reply.answer
        return {each.address for each in reply.answer[0]}

    register_node(server.client, "one", "10.0.0.1", "db", status=None)
    assert resolved() == {"10.0.0.1"}
    index = consul.client.get(path, {"cached": ""}).index
    with ThreadPoolExecutor() as pool:
        watcher = pool.submit(consul.client.get, path, {"index": str(index)})
        register_node(server.client, "two", "10.0.0.2", "db", status=None)
        assert len(watcher.result().json()) == 2
    server.stop()
    assert len(consul.client.get(path, {"cached": ""}).json()) == 2
    server.start()
    server.client.put("/v1/catalog/deregister", json_body={"Node": "one"})
    wait_until(lambda: resolved() == {"10.0.0.2"}, "the resumed stream", seconds=90)
