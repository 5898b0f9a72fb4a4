"""The table of limits holds on each way in, and what is stored stays readable and deletable."""

import asyncio
import json
import logging
from collections.abc import Callable
from typing import Any

import pytest

from registry.config.definition_reader import read_service
from registry.config.definition_rules import DefinitionRefused, validate_service
from registry.errors import ConfigError, TooLarge
from registry.http.api import HttpError
from registry.http.endpoints import agent_services
from registry.http.requests.bodies import decode_json
from registry.testing.in_process import agent_in_process
from registry.values.sizes import limits
from support.access.guarded import Guarded
from support.inputs.largest_requests import Shape, send, tiny_chunks

REGISTER = "/v1/agent/service/register"
NAME = limits.NAME.maximum
KEY = limits.KEY.maximum
LIST = limits.LIST.maximum

pytestmark = pytest.mark.agent(acl={})


async def sent(agent: Guarded, method: str, shape: Shape) -> tuple[int, bytes]:
    address = "127.0.0.1", agent.http.base_url.port or 0
    return await asyncio.to_thread(send, address, method, shape)


#: For each limit of a service: its value, and the fields of a service with that size.
SERVICES: dict[str, tuple[int, Callable[[int], dict[str, Any]]]] = {
    "name": (NAME, lambda size: {"name": "n" * size}),
    "name in bytes": (NAME // 2, lambda size: {"name": "ä" * size}),
    "id": (NAME, lambda size: {"id": "i" * size}),
    "address": (NAME, lambda size: {"address": "a" * size}),
    "tags": (LIST, lambda size: {"tags": ["t"] * size}),
}


async def test_the_limits_of_a_service_are_equal_on_each_way(agent: Guarded) -> None:
    await agent.http.put("/v1/catalog/register", json={"Node": "n", "Address": "a"})
    for what, (most, fields) in SERVICES.items():
        for size, status in ((most, 200), (most + 1, 413)):
            local = {"name": "web", "id": "web", **fields(size)}
            stored = {"service" if key == "name" else key: local[key] for key in local}
            bodies = {
                REGISTER: local | {"check": {"ttl": "1h"}},
                "/v1/catalog/register": {"Node": "n", "Address": "a", "Service": stored},
                "/v1/txn": [{"Service": {"Verb": "set", "Node": "n", "Service": stored}}],
            }
            for path, body in bodies.items():
                response = await agent.http.put(path, json=body)
                assert response.status_code == status, (what, path, response.text)
            in_file = read_service(local, source="file")
            if status == 200:
                validate_service(in_file)
            else:
                with pytest.raises(DefinitionRefused, match=r"^Too large: .*; use at most 1024 "):
                    validate_service(in_file)
    checks = (await agent.http.get("/v1/health/node/test-node")).json()
    assert "service:" + "i" * NAME in [each["CheckID"] for each in checks]


async def test_the_limit_of_a_key_is_equal_on_each_way(agent: Guarded) -> None:
    for size, status in ((KEY, 200), (KEY + 1, 413)):
        for url in ("k" * size, "%6b" * size, "k" * size + "?cas=0"):
            assert (await agent.http.put(f"/v1/kv/{url}")).status_code == status
        operations = [{"KV": {"Verb": "set", "Key": "k" * size}}]
        assert (await agent.http.put("/v1/txn", json=operations)).status_code == status


async def test_a_service_with_hundreds_of_tags_and_checks(agent: Guarded) -> None:
    tags = [f"traefik.http.routers.r{at}.tls=true" for at in range(300)]
    body = {"Name": "web", "Tags": tags, "Checks": [{"TTL": "1h"}] * 300}
    assert (await agent.http.put(REGISTER, json=body)).status_code == 200
    checks = (await agent.http.get("/v1/health/checks/web")).json()
    assert [each["ServiceTags"] for each in checks] == [tags] * 300
    body["Tags"] = ["t" * 100_000]
    assert "tags of a service times its checks" in (await agent.http.put(REGISTER, json=body)).text


async def test_longer_names_from_a_snapshot_of_consul_stay_usable(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = "n" * 30_000
    http = agent.http
    with monkeypatch.context() as imported:
        imported.setattr("registry.server.routing.validate_command", lambda command: None)
        keys = [{"KV": {"Verb": "set", "Key": key, "Value": "dg=="}} for key in (name, name * 10)]
        await http.put("/v1/txn", json=keys)
        service = {"Node": "n", "Address": "a", "Service": {"Service": name}}
        await http.put("/v1/catalog/register", json=service)
    assert (await http.get(f"/v1/kv/{name}?raw&index=1")).text == "v"
    assert len((await http.get(f"/v1/health/service/{name}?index=1")).json()) == 1
    assert len((await http.get("/v1/kv/n?keys")).json()) == 2
    await http.delete(f"/v1/kv/{name}")
    await http.put("/v1/txn", json=[{"KV": {"Verb": "delete", "Key": name * 10}}])
    await http.put("/v1/catalog/deregister", json={"Node": "n", "ServiceID": name})
    assert (await http.get("/v1/kv/n?keys")).status_code == 404
    assert (await http.get(f"/v1/health/service/{name}")).json() == []


async def test_a_read_does_not_wait_for_a_name_that_cannot_exist(agent: Guarded) -> None:
    for path, most in (("health/service", NAME), ("catalog/node", NAME), ("kv", KEY)):
        url = f"/v1/{path}/{{}}?index=999999&wait=1ms"
        assert (await agent.http.get(url.format("n" * most))).status_code in (200, 404)
        assert (await agent.http.get(url.format("n" * (most + 1)))).status_code == 413


async def test_the_limits_of_a_head(agent: Guarded) -> None:
    path = "/v1/status/leader?"
    url = path.ljust(limits.URL.maximum, "a")
    parameters = path + "a&" * (limits.PARAMETERS.maximum - 1) + "a"
    header = f"X: {'x' * (limits.HEAD.maximum - 200)}\r\n"
    for shape in (
        Shape("URL", url, statuses=(200,)),
        Shape("URL", url + "a", statuses=(414,)),
        Shape("URL", url + "a" * 900_000, statuses=(414,)),
        Shape("query string", parameters, statuses=(200,)),
        Shape("query string", parameters + "&a", statuses=(414,)),
        Shape("request head", path, header, statuses=(200,)),
        Shape("request head", path, header + f"Y: {'y' * 200}\r\n", statuses=(431,)),
    ):
        status, text = await sent(agent, "GET", shape)
        assert (status,) == shape.statuses, shape.name
        assert status == 200 or text.startswith(b"Too large: %b; use" % shape.name.encode())


async def test_values_with_many_lines_or_chunks_arrive_whole(agent: Guarded) -> None:
    lines = b"".join(b"%07d\n" % at for at in range(1 << 16))
    chunked = Shape("", "/v1/kv/a", "Transfer-Encoding: chunked\r\n", tiny_chunks(50_000))
    for shape, value in ((Shape("", "/v1/kv/a", body=lines), lines), (chunked, b" " * 50_000)):
        assert (await sent(agent, "PUT", shape))[0] == 200
        assert (await agent.http.get("/v1/kv/a?raw")).content == value


async def test_a_denied_caller_s_checks_are_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    acl = {"enabled": True, "default_policy": "deny"}
    async with agent_in_process(config={"acl": acl}) as running:
        agent = Guarded(running)
        monkeypatch.setattr(agent_services, "read_service", None)  # a call would be a 500
        for count, status in ((320_000, 413), (50_000, 413), (LIST + 1, 413), (LIST, 403)):
            body = b'{"Name":"web","Checks":[%b{"TTL":"1s"}]}' % (b'{"TTL":"1s"},' * (count - 1))
            assert (await sent(agent, "PUT", Shape("", REGISTER, body=body)))[0] == status


def test_values_and_levels_are_counted_outside_of_texts() -> None:
    marks = json.dumps({"a": '[{,\\"' * 100_000, "b": "\\", "c": "[" * 200})
    assert decode_json(marks.encode()) == json.loads(marks)
    most = limits.JSON_VALUES.maximum
    depth = limits.NESTING.maximum
    rows = [[{}] * (LIST - 1)] * (most // LIST)  # with the outer list, one value too many
    with pytest.raises(TooLarge, match="JSON body"):
        decode_json(json.dumps(rows).encode())
    rows[0] = rows[0][1:]
    assert decode_json(json.dumps(rows).encode()) == rows
    assert decode_json(b"[" * depth + b"]" * depth)
    with pytest.raises(HttpError, match="nested too deeply"):
        decode_json(b"[" * (depth + 1) + b"]" * (depth + 1))


async def test_costly_regular_expressions_are_refused(agent: Guarded) -> None:
    many = " or ".join(f"Node matches `a{{1000}}{at}`" for at in range(60))
    for expression in (many, "Node matches `%s`" % (r"\pN" * 33)):
        response = await agent.http.get("/v1/catalog/nodes", params={"filter": expression})
        assert response.status_code == 400
    template = {"Type": "name_prefix_match", "Regexp": r"\pN" * 33}
    query = {"Name": "q", "Template": template, "Service": {"Service": "web"}}
    assert (await agent.http.post("/v1/query", json=query)).status_code == 413


async def test_the_names_of_cached_reads_count_as_memory(agent: Guarded) -> None:
    async def read(number: int) -> str:
        url = f"/v1/catalog/services?cached&node-meta={number}:{'n' * 20_000}"
        return (await agent.http.get(url)).headers["X-Cache"]

    assert [await read(0), await read(0)] == ["MISS", "HIT"]
    gauges = (await agent.http.get("/v1/agent/metrics")).json()["Gauges"]
    assert max(each["Value"] for each in gauges if each["Name"].endswith("views.bytes")) > 20_000


def test_an_error_in_a_definition_is_cut_before_it_is_escaped() -> None:
    with pytest.raises(ConfigError) as caught:
        read_service({"\x7f" * 1_000_000: 0}, source="http")
    assert len(str(caught.value)) < 5 * limits.MESSAGE.maximum


async def test_errors_repeat_little(agent: Guarded, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    by_path = await agent.http.put(f"/v1/agent/check/pass/{'n' * 60_000}")
    by_body = await agent.http.put("/v1/catalog/register", json={"\x1b[2J" * 50_000: 1})
    await agent.http.put(REGISTER, json={"Name": "web", "Tags": ["a.b"] * LIST})
    assert by_path.text.endswith('nnn" does not have associated TTL')
    assert "\x1b" not in by_body.text
    assert max(len(by_path.text), len(by_body.text)) <= limits.MESSAGE.maximum
    assert len(caplog.text) < 8 * limits.QUOTED.maximum
