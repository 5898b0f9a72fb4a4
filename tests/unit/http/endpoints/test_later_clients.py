"""Requests of clients newer than Consul 1.8: fields of unsupported features, and several ports."""

from typing import Any

import httpx
import pytest

REGISTER = "/v1/catalog/register"
NODE = {"Node": "ext", "Address": "10.0.0.1"}
SERVICE = {"Service": "web", "ID": "web"}
EMPTY = {
    "Partition": "",
    "Locality": {"Region": "", "Zone": ""},
    "PeerName": "",
    "AI": None,
}
PORTS = [{"Name": "http", "Port": 80, "Default": True}, {"Name": "admin", "Port": 81}]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (
            REGISTER,
            {**NODE, **EMPTY, "Service": {**SERVICE, **EMPTY, "Ports": [], "SocketPath": ""}},
        ),
        (REGISTER, {**NODE, "Check": {"Name": "c", "ExposedPort": 0, "Namespace": ""}}),
        ("/v1/catalog/deregister", {**NODE, "Partition": "", "Namespace": ""}),
        ("/v1/txn", [{"Service": {"Verb": "set", "Node": "node1", "Service": SERVICE | EMPTY}}]),
        ("/v1/txn", [{"KV": {"Verb": "set", "Key": "a", "Namespace": "", "Partition": ""}}]),
        (REGISTER + "?ns=default", {**NODE, "Service": {**SERVICE, "Namespace": "default"}}),
        ("/v1/config", {"Kind": "service-defaults", "Name": "a", "Partition": ""}),
    ],
)
async def test_empty_fields_of_unsupported_features_are_accepted(
    client: httpx.AsyncClient, path: str, body: Any
) -> None:
    await client.put(REGISTER, json={"Node": "node1", "Address": "10.0.0.2"})
    answer = await client.put(path, json=body)
    assert answer.status_code == 200, answer.text


@pytest.mark.parametrize(
    ("field", "value", "reason"),
    [
        ("Partition", "p", "Partitions are a Consul Enterprise feature"),
        ("PeerName", "p", "cluster peering is not part of this registry"),
    ],
)
async def test_unsupported_features_are_rejected_by_name(
    client: httpx.AsyncClient, field: str, value: Any, reason: str
) -> None:
    answer = await client.put(REGISTER, json={**NODE, field: value})
    text = f'Request decode failed: json: unknown field "{field}" - {reason}'
    assert (answer.status_code, answer.text) == (400, text)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/txn", [{"KV": {"Verb": "set", "Key": "a", "Namespace": "x"}}]),
        ("/v1/txn", [{"Node": {"Verb": "set", "Node": {**NODE, "Namespace": "x"}}}]),
        (
            "/v1/txn",
            [{"Service": {"Verb": "set", "Node": "n", "Service": {**SERVICE, "Namespace": "x"}}}],
        ),
        ("/v1/txn", [{"Check": {"Verb": "set", "Check": {"CheckID": "c", "Namespace": "x"}}}]),
        ("/v1/txn?ns=x", [{"KV": {"Verb": "set", "Key": "a"}}]),
        ("/v1/session/create", {"Namespace": "x"}),
    ],
)
async def test_a_write_to_a_namespace_is_rejected(
    client: httpx.AsyncClient, path: str, body: Any
) -> None:
    """The write would change the data of all clients instead of the namespace."""
    answer = await client.put(path, json=body)
    assert answer.status_code == 400
    assert answer.text.endswith(" - Namespaces are a Consul Enterprise feature")


@pytest.mark.parametrize("name", ["ns", "partition", "peer", "sg", "sameness-group"])
@pytest.mark.parametrize(
    "path", ["health/service/web", "query", "coordinate/nodes", "agent/members"]
)
async def test_unsupported_scopes_are_rejected_by_name(
    client: httpx.AsyncClient, path: str, name: str
) -> None:
    """The client would take the response for data from the other scope."""
    assert (await client.get(f"/v1/{path}?{name}=")).status_code == 200
    answer = await client.get(f"/v1/{path}?{name}=other")
    assert answer.status_code == 400
    assert answer.text.startswith(f'Bad request: Invalid query parameter: "{name}" - ')


async def test_the_default_port_is_the_port_of_the_service(client: httpx.AsyncClient) -> None:
    await client.put(REGISTER, json={**NODE, "Service": {**SERVICE, "Ports": PORTS}})
    [shown] = (await client.get("/v1/catalog/service/web")).json()
    assert shown["ServicePort"] == 80
    assert shown["ServicePorts"] == [{"Default": False, **port} for port in PORTS]
    [instance] = (await client.get("/v1/health/service/web")).json()
    assert instance["Service"]["Ports"] == shown["ServicePorts"]


@pytest.mark.parametrize(
    ("ports", "port", "reason"),
    [
        ([{"Name": " ", "Port": 1}], 0, "Ports.Name cannot be empty"),
        ([{"Name": "a", "Port": 0}], 0, "Ports.Port must be between 1 and 65535"),
        ([PORTS[0], PORTS[0]], 0, 'Ports.Name "http" has to be unique'),
        ([PORTS[1]], 0, "one of the Ports must be marked as Default"),
        ([PORTS[0], {**PORTS[1], "Default": True}], 0, "only one port can be marked as default"),
        (PORTS, 81, "Port and the default one of Ports must be the same"),
    ],
)
async def test_conflicting_ports_are_rejected(
    client: httpx.AsyncClient, ports: Any, port: int, reason: str
) -> None:
    service = {**SERVICE, "Ports": ports, "Port": port}
    answer = await client.put(REGISTER, json={**NODE, "Service": service})
    assert (answer.status_code, answer.text) == (500, reason)


async def test_the_names_of_filtered_services(client: httpx.AsyncClient) -> None:
    for number, tags in enumerate((["v1"], ["v1", "new"], ["v2"])):
        service = {"Service": f"web{number % 2}", "ID": f"web-{number}", "Tags": tags}
        await client.put(REGISTER, json={**NODE, "Service": {**service, "Port": number}})
    every = (await client.get("/v1/catalog/services")).json()
    assert every == {"web0": ["v1", "v2"], "web1": ["new", "v1"]}
    answer = await client.get("/v1/catalog/services", params={"filter": '"v1" in ServiceTags'})
    assert answer.json() == {"web0": ["v1"], "web1": ["new", "v1"]}
    assert answer.headers["X-Consul-Index"] != "0"
    answer = await client.get("/v1/catalog/services", params={"filter": "ServicePort == 2"})
    assert answer.json() == {"web0": ["v2"]}
    assert (await client.get("/v1/catalog/services?filter=x")).status_code == 500


async def test_members_are_filtered(client: httpx.AsyncClient) -> None:
    for name, count in (("node1", 1), ("node2", 0)):
        answer = await client.get("/v1/agent/members", params={"filter": f"Name == {name}"})
        assert len(answer.json() or ()) == count


async def test_usage_counts_instances_by_kind(client: httpx.AsyncClient) -> None:
    proxy = {"DestinationServiceName": "web"}
    for service in (
        {"Service": "consul"},
        {"Service": "web", "Connect": {"Native": True}},
        {"Service": "web", "ID": "web-2"},
        {"Service": "web-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy},
    ):
        answer = await client.put(REGISTER, json={**NODE, "Service": service})
        assert answer.text == "true"
    body = (await client.get("/v1/operator/usage")).json()
    assert body["KnownLeader"] is True
    [(name, usage)] = body["Usage"].items()
    assert (name, usage["Nodes"], usage["Services"], usage["ServiceInstances"]) == ("dc1", 1, 3, 4)
    assert usage["BillableServiceInstances"] == 2
    assert usage["ConnectServiceInstances"]["connect-proxy"] == 1
    assert usage["ConnectServiceInstances"]["connect-native"] == 1


async def test_get_or_empty_returns_a_missing_key(client: httpx.AsyncClient) -> None:
    operation = {"KV": {"Verb": "get-or-empty", "Key": "k"}}
    empty = {"LockIndex": 0, "Key": "k", "Flags": 0, "Value": None}
    shown = (await client.put("/v1/txn", json=[operation])).json()["Results"]
    assert shown == [{"KV": {**empty, "CreateIndex": 0, "ModifyIndex": 0}}]
    await client.put("/v1/kv/k", content=b"v")
    [result] = (await client.put("/v1/txn", json=[operation])).json()["Results"]
    assert result["KV"]["Value"] == "dg=="
