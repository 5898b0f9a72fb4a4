"""What a client writes with every field set comes back unchanged, on every path that shows it."""

import base64
from pathlib import Path
from typing import Any

import httpx
import pytest

from registry.config.definition_reader import read_check
from registry.features.mesh.entries import ENTRY_KINDS
from registry.testing.in_process import agent_in_process
from registry.values import catalog

LOCALITY = {"Region": "eu-west-1", "Zone": "eu-west-1a"}
NODE = {
    "ID": "40e4a748-2192-161a-0510-9bf59fe950b5",
    "Node": "ext",
    "Address": "10.0.0.1",
    "Datacenter": "dc1",
    "TaggedAddresses": {"wan": "192.0.2.1"},
    "Meta": {"rack": "r1"},
    "Locality": {"Region": "eu-west-1", "Zone": "eu-west-1b"},
}
SERVICE = {
    "Kind": "connect-proxy",
    "ID": "web-1",
    "Service": "web",
    "Tags": ["v1"],
    "Address": "web.example",
    "TaggedAddresses": {"wan": {"Address": "192.0.2.2", "Port": 443}},
    "Meta": {"team": "a"},
    "Port": 80,
    "Ports": [{"Name": "http", "Port": 80, "Default": True}],
    "SocketPath": "/run/web.sock",
    "Locality": LOCALITY,
    "Weights": {"Passing": 7, "Warning": 3},
    "EnableTagOverride": True,
    "Proxy": {
        "DestinationServiceName": "db",
        "LocalServiceSocketPath": "/run/db.sock",
        "Mode": "transparent",
        "TransparentProxy": {"OutboundListenerPort": 808},
        "MeshGateway": {},
        "Expose": {},
    },
}
DEFINITION = {
    "Interval": "10s",
    "Timeout": "2s",
    "DeregisterCriticalServiceAfter": "1m0s",
    "TTL": 5,
    "HTTP": "http://a/",
    "Header": {"A": ["b"]},
    "Method": "PUT",
    "Body": "x",
    "DisableRedirects": True,
    "ExpectStatus": [200, 401],
    "ExpectText": "UP",
    "TLSSkipVerify": True,
    "TLSServerName": "a",
    "TCP": "a:1",
    "TCPUseTLS": True,
    "UDP": "a:2",
    "GRPC": "a:3",
    "GRPCUseTLS": True,
    "H2PING": "a:4",
    "H2PingUseTLS": True,
    "OSService": "s",
    "OutputMaxSize": 9,
    "ScriptArgs": ["true"],
    "DockerContainerID": "c",
    "Shell": "sh",
    "AliasNode": "n",
    "AliasService": "s",
}
CHECK = {
    "Node": "ext",
    "CheckID": "alive",
    "Name": "Alive",
    "Status": "warning",
    "Notes": "notes",
    "Output": "slow",
    "ServiceID": "web-1",
    "ServiceName": "web",
    "ServiceTags": ["v1"],
    "Type": "http",
    "Definition": DEFINITION,
}
REGISTRATION = {name.replace("Meta", "NodeMeta"): value for name, value in NODE.items()}
OF_AGENT = {"Name" if name == "Service" else name: value for name, value in SERVICE.items()}
SERVICE_FILE = """service {
  kind = "connect-proxy"  id = "web-1"  name = "web"  tags = ["v1"]  address = "web.example"
  tagged_addresses { wan { address = "192.0.2.2"  port = 443 } }
  meta { team = "a" }  port = 80  ports = [{ name = "http", port = 80, default = true }]
  socket_path = "/run/web.sock"  locality { region = "eu-west-1"  zone = "eu-west-1a" }
  weights { passing = 7  warning = 3 }  enable_tag_override = true
  proxy {
    destination_service_name = "db"  local_service_socket_path = "/run/db.sock"
    mode = "transparent"  transparent_proxy { outbound_listener_port = 808 }
  }
}"""


def operations(verb: str) -> list[dict[str, Any]]:
    return [
        {"Node": {"Verb": verb, "Node": NODE}},
        {"Service": {"Verb": verb, "Node": "ext", "Service": SERVICE}},
        {"Check": {"Verb": verb, "Check": CHECK}},
    ]


async def call(http: httpx.AsyncClient, request: str, body: Any = None, **parameters: str) -> Any:
    method, path = request.split()
    response = await http.request(method, path, json=body, params=parameters)
    assert response.status_code == 200, response.text
    return response.json() if response.content else None


def assert_has(shown: dict[str, Any], written: dict[str, Any]) -> None:
    assert {name: shown.get(name) for name in written} == written


async def assert_in_catalog(http: httpx.AsyncClient, node: str) -> None:
    """Each listing of the catalog shows `SERVICE`, and finds it by its later fields."""
    chosen = '{0}Locality.Zone == "eu-west-1a" and {0}SocketPath == "/run/web.sock"'.format
    [instance] = await call(http, "GET /v1/health/service/web", filter=chosen("Service."))
    assert_has(instance["Service"], SERVICE)
    by_id = await call(http, f"GET /v1/catalog/node/{node}", filter=chosen(""))
    assert_has(by_id["Services"]["web-1"], SERVICE)
    listed = await call(http, f"GET /v1/catalog/node-services/{node}", filter=chosen(""))
    assert listed["Services"] == [by_id["Services"]["web-1"]]
    [flat] = await call(http, "GET /v1/catalog/service/web", filter=chosen("Service"))
    assert_has(flat, {f"Service{name}": v for name, v in OF_AGENT.items()})
    assert await call(http, "GET /v1/catalog/services", filter=chosen("Service")) == {"web": ["v1"]}


async def assert_on_agent(http: httpx.AsyncClient) -> None:
    for shown in (
        await call(http, "GET /v1/agent/service/web-1"),
        (await call(http, "GET /v1/agent/services", filter="Locality.Zone != ``"))["web-1"],
        (await call(http, "GET /v1/agent/health/service/id/web-1"))["Service"],
        (await call(http, "GET /v1/agent/health/service/name/web"))[0]["Service"],
    ):
        assert_has(shown, SERVICE | {"Datacenter": "dc1"})


@pytest.mark.parametrize(
    ("record", "sample", "others"),
    [
        (catalog.Node, NODE, ()),
        # A proxy cannot be `Connect.Native`.
        (catalog.Service, OF_AGENT, ("node", "adjusted", "connect")),
        (catalog.Check, CHECK, ("shows_credentials",)),
        (catalog.CheckSpec, DEFINITION, ()),
    ],
)
def test_the_samples_set_every_field(record: Any, sample: dict[str, Any], others: Any) -> None:
    names = {name.removesuffix("_ns") for name in record.__struct_fields__}
    names -= {"create_index", "modify_index", *others}
    assert {name.replace("_", "") for name in names} == set(map(str.lower, sample))


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v1/catalog/register", REGISTRATION | {"Service": SERVICE, "Check": CHECK}),
        ("/v1/txn", operations("set")),
        ("/v1/txn", operations("cas")),
    ],
)
async def test_the_catalog(client: httpx.AsyncClient, path: str, body: Any) -> None:
    await call(client, f"PUT {path}", body)
    await assert_in_catalog(client, "ext")
    [node] = await call(client, "GET /v1/catalog/nodes", filter='Locality.Zone == "eu-west-1b"')
    assert_has(node, NODE)
    [check] = await call(client, "GET /v1/health/node/ext")
    assert_has(check, CHECK)
    results = (await call(client, "PUT /v1/txn", operations("get")))["Results"]
    for result, written in zip(results, (NODE, SERVICE, CHECK), strict=True):
        assert_has(*result.values(), written)


async def test_an_agent_across_a_restart_and_a_restore(tmp_path: Path) -> None:
    server: Any = {"arguments": ("-server", "-bootstrap"), "data_dir": tmp_path}
    async with agent_in_process(config={"locality": {"zone": "z"}}, **server) as agent:
        await call(agent.http, "PUT /v1/kv/has-a-leader")
        await call(agent.http, "PUT /v1/agent/service/register", OF_AGENT)
        await assert_in_catalog(agent.http, "test-node")
        [node] = await call(agent.http, "GET /v1/catalog/nodes")
        assert node["Locality"] == {"Region": "", "Zone": "z"}
        # Clients copy a service from an agent into the catalog.
        copied = await call(agent.http, "GET /v1/agent/service/web-1")
        snapshot = (await agent.http.get("/v1/snapshot")).content
    async with agent_in_process(**server) as agent:
        await assert_on_agent(agent.http)
        await call(agent.http, "PUT /v1/kv/has-a-leader")
        assert (await agent.http.put("/v1/snapshot", content=snapshot)).status_code == 200
        await assert_in_catalog(agent.http, "test-node")
        await call(agent.http, "PUT /v1/agent/service/deregister/web-1")
        await call(agent.http, "PUT /v1/catalog/register", REGISTRATION | {"Service": copied})
        await assert_in_catalog(agent.http, "ext")


async def test_a_service_from_a_file(tmp_path: Path) -> None:
    (file := tmp_path / "web.hcl").write_text(SERVICE_FILE)
    async with agent_in_process(arguments=("-dev", f"-config-file={file}")) as agent:
        await assert_on_agent(agent.http)


async def test_a_sidecar_is_named_in_the_log_and_stays_out_of_the_catalog(
    caplog: pytest.LogCaptureFixture,
) -> None:
    service = {"Name": "web", "Connect": {"SidecarService": {"Token": "s3cret"}}}
    async with agent_in_process() as agent:
        await call(agent.http, "PUT /v1/kv/has-a-leader")
        await call(agent.http, "PUT /v1/agent/service/register", service)
        [shown] = await call(agent.http, "GET /v1/catalog/service/web")
    assert shown["ServiceConnect"] == {}
    assert "without effect: connect.sidecar_service of service 'web'" in caplog.text


async def test_the_largest_value_under_higher_limits() -> None:
    limits = {"kv_max_value_size": 3 << 20, "txn_max_req_len": 8 << 20}
    value = bytes(range(256)) * 4096 * 3
    operation = {"Verb": "set", "Key": "b", "Value": base64.b64encode(value).decode()}
    async with agent_in_process(config={"limits": limits}) as agent:
        assert (await agent.http.put("/v1/kv/a", content=value)).json() is True
        await call(agent.http, "PUT /v1/txn", [{"KV": operation}])
        for key in "ab":
            assert (await agent.http.get(f"/v1/kv/{key}?raw")).content == value
        response = await agent.http.put("/v1/kv/a", content=value + b"x")
    assert response.status_code == 413
    assert "max size: 3145728 bytes" in response.text


@pytest.mark.parametrize(
    "failover",
    [
        {"NearestN": 2, "Datacenters": ["dc3", "dc2"]},
        {"NearestN": 0, "Datacenters": None, "Targets": [{"Peer": "", "Datacenter": "dc2"}]},
    ],
)
async def test_a_prepared_query(client: httpx.AsyncClient, failover: dict[str, Any]) -> None:
    query = {
        "Name": "geo-",
        "Token": "token",
        "Template": {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$", "RemoveEmptyTags": True},
        "Service": {
            "Service": "${match(1)}",
            "Failover": failover,
            "OnlyPassing": True,
            "IgnoreCheckIDs": ["a"],
            "Near": "_agent",
            "Tags": ["v1", "!old"],
            "NodeMeta": {"a": "b"},
            "ServiceMeta": {"c": "d"},
            "Connect": True,
        },
        "DNS": {"TTL": "90s"},
    }
    query_id = (await call(client, "POST /v1/query", query))["ID"]
    [shown] = await call(client, f"GET /v1/query/{query_id}")
    assert_has(shown, query)
    await call(client, f"PUT /v1/query/{query_id}", shown)
    [listed] = await call(client, "GET /v1/query")
    assert_has(listed, query)


async def test_a_session(client: httpx.AsyncClient) -> None:
    of_node = {"CheckID": "disk", "Status": "passing"}
    await call(client, "PUT /v1/txn", operations("set"))
    await call(client, "PUT /v1/catalog/register", REGISTRATION | {"Check": of_node})
    session = {
        "Name": "a",
        "Node": "ext",
        "LockDelay": 2 * 10**9,
        "Behavior": "delete",
        "TTL": "90s",
        "NodeChecks": ["disk"],
        "ServiceChecks": [{"ID": "alive", "Namespace": ""}],
    }
    session_id = (await call(client, "PUT /v1/session/create", session))["ID"]
    for path in (f"info/{session_id}", "node/ext", "list"):
        assert_has(*await call(client, f"GET /v1/session/{path}"), session)


@pytest.mark.parametrize("kind", ENTRY_KINDS)
async def test_a_configuration_entry(client: httpx.AsyncClient, kind: str) -> None:
    protocol = {"Kind": "proxy-defaults", "Config": {"protocol": "http"}}
    await call(client, "PUT /v1/config", protocol)
    entry = {"Kind": kind, "Name": "global", "Meta": {"managed_by": "terraform", "Empty": ""}}
    splits = {"Splits": [{"Weight": 100}]} if kind == "service-splitter" else {}
    await call(client, "PUT /v1/config", entry | splits)
    shown = await call(client, f"GET /v1/config/{kind}/global")
    assert_has(shown, entry)
    delete = f"DELETE /v1/config/{kind}/global"
    index = shown["ModifyIndex"]
    assert await call(client, delete, cas=str(index + 1)) is False
    assert await call(client, f"GET /v1/config/{kind}") == [shown]
    assert await call(client, delete, cas=str(index)) is True
    assert await call(client, f"GET /v1/config/{kind}") == []


@pytest.mark.parametrize(
    "settings",
    [
        {"Kind": "proxy-defaults", "Config": {"tags": ["one"]}, "AccessLogs": {"Enabled": True}},
        {"Kind": "service-defaults", "TransparentProxy": {}, "MutualTLSMode": "strict"},
        {
            "Kind": "service-defaults",
            "UpstreamConfig": {
                "Defaults": {"PassiveHealthCheck": {"Interval": 5, "EnforcingConsecutive5xx": 0}}
            },
        },
        {"Kind": "service-resolver", "Failover": {"*": {"Targets": [{"Datacenter": "dc2"}]}}},
    ],
)
async def test_later_settings_of_entries(client: httpx.AsyncClient, settings: Any) -> None:
    await call(client, "PUT /v1/config", {"Name": "global", **settings})
    assert_has(await call(client, f"GET /v1/config/{settings['Kind']}/global"), settings)


@pytest.mark.parametrize(
    "name", ["tcp_use_tls", "grpc_use_tls", "h2ping_use_tls", "disable_redirects"]
)
@pytest.mark.parametrize("value", [True, False])
def test_a_body_may_spell_later_fields_of_checks_like_a_file(name: str, value: bool) -> None:
    assert getattr(read_check({name: value}, source="http"), name) is value


@pytest.mark.parametrize("source", ["file", "http"])
def test_what_an_http_check_expects_is_read(source: Any) -> None:
    check = read_check({"expect_status": [401], "expect_text": "UP"}, source=source)
    assert (check.expect_status, check.expect_text) == ((401,), "UP")


async def test_agent_and_catalog_refuse_the_same_expectations(client: httpx.AsyncClient) -> None:
    refused: dict[str, dict[str, object]] = {
        "only for HTTP": {"HTTP": "", "TCP": "a:1", "ExpectText": "x"},
        "from 200 to 599": {"ExpectStatus": [200, 2000]},
        "cannot unmarshal": {"ExpectStatus": ["2xx"]},
        "too long": {"ExpectText": "x" * 1025},
        "needs a body": {"ExpectText": "x", "Method": "HEAD"},
    }
    for reason, fields in refused.items():
        check = {"Name": "c", "HTTP": "http://a/", "Interval": "1h", **fields}
        entry = {"Node": "n", "Address": "a", "Check": {"Name": "c", "Definition": check}}
        for path, body in (("agent/check", check), ("catalog", entry)):
            response = await client.put(f"/v1/{path}/register", json=body)
            assert (response.status_code, reason in response.text) == (400, True), response.text
