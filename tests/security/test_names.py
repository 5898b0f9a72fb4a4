"""A name is data: it selects what has this name, and never another endpoint or object."""

import io
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import quote

import pytest

from registry.cli.main import main
from registry.client import Client, key_path
from registry.testing.agent_thread import agent_thread
from registry.testing.plain_http import plain_client
from registry.testing.process import wait_until
from support.access.guarded import Guarded
from support.inputs.hostile_names import HOSTILE_NAMES

each_name = pytest.mark.parametrize("name", HOSTILE_NAMES)


@pytest.fixture(scope="module")
def running() -> Iterator[Client]:
    with agent_thread() as agent:
        wait_until(lambda: bool(agent.client.get("/v1/catalog/nodes").json()), "the own node")
        yield agent.client


@pytest.fixture
def client(running: Client, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """The agent has one key, which no test may change."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", running.url)
    running.kv_delete("", recurse=True)
    running.kv_put("victim", b"safe")
    yield running
    assert running.kv_get("victim") == b"safe"


def send(client: Client, method: str, target: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Send the target exactly as it is."""
    with closing(HTTPConnection(client.url.removeprefix("http://"), timeout=30)) as connection:
        connection.request(method, target, body)
        response = connection.getresponse()
        return response.status, response.read()


def keys(client: Client) -> set[str]:
    return set(client.get("/v1/kv/", {"keys": True}).json())


def put_by_body(client: Client, key: str) -> None:
    client.put("/v1/txn", json_body=[{"KV": {"Verb": "set", "Key": key, "Value": "dg=="}}])


@pytest.mark.parametrize(
    ("target", "status"),
    [
        ("/v1/kv//?recurse", 200),
        ("/v1/kv/.?recurse", 200),
        ("/v1/kv/a/..?recurse", 200),
        ("/v1/kv/%2F?recurse", 200),
        ("/v1/kv/victim#x", 200),
        ("/v1/kv?recurse", 400),
        ("/v1//kv/?recurse", 400),
        ("//v1/kv/victim", 400),
        ("/v1/x/../kv/victim", 400),
        *((f"/v1/kv/vic?recurse={off}", 200) for off in ("false", "0", "False", "no", "off")),
        ("/v1/kv/?recurse=false", 400),
        ("/v1/kv/vic?recurse=null", 400),
        ("/v1/kv/vic?recurse&recurse=false", 400),
    ],
)
def test_a_delete_is_neither_redirected_nor_widened(
    client: Client, target: str, status: int
) -> None:
    assert send(client, "DELETE", target)[0] == status


@pytest.mark.parametrize("on", ["", "=", "=1", "=true", "=True"])
def test_each_spelling_of_true_is_accepted(client: Client, on: str) -> None:
    client.kv_put("tree/a", b"v")
    assert send(client, "DELETE", f"/v1/kv/tree?recurse{on}")[0] == 200
    assert keys(client) == {"victim"}


@pytest.mark.parametrize("off", ["false", "0"])
def test_flags_of_reads_can_be_false(client: Client, off: str) -> None:
    for flag in ("recurse", "keys"):
        assert send(client, "GET", f"/v1/kv/vic?{flag}={off}")[0] == 404
    assert client.get("/v1/kv/victim", {"raw": off}).json()[0]["Key"] == "victim"
    for flags in ({"stale": off}, {"consistent": off}, {"stale": off, "consistent": off}):
        headers = client.get("/v1/catalog/nodes", flags).headers
        assert headers["x-consul-effective-consistency"] == "leader"
    assert "x-cache" not in client.get("/v1/catalog/services", {"cached": off}).headers
    assert client.get("/v1/agent/members", {"wan": off}).json()[0]["Name"] == "test-node"


def test_a_write_stores_the_key_as_it_was_sent(client: Client) -> None:
    assert send(client, "GET", "/v1/kv/c//d")[0] == 301
    assert send(client, "PUT", "/v1/kv/c//d", b"v")[0] == 200
    assert keys(client) == {"victim", "c//d"}
    assert send(client, "GET", "/v1/kv/c//d?raw") == (200, b"v")
    assert send(client, "GET", "/v1/kv/c//?keys")[0] == 200


@each_name
@pytest.mark.parametrize("safe", ["", "/"], ids=["slashes-escaped", "slashes-kept"])
def test_a_key_from_a_body_is_reached_by_its_path(client: Client, name: str, safe: str) -> None:
    put_by_body(client, name)
    path = "/v1/kv/" + quote(name, safe=safe)
    assert send(client, "GET", path + "?raw") == (200, b"v")
    assert send(client, "DELETE", path)[0] == 200
    assert keys(client) == {"victim"}


@each_name
async def test_a_built_path_survives_a_client_that_normalizes(client: Client, name: str) -> None:
    put_by_body(client, name)
    async with plain_client(client.url) as http:
        assert (await http.get(key_path("/v1/kv", name), params={"raw": ""})).text == "v"


@each_name
def test_the_command_line_reaches_each_key(
    client: Client, name: str, capfd: pytest.CaptureFixture[str]
) -> None:
    put_by_body(client, name)
    assert main(["kv", "get", "-exact", name]) == 0
    assert capfd.readouterr().out == "v\n"
    assert main(["kv", "delete", "-exact", name]) == 0
    assert keys(client) == {"victim"}


def test_a_repeated_delete_reaches_no_other_key(client: Client) -> None:
    put_by_body(client, "/victim")
    assert [main(["kv", "delete", "/victim"]) for _ in range(2)] == [1, 1]
    assert keys(client) == {"victim", "/victim"}
    assert [main(["kv", "delete", "-exact", "/victim"]) for _ in range(2)] == [0, 0]
    assert keys(client) == {"victim"}


@pytest.mark.parametrize(
    ("names", "from_bodies"),
    [
        pytest.param(["/m"], [], id="slash-alone"),
        pytest.param([], ["a\nb"], id="unprintable-alone"),
        pytest.param(["/m", "m"], HOSTILE_NAMES, id="many"),
        pytest.param(["m/\udcff", "m/\udcfe", "m/\ufffd"], HOSTILE_NAMES, id="not-utf-8"),
    ],
)
def test_an_import_restores_each_exported_name(
    client: Client,
    names: list[str],
    from_bodies: list[str],
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    paths = {key_path("/v1/kv", name): ascii(name).encode() for name in names}
    paths |= {key_path("/v1/kv", name): b"v" for name in from_bodies}
    for name in names:
        client.put(key_path("/v1/kv", name), body=ascii(name).encode())
    for name in from_bodies:
        put_by_body(client, name)
    client.kv_delete("victim")
    assert main(["kv", "export"]) == 0
    exported = capfdbinary.readouterr().out.decode()
    for path in paths:
        client.delete(path)
    client.kv_put("victim", b"safe")
    assert main(["kv", "import", exported]) == 0
    assert capfdbinary.readouterr().out.count(b"Imported: ") == len(paths)
    assert {path: send(client, "GET", path + "?raw")[1] for path in paths} == paths
    for path in paths:
        client.delete(path)
    assert keys(client) == {"victim"}


@pytest.mark.parametrize("prefix", [[], [""], ["/"]])
def test_the_command_line_deletes_every_key_only_with_all(
    client: Client, prefix: list[str]
) -> None:
    assert main(["kv", "delete", "-recurse", *prefix]) == 1
    assert keys(client) == {"victim"}
    assert main(["kv", "delete", "-recurse", "-all", *prefix]) == 0
    assert keys(client) == set()
    client.kv_put("victim", b"safe")


@pytest.mark.parametrize("name", [*HOSTILE_NAMES, "maintenance", "deregister", "deregister/x"])
def test_services_and_checks_are_read_and_removed(client: Client, name: str) -> None:
    service = {"ID": name, "Name": name, "Check": {"CheckID": name, "TTL": "1h"}}
    client.put("/v1/agent/service/register", json_body=service)
    escaped = quote(name, safe="")
    assert client.get(f"/v1/agent/service/{escaped}").json()["ID"] == name
    client.put(f"/v1/agent/check/pass/{escaped}")
    assert client.get(f"/v1/agent/health/service/id/{escaped}").status == 200
    assert client.get(f"/v1/catalog/service/{escaped}").json()[0]["ServiceID"] == name
    client.put(f"/v1/agent/check/deregister/{escaped}")
    assert client.get("/v1/agent/checks").json() == {}
    assert main(["services", "deregister", f"-id={name}"]) == 0
    assert client.get("/v1/agent/services").json() == {}


def test_consuls_client_removes_an_id_that_it_does_not_escape(client: Client) -> None:
    client.put("/v1/agent/service/register", json_body={"ID": "https://a.test/b", "Name": "web"})
    assert send(client, "PUT", "/v1/agent/service/deregister/https://a.test/b")[0] == 200
    assert client.get("/v1/agent/services").json() == {}


@each_name
def test_nodes_queries_and_entries_are_reached(client: Client, name: str) -> None:
    client.put("/v1/catalog/register", json_body={"Node": name, "Address": "10.0.0.1"})
    assert client.get(key_path("/v1/catalog/node", name)).json()["Node"]["Node"] == name
    client.put("/v1/session/create", json_body={"Node": name, "Checks": []})
    assert len(client.get(key_path("/v1/session/node", name)).json()) == 1
    client.request("POST", "/v1/query", json_body={"Name": name, "Service": {"Service": "web"}})
    assert client.get(key_path("/v1/query", name, "explain")).json()["Query"]["Name"] == name
    client.put("/v1/config", json_body={"Kind": "service-defaults", "Name": name})
    entry = key_path("/v1/config", "service-defaults", name)
    assert client.get(entry).json()["Name"] == name
    assert main(["config", "delete", "-kind=service-defaults", f"-name={name}"]) == 0
    assert client.get(entry, accept=(404,))


def test_agent_and_catalog_agree_that_the_case_of_an_id_does_not_matter(client: Client) -> None:
    def ports() -> tuple[list[int], list[int]]:
        local = client.get("/v1/agent/services").json().values()
        listed = client.get("/v1/catalog/service/shop").json()
        return [each["Port"] for each in local], [each["ServicePort"] for each in listed]

    for port, service_id in enumerate(("Shop-1", "shop-1")):
        service = {"ID": service_id, "Name": "Shop", "Port": port, "Check": {"TTL": "1h"}}
        client.put("/v1/agent/service/register", json_body=service)
    assert ports() == ([1], [1])
    for check_id in ("disk", "DISK"):
        check = {"Name": check_id, "ServiceID": "SHOP-1", "TTL": "1h"}
        client.put("/v1/agent/check/register", json_body=check)
    assert set(client.get("/v1/agent/checks").json()) == {"service:Shop-1", "disk"}
    client.put("/v1/agent/check/pass/SERVICE:shop-1")
    client.put("/v1/agent/check/deregister/Disk")
    assert client.get("/v1/agent/health/service/name/shop").status == 200
    assert client.get("/v1/agent/service/SHOP-1").json()["ID"] == "Shop-1"
    client.put("/v1/agent/service/deregister/SHOP-1")
    assert ports() == ([], [])


async def test_another_spelling_does_not_take_over_a_foreign_id(agent: Guarded) -> None:
    token = await agent.token(service="=mine:write")
    register = "PUT /v1/agent/service/register"
    theirs = {"ID": "db", "Name": "db", "Check": {"CheckID": "up", "TTL": "1h"}}
    assert (await agent.send(register, body=theirs)).status_code == 200
    for more in ({"ID": "DB"}, {"Check": {"CheckID": "UP", "TTL": "1h"}}):
        assert (await agent.send(register, token, {"Name": "mine", **more})).status_code == 403
    for path in ("service/deregister/DB", "check/deregister/UP", "check/pass/UP"):
        assert await agent.status(f"PUT /v1/agent/{path}", token) == 403


def test_an_empty_name_does_not_select_the_whole_node(client: Client) -> None:
    assert main(["maint", "-enable", "-service="]) == 1
    assert client.get("/v1/agent/checks").json() == {}


def test_a_tree_without_a_key_is_not_deleted(client: Client) -> None:
    assert send(client, "PUT", "/v1/txn", b'[{"KV": {"Verb": "delete-tree"}}]')[0] == 400


@pytest.mark.parametrize("command", ["kv get -keys", "kv get -recurse", "catalog nodes"])
def test_a_name_cannot_control_the_terminal(
    client: Client, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.BytesIO):
        def isatty(self) -> bool:
            return True

    name = "x\x1b]52;c;aGk=\x07\r\x9b2J"
    put_by_body(client, name)
    client.put("/v1/catalog/register", json_body={"Node": name, "Address": "10.0.0.1"})
    original = io.TextIOWrapper(terminal := Terminal())
    monkeypatch.setattr(sys, "stdout", original)
    assert main(command.split()) == 0
    sys.stdout.flush()
    assert rb"x\x1b]52;c;aGk=\x07\x0d\x9b2J" in terminal.getvalue()
