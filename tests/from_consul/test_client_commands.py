"""Consul's command line and endpoints, through a Consul client agent in front of our server."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from registry.client import ApiError, Client, Settings
from registry.testing.process import START_LIMIT_S, AgentProcess, wait_until
from support.from_consul.consul import (
    MASTER_TOKEN,
    ConsulAgent,
    FleetSecurity,
    consul_version,
    joining,
    the_consul,
    use_token,
)
from support.leaks import canaries

pytestmark = pytest.mark.slow

Agents = tuple[ConsulAgent, AgentProcess]


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agents]:
    """A Consul client that caches no permissions, and our server."""
    the_consul()
    root = tmp_path_factory.mktemp("commands")
    security = FleetSecurity(root)
    bridge = {"plugins": {"settings": {"consul-move": {"bridge": True}}}}
    with AgentProcess(root / "server", name="server", config=security.server() | bridge) as server:
        use_token(server, MASTER_TOKEN)
        config = security.client() | joining(server) | {"disable_remote_exec": False}
        config["acl"] |= {"token_ttl": "1h", "policy_ttl": "1ns"}
        config["acl"]["tokens"]["default"] = MASTER_TOKEN  # for `consul exec`
        config["enable_central_service_config"] = True
        with ConsulAgent(
            root / "client", arguments=(), config=config, name="old", token=MASTER_TOKEN
        ) as client:
            # Its gossip tag changes earlier, while it still makes the old calls.
            wait_until(
                lambda: (
                    client.client.get("/v1/agent/self").json()["Stats"]["consul"]["acl"] != "legacy"
                ),
                "the end of the client's legacy mode",
                seconds=START_LIMIT_S,
            )
            wait_until(
                lambda: server.client.get("/v1/health/node/old").json(), lambda: "the client's node"
            )
            yield client, server


def start(agent: ConsulAgent, *words: str) -> subprocess.Popen[str]:
    names = {"CONSUL_HTTP_ADDR": agent.http_address, "CONSUL_HTTP_TOKEN": MASTER_TOKEN}
    command = [*the_consul().command, *words]
    environment = os.environ | names
    return subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment
    )


def consul(agent: ConsulAgent, *words: str, status: int = 0) -> str:
    """Return the output of `consul WORDS`."""
    with start(agent, *words) as process:
        output, _ = process.communicate()
    assert process.returncode == status, output
    return output


def put(agent: AgentProcess, path: str, body: Any, **parameters: Any) -> Any:
    return agent.client.put(path, parameters, json_body=body).json()


def status(agent: AgentProcess, token: str, method: str, path: str, body: Any = None) -> int:
    client = Client(Settings(address=agent.http_address, token=token))
    try:
        return client.request(method, path, json_body=body).status
    except ApiError as error:
        return error.status


def assert_same(agents: Agents, path: str) -> Any:
    """Compare the fields that both answers have, and return the client's answer."""
    theirs, ours = (agent.client.get(path).json() for agent in agents)
    assert theirs, path
    assert _common(theirs, ours) == _common(ours, theirs), path
    return theirs


def _common(value: Any, other: Any) -> Any:
    if isinstance(value, dict) and isinstance(other, dict):
        return {key: _common(value[key], other[key]) for key in value.keys() & other.keys()}
    if isinstance(value, list) and isinstance(other, list) and len(value) == len(other):
        return list(map(_common, value, other, strict=False))
    return value or None


@pytest.mark.essential
def test_objects_of_access_control(agents: Agents) -> None:
    client, _ = agents
    site = canaries.new_site(Random(1), "a-")
    consul(client, "acl", "policy", "create", "-name=reader", '-rules=operator = "read"')
    consul(client, "acl", "role", "create", f"-name={site['role']}", "-policy-name=reader")
    consul(client, "acl", "token", "create", "-policy-name=reader", "-expires-ttl=1h")
    put(client, "/v1/acl/auth-method", json.loads(canaries.fill(canaries.METHOD, site)))
    put(client, "/v1/acl/binding-rule", json.loads(canaries.fill(canaries.RULE, site)))
    login = {"AuthMethod": site["method"], "BearerToken": site["jwt"]}
    secret = client.client.request("POST", "/v1/acl/login", json_body=login).json()["SecretID"]
    assert status(client, secret, "GET", "/v1/agent/host") == 200
    assert status(client, secret, "POST", "/v1/acl/logout") == 200
    assert status(client, secret, "GET", "/v1/agent/host") == 403
    assert_same(agents, "/v1/acl/token/self")
    assert_same(agents, "/v1/acl/replication")
    assert "bootstrap no longer allowed" in consul(client, "acl", "bootstrap", status=1)

    for kind, plural, key, missing in (
        ("token", "tokens", "AccessorID", 403),
        ("binding-rule", "binding-rules", "ID", 404),
        ("auth-method", "auth-methods", "Name", 404),
        ("role", "roles", "ID", 404),
        ("policy", "policies", "ID", 403),
    ):
        newest = max(assert_same(agents, f"/v1/acl/{plural}"), key=lambda each: each["CreateIndex"])
        path = f"/v1/acl/{kind}/{newest[key]}"
        changed = put(client, path, assert_same(agents, path) | {"Description": "changed"})
        assert changed["Description"] == assert_same(agents, path)["Description"] == "changed"
        if kind == "token":
            assert put(client, f"{path}/clone", {})["Policies"] == changed["Policies"]
        client.client.delete(path)
        assert status(client, MASTER_TOKEN, "GET", path) in (missing, 404)


@pytest.mark.essential
def test_the_client_guards_its_endpoints_as_the_rules_say(agents: Agents) -> None:
    client, server = agents

    def may_register(token: dict[str, Any], name: str) -> bool:
        found = status(
            client, token["SecretID"], "PUT", "/v1/agent/service/register", {"Name": name}
        )
        return {200: True, 403: False}[found]

    rules = 'service "a" { policy = "write", intentions = "read" }\nmesh = "write"'
    rules += '\nkey "ü\\"\\u0024{" { policy = "read", secrets = "read" }'
    policy = put(server, "/v1/acl/policy", {"Name": "guard", "Rules": rules})
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "b"}}
    put(server, "/v1/acl/role", {"Name": "guard", "TemplatedPolicies": [template]})
    links = {"Policies": [{"Name": "guard"}], "Roles": [{"Name": "guard"}]}
    token = put(server, "/v1/acl/token", links)
    assert [may_register(token, name) for name in ("a", "ab", "b", "c")] == [
        True,
        False,
        True,
        False,
    ]
    asked = [{"Resource": "key", "Segment": 'ü"${', "Access": "read"}]
    own = Client(Settings(address=client.http_address, token=token["SecretID"]))
    assert own.request("POST", "/v1/internal/acl/authorize", json_body=asked).json()[0]["Allow"]

    rules = 'service "c" { policy = "write" }'
    put(server, f"/v1/acl/policy/{policy['ID']}", {"Name": "guard", "Rules": rules})
    assert [may_register(token, name) for name in "abc"] == [False, True, True]

    nodes = {"NodeIdentities": [{"NodeName": "old", "Datacenter": "dc1"}]}
    secret = put(server, "/v1/acl/token", nodes)["SecretID"]
    assert status(client, secret, "PUT", "/v1/agent/maintenance?enable=false") == 200
    assert status(client, token["SecretID"], "PUT", "/v1/agent/maintenance?enable=false") == 403
    legacy = put(server, "/v1/acl/create", {"Rules": 'service "l" { policy = "write" }'})
    assert may_register({"SecretID": legacy["ID"]}, "long")
    assert not may_register({"SecretID": "unknown"}, "a")
    assert not may_register({"SecretID": "anonymous"}, "a")


@pytest.mark.essential
def test_legacy_tokens(agents: Agents) -> None:
    if consul_version() >= (1, 11):
        pytest.skip("this Consul has no legacy tokens")
    client, _ = agents
    secret = put(client, "/v1/acl/create", {"Name": "one", "Rules": 'operator = "read"'})["ID"]
    put(client, "/v1/acl/update", {"ID": secret, "Name": "two"})
    assert assert_same(agents, f"/v1/acl/info/{secret}")[0]["Name"] == "two"
    assert_same(agents, "/v1/acl/list")
    assert put(client, f"/v1/acl/destroy/{secret}", None)
    assert client.client.get(f"/v1/acl/info/{secret}").json() == []


def test_prepared_queries_are_near_the_client(agents: Agents) -> None:
    client, server = agents
    for node, address in (("x1", "192.0.2.1"), ("x2", "192.0.2.2")):
        body = {"Node": node, "Address": address, "Service": {"Service": "near"}}
        put(server, "/v1/catalog/register", body)
    put(client, "/v1/agent/service/register", {"Name": "near"})
    wait_until(
        lambda: len(server.client.get("/v1/health/service/near").json()) == 3, lambda: "3 instances"
    )
    put(server, "/v1/catalog/register", body | {"Node": "a0", "Address": "192.0.2.3"})
    query = {"Name": "near", "Service": {"Service": "near", "Near": "_agent"}, "DNS": {"TTL": "9s"}}
    path = "/v1/query/" + client.client.request("POST", "/v1/query", json_body=query).json()["ID"]

    def first(parameters: dict[str, str], **headers: str) -> list[str]:
        found = client.client.get(f"{path}/execute", parameters | {"limit": 1}, headers=headers)
        return [each["Node"]["Node"] for each in found.json()["Nodes"]]

    assert first({}) == ["old"]
    assert first({"near": "_ip"}, **{"X-Forwarded-For": "192.0.2.2"}) == ["x2"]
    put(client, path, query | {"Name": "renamed"})
    for each in ("/v1/query", path, "/v1/query/renamed/explain"):
        assert "renamed" in str(assert_same(agents, each))
    client.client.delete(path)
    for each in (path, f"{path}/execute", f"{path}/explain"):
        with pytest.raises(ApiError, match="Query not found"):
            client.client.get(each)


def test_operator(agents: Agents) -> None:
    client, _ = agents
    assert "leader" in consul(client, "operator", "raft", "list-peers")
    assert "not found" in consul(client, "operator", "raft", "remove-peer", "-id=x", status=1)
    consul(client, "operator", "autopilot", "set-config", "-last-contact-threshold=1500ms")
    settings = assert_same(agents, "/v1/operator/autopilot/configuration")
    assert settings["LastContactThreshold"] == "1.5s"
    assert put(client, "/v1/operator/autopilot/configuration", settings, cas=1) is False
    health = client.client.get("/v1/operator/autopilot/health", accept=(200, 429)).json()
    assert [(each["Name"], each["SerfStatus"]) for each in health["Servers"]] == [
        ("server", "alive")
    ]


def test_listings_of_the_ui(agents: Agents) -> None:
    client, server = agents
    service = {"Service": "ui", "Tags": ["t"]}
    check = {"Name": "c", "Status": "warning", "ServiceID": "ui"}
    body = {"Node": "ui", "Address": "192.0.2.9", "Service": service, "Check": check}
    put(server, "/v1/catalog/register", body)
    assert_same(agents, "/v1/internal/ui/node/ui")
    assert len(assert_same(agents, "/v1/internal/ui/nodes?filter=Node==ui")) == 1
    (summary,) = assert_same(agents, "/v1/internal/ui/services?filter=Service.Service==ui")
    assert summary["ChecksWarning"] == 1
    assert status(client, MASTER_TOKEN, "GET", "/v1/internal/ui/node/none") == 404


def test_an_event_keeps_its_id_and_its_filters(agents: Agents) -> None:
    client, _ = agents
    fired = client.client.put("/v1/event/fire/e", {"node": "^(old|server)$"}, body=b"\xff\0").json()
    for agent in agents:
        wait_until(
            lambda a=agent: a.client.get("/v1/event/list?name=e").json(), lambda: "the event"
        )
        (found,) = agent.client.get("/v1/event/list?name=e").json()
        assert found == fired | {"LTime": found["LTime"]}
    assert status(client, "anonymous", "PUT", "/v1/event/fire/e") == 403


def test_exec_rtt_and_keyring(agents: Agents) -> None:
    client, server = agents
    with start(client, "exec", "-node=^old$", "-wait=60s", "echo $((6 * 7))") as process:
        assert process.stdout is not None
        has_run = any("old: 42" in line for line in process.stdout)
        process.kill()  # it would wait for further nodes
    assert has_run
    for node, height in (("r1", 0.001), ("r2", 0.002)):
        put(server, "/v1/catalog/register", {"Node": node, "Address": "192.0.2.7"})
        coordinate = {"Vec": [0] * 8, "Error": 1, "Height": height}
        put(client, "/v1/coordinate/update", {"Node": node, "Coord": coordinate})
    wait_until(
        lambda: server.client.get("/v1/coordinate/nodes").text.count('"Node":"r') == 2,
        lambda: "both coordinates",
    )
    assert "rtt: 3.000 ms" in consul(client, "rtt", "r1", "r2")
    if consul_version() >= (1, 12):  # older clients refuse it themselves
        assert "[2/2]" in consul(client, "keyring", "-list")


def test_configuration_entries(agents: Agents, tmp_path: Path) -> None:
    client, server = agents
    shared = {"Kind": "proxy-defaults", "Name": "global", "Config": {"n": 1, "in": {"Value": "v"}}}
    own = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    resolver = {"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "15s"}
    subsets = {"Subsets": {"all": {}, "v1": {"OnlyPassing": True}}}
    for entry in (shared, own, resolver | subsets):
        (tmp_path / "entry.json").write_text(json.dumps(entry))
        consul(client, "config", "write", str(tmp_path / "entry.json"))
        found = assert_same(agents, f"/v1/config/{entry['Kind']}/{entry['Name']}")
        assert found | entry == found
        assert assert_same(agents, f"/v1/config/{entry['Kind']}") == [found]
        assert put(client, "/v1/config", entry, cas=found["ModifyIndex"] + 1) is False
        assert put(client, "/v1/config", entry, cas=found["ModifyIndex"]) is True

    destination = {"DestinationServiceName": "web", "DestinationServiceID": "web"}
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": destination}
    put(client, "/v1/agent/service/register", {"Name": "proxy", **proxy})

    def resolved() -> Any:
        return client.client.get("/v1/agent/service/proxy").json()["Proxy"]["Config"]

    assert resolved() == {"n": 1, "in": {"Value": "v"}, "protocol": "http"}
    put(server, "/v1/config", shared | {"Config": {"n": 2}})
    wait_until(lambda: resolved()["n"] == 2, resolved)
    put(server, "/v1/config", own | {"Protocol": "grpc"})
    wait_until(lambda: resolved()["protocol"] == "grpc", resolved)
    client.client.put("/v1/agent/service/deregister/proxy")

    consul(client, "config", "delete", "-kind=service-resolver", "-name=web")
    assert status(client, MASTER_TOKEN, "GET", "/v1/config/service-resolver/web") == 404
    assert "service mesh" in consul(client, "intention", "create", "a", "b", status=1)


def test_snapshots(agents: Agents, tmp_path: Path) -> None:
    client, server = agents
    file = str(tmp_path / "saved.snap")
    large = Random(1).randbytes(400_000)
    for number in range(4):
        server.client.put(f"/v1/kv/large/{number}", body=bytes([number]) + large)
    saved = client.client.get("/v1/snapshot")
    Path(file).write_bytes(saved.body)
    server.client.delete("/v1/kv/large/", {"recurse": ""})
    assert status(client, "anonymous", "GET", "/v1/snapshot") == 403
    with pytest.raises(ApiError, match="Permission denied"):
        client.client.put("/v1/snapshot", {"token": "anonymous"}, body=saved.body)
    with pytest.raises(ApiError, match="failed to restore"):
        client.client.put("/v1/snapshot", body=saved.body[:-999])
    consul(client, "snapshot", "restore", file)
    assert client.client.get("/v1/kv/large/3", {"raw": ""}).body == b"\3" + large
    assert "Saved and verified" in consul(client, "snapshot", "save", file)
