"""A client agent of a real Consul in front of our server: keys, locks, DNS, anti-entropy."""

import base64
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import quote

import dns.message
import dns.query
import pytest

from registry.client import Client, Settings
from registry.testing.process import AgentProcess, wait_until
from support.from_consul.consul import MASTER_TOKEN, ConsulAgent, joining, the_consul, use_token

pytestmark = pytest.mark.slow

NODE = "consul-client"
ALL_BYTES = bytes(range(256))

#: Each kind of check. Those with an interval first run at a random time within it, so not here.
CHECKS: dict[str, dict[str, Any]] = {
    "ttl": {"ttl": "9h", "notes": "ü <&>", "deregister_critical_service_after": "9h"},
    "http": {"http": "http://127.0.0.1:1/", "header": {"A": ["b"]}, "interval": "9000h"},
    "tcp": {"tcp": "127.0.0.1:1", "interval": "9000h", "timeout": "1s"},
    "grpc": {"grpc": "127.0.0.1:1", "interval": "9000h"},
    "script": {"args": ["true"], "interval": "9000h"},
    "docker": {"docker_container_id": "a", "args": ["true"], "interval": "9000h"},
    "alias": {"alias_service": "plain"},
    "remote-alias": {"alias_node": "server"},
}

#: The same in a file and in a request, where Go's missing and empty values differ.
SERVICES: list[dict[str, Any]] = [
    {"name": "plain"},
    {"name": "empty", "tags": [], "meta": {}, "check": {"ttl": "9h"}},
    {"name": "override", "enable_tag_override": True, "tags": ["a"], "check": {"ttl": "9h"}},
    {"name": "override-without-tags", "enable_tag_override": True},
    {"name": "native", "port": 1, "connect": {"native": True}},
    {
        "name": "full",
        "tags": ["v1", "ü"],
        "address": "10.1.2.3",
        "port": 80,
        "meta": {"Value": "", "Interval": "never"},
        "weights": {"passing": 3, "warning": 0},
        "tagged_addresses": {"wan": {"address": "192.0.2.1", "port": 0}},
        "checks": [{"name": name, **check} for name, check in CHECKS.items()],
    },
]


class Pair(NamedTuple):
    server: AgentProcess
    consul: ConsulAgent


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    the_consul()
    root = tmp_path_factory.mktemp("client-agent")

    def acl(*tokens: str) -> dict[str, Any]:
        keys = {"enabled": True, "default_policy": "deny"}
        return {"acl": keys | {"tokens": dict.fromkeys(tokens, MASTER_TOKEN)}}

    ours = acl("master", "agent") | {
        "plugins": {"settings": {"consul-move": {"bridge": True}}},
        "http_config": {"block_endpoints": ["/v1/txn", "/v1/coordinate"]},
    }
    with AgentProcess(root / "server", name="server", config=ours) as server:
        use_token(server, MASTER_TOKEN)
        theirs = acl("default", "agent") | joining(server)
        theirs |= {"primary_datacenter": "dc1", "enable_script_checks": True}
        theirs |= {"node_meta": {"rack": "a"}, "services": SERVICES}
        theirs |= {"check": {"name": "of-node", "status": "passing", **CHECKS["ttl"]}}
        with ConsulAgent(root / NODE, arguments=(), name=NODE, config=theirs) as consul:
            wait_until(lambda: "serfHealth" in checks_of(server), "the client in the catalog")
            wait_until(lambda: resolves_tokens(consul), "a client that knows the servers' ACLs")
            yield Pair(server, consul)


def resolves_tokens(consul: ConsulAgent) -> bool:
    return consul.client.get("/v1/agent/self", accept=(200, 403, 500)).status == 200


def checks_of(server: AgentProcess) -> dict[str, Any]:
    return {each["CheckID"]: each for each in server.client.get(f"/v1/health/node/{NODE}").json()}


def command(consul: ConsulAgent, name: str, *words: str) -> list[str]:
    return [*the_consul().command, name, f"-http-addr={consul.http_address}", *words]


def test_keys(pair: Pair) -> None:
    consul = pair.consul.client
    server = pair.server.client
    for key in ("a?b=c", "50%", "%2F", "ü/日本", "a b#c", "a;b+c", "folder/"):
        path = f"/v1/kv/odd/{quote(key)}"
        assert consul.put(path, {"flags": 2**64 - 1}, body=ALL_BYTES).json() is True
        assert consul.get(path).json() == server.get(path).json()
        assert consul.get(path).json()[0]["Flags"] == 2**64 - 1
        assert consul.get(path, {"raw": ""}).body == ALL_BYTES
    # Consul's router redirects these, so only a transaction can write them.
    keys = ("odd//a", "odd/../b", "/odd")
    written = consul.put("/v1/txn", json_body=[{"KV": {"Verb": "set", "Key": k}} for k in keys])
    assert tuple(each["KV"]["Key"] for each in written.json()["Results"]) == keys
    for query in ({"recurse": ""}, {"keys": ""}, {"keys": "", "separator": "/"}):
        for path in ("/v1/kv/", "/v1/kv/odd/"):
            assert consul.get(path, query).json() == server.get(path, query).json()

    assert consul.put("/v1/kv/cas", {"cas": 0}).json() is True
    assert consul.put("/v1/kv/cas", {"cas": 0}).json() is False
    (entry,) = consul.get("/v1/kv/cas").json()
    assert entry["Value"] is None
    assert consul.delete("/v1/kv/cas", {"cas": 1}).json() is False
    assert consul.delete("/v1/kv/cas", {"cas": entry["ModifyIndex"]}).json() is True
    assert consul.get("/v1/kv/cas", accept=(404,)).index > entry["ModifyIndex"]


def test_errors_get_their_status(pair: Pair) -> None:
    for token, text in (("anonymous", "Permission denied"), ("unknown", "ACL not found")):
        client = Client(Settings(address=pair.consul.http_address, token=token))
        assert text in client.put("/v1/kv/a", accept=(403,)).text
    reply = pair.consul.client.get("/v1/kv/a", {"dc": "dc9"}, accept=(500,))
    assert "No path to datacenter" in reply.text


def test_locks_and_their_delay(pair: Pair) -> None:
    consul = pair.consul.client
    first, second = (
        consul.put("/v1/session/create", json_body={"LockDelay": "60s", "TTL": "1h"}).json()["ID"]
        for _ in range(2)
    )
    for path in (f"info/{first}", f"node/{NODE}", "list"):
        found = consul.get(f"/v1/session/{path}").json()
        assert found == pair.server.client.get(f"/v1/session/{path}").json()
    assert consul.put(f"/v1/session/renew/{first}").json()[0]["NodeChecks"] == ["serfHealth"]
    assert consul.put("/v1/kv/lock", {"acquire": first}).json() is True
    assert consul.put("/v1/kv/lock", {"acquire": second}).json() is False
    assert consul.put("/v1/kv/lock", {"release": first}).json() is True
    assert consul.put("/v1/kv/lock", {"acquire": first}).json() is True
    consul.put(f"/v1/session/destroy/{first}")
    consul.put(f"/v1/session/renew/{first}", accept=(404,))
    assert "Session" not in consul.get("/v1/kv/lock").json()[0]
    assert consul.put("/v1/kv/lock", {"acquire": second}).json() is False


def test_the_commands_lock_and_watch(pair: Pair) -> None:
    locking = command(pair.consul, "lock", "held", "echo inside")
    assert subprocess.run(locking, capture_output=True, check=True).stdout == b"inside\n"

    handler = (sys.executable, "-c", "print(input())")
    watching = command(pair.consul, "watch", "-type=key", "-key=seen", "-shell=false", *handler)
    with subprocess.Popen(watching, stdout=subprocess.PIPE) as watch:
        try:
            assert watch.stdout is not None
            assert watch.stdout.readline() == b"null\n"
            pair.server.client.kv_put("seen", ALL_BYTES)
            assert base64.b64decode(json.loads(watch.stdout.readline())["Value"]) == ALL_BYTES
        finally:
            watch.kill()


def test_discovery(pair: Pair) -> None:
    consul = pair.consul.client
    server = pair.server.client

    def register(number: int, tag: str, status: str) -> None:
        service = {"Service": "db", "Tags": [tag], "Address": f"10.9.0.{number}", "Port": 5432}
        definition = {"TCP": "db:5432", "Interval": "1m30s", "Header": {"A": ["b"]}}
        check = {"Name": "up", "ServiceID": "db", "Status": status, "Definition": definition}
        node = {"Node": f"db{number}", "Address": f"10.8.0.{number}", "NodeMeta": {"role": "db"}}
        consul.put("/v1/catalog/register", json_body=node | {"Service": service, "Check": check})

    def resolve(name: str, kind: str) -> list[str]:
        query = dns.message.make_query(name, kind)
        agent = pair.consul
        answer = dns.query.tcp(query, agent.address, 30, agent.ports["dns"]).answer
        return sorted(record.to_text() for records in answer for record in records)

    register(1, "primary", "passing")
    register(2, "replica", "warning")
    register(3, "replica", "critical")
    assert resolve("db.service.consul", "A") == ["10.9.0.1", "10.9.0.2"]
    assert resolve("replica.db.service.consul", "A") == ["10.9.0.2"]
    assert resolve("_db._primary.service.consul", "SRV") == ["1 1 5432 0a090001.addr.dc1.consul."]
    assert resolve("db3.node.consul", "A") == ["10.8.0.3"]
    assert resolve("2.0.9.10.in-addr.arpa", "PTR")[0].startswith("db.service.")
    assert resolve("db.connect.consul", "A") == []

    for path, query in (
        ("catalog/datacenters", {}),
        ("catalog/nodes", {"node-meta": "role:db", "near": "_agent"}),
        ("catalog/nodes", {"filter": 'Node == "db2"', "consistent": ""}),
        ("catalog/services", {"node-meta": "role:db", "stale": ""}),
        ("catalog/service/db", {"tag": "replica"}),
        ("catalog/node/db1", {}),
        ("catalog/node/unknown", {}),
        ("catalog/node-services/db1", {}),
        ("health/service/db", {"passing": ""}),
        ("health/checks/db", {}),
        ("health/node/db2", {}),
        ("health/state/critical", {"node-meta": "role:db"}),
        ("status/leader", {}),
        ("status/peers", {}),
    ):
        theirs, ours = (each.get(f"/v1/{path}", query).json() for each in (consul, server))
        assert is_within(ours, theirs), (path, ours, theirs)

    cached = consul.get("/v1/health/service/db", {"cached": ""})
    consul.put("/v1/catalog/deregister", json_body={"Node": "db3", "ServiceID": "db"})
    later = consul.get("/v1/health/service/db", {"cached": "", "index": cached.index})
    assert (len(cached.json()), len(later.json())) == (3, 2)

    point = {"Vec": [0.5, *[0] * 7], "Error": 1, "Adjustment": 0, "Height": 0.25}
    consul.put("/v1/coordinate/update", json_body={"Node": "db1", "Coord": point})
    assert consul.get("/v1/coordinate/node/db1").json()[0]["Coord"] == point
    assert "db1" in [each["Node"] for each in consul.get("/v1/coordinate/nodes").json()]
    assert consul.get("/v1/coordinate/datacenters").json()[0]["Datacenter"] == "dc1"


def is_within(ours: Any, theirs: Any) -> bool:
    """Whether two answers are equal, except for the empty fields that other versions add."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        return all(is_within(value, theirs.get(name)) for name, value in ours.items())
    if isinstance(ours, list) and isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(is_within, ours, theirs, strict=False))
    return bool(ours == theirs or not (ours or theirs))


def test_transactions(pair: Pair) -> None:
    consul = pair.consul.client
    operations: list[dict[str, Any]] = [
        {"Node": {"Verb": "set", "Node": {"Node": "tx", "Address": "10.7.0.1"}}},
        {"Service": {"Verb": "set", "Node": "tx", "Service": {"ID": "s", "Service": "s"}}},
        {"Check": {"Verb": "set", "Check": {"Node": "tx", "CheckID": "c", "Status": "passing"}}},
        {"KV": {"Verb": "cas", "Key": "tx", "Value": "AP8=", "Flags": 7, "Index": 0}},
    ]
    results = consul.put("/v1/txn", json_body=operations).json()["Results"]
    assert [list(each) for each in results] == [["Node"], ["Service"], ["Check"], ["KV"]]
    failed = consul.put("/v1/txn", json_body=operations, accept=(409,)).json()
    assert (failed["Results"], [each["OpIndex"] for each in failed["Errors"]]) == (None, [3])
    index = results[3]["KV"]["ModifyIndex"]
    reading = [
        {"KV": {"Verb": verb, "Key": "tx", "Index": index}} for verb in ("check-index", "get")
    ]
    read = consul.put("/v1/txn", json_body=reading).json()
    assert (read["Results"][1]["KV"]["Value"], read["KnownLeader"]) == ("AP8=", True)


def test_anti_entropy_reaches_a_fixed_point(pair: Pair) -> None:
    consul = pair.consul.client
    server = pair.server.client

    def sync_fully() -> None:
        """A new agent token starts a full sync, which removes an unknown service."""
        stray = {"Node": NODE, "SkipNodeUpdate": True, "Service": {"Service": "stray"}}
        server.put("/v1/catalog/register", json_body=stray)
        token = server.put("/v1/acl/token", json_body={"Policies": [{"Name": "global-management"}]})
        consul.put("/v1/agent/token/agent", json_body={"Token": token.json()["SecretID"]})
        wait_until(lambda: not server.get("/v1/catalog/service/stray").json(), "a full sync")
        consul.get("/v1/agent/services")  # waits for the lock, which the sync holds

    def writes() -> list[str]:
        return re.findall(r"Synced .*", pair.consul.log_path.read_text())

    def is_settled() -> bool:
        aliases = [each for each in checks_of(pair.server).values() if "alias" in each["Name"]]
        return [each["Status"] for each in aliases] == ["passing"] * 4

    def catalog() -> tuple[Any, dict[str, Any]]:
        checks = checks_of(pair.server)
        del checks["serfHealth"]  # of the leader
        return server.get(f"/v1/catalog/node/{NODE}").json(), checks

    for service in SERVICES:
        body = json.loads(json.dumps(service).replace("_", ""))  # the spelling of the API
        consul.put("/v1/agent/service/register", json_body=body | {"id": f"{service['name']}-2"})
    consul.put("/v1/agent/service/maintenance/empty", {"enable": "true"})
    wait_until(is_settled, "the results of the alias checks")
    sync_fully()  # with `enable_tag_override`, the first one makes missing tags empty
    written = writes()
    (node, checks) = catalog()
    sync_fully()
    assert (writes(), catalog()) == (written, (node, checks))
    assert set(node["Services"]) == set(consul.get("/v1/agent/services").json())
    assert set(checks) == set(consul.get("/v1/agent/checks").json())

    # Consul's agent tries to undo a drain and a weight in each sync.
    server.put("/v1/drains", {"force": True}, json_body={"Node": NODE})
    server.put("/v1/weights", json_body={"Node": NODE, "Weight": 9})
    adjusted = catalog()
    sync_fully()
    assert writes() != written
    assert catalog() == adjusted
    assert not consul.get("/v1/health/service/plain", {"passing": True}).json()
    for path in "/v1/drains", "/v1/weights":
        server.delete(path, {"node": NODE})
    sync_fully()
    assert catalog()[0]["Services"]["plain"]["Weights"] == node["Services"]["plain"]["Weights"]
