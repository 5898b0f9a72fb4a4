"""`/v1/timeline` of real agents: authors, rights, restores, and following it."""

import asyncio
import json
import threading
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest

from registry.features.timeline import endpoints
from registry.features.timeline.storage import Entry
from registry.testing.in_process import agent_in_process
from support.timing.waiting import until

ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": "root", "default": "root"}}


async def entries(http: httpx.AsyncClient, query: str) -> list[dict[str, Any]]:
    response = await http.get(f"/v1/timeline?{query}")
    assert response.status_code == 200, response.text
    found: list[dict[str, Any]] = response.json()["Entries"]
    return found


@pytest.fixture
async def http() -> AsyncIterator[httpx.AsyncClient]:
    async with agent_in_process(config={"acl": ACL}) as agent:

        async def is_ready() -> bool:
            response = await agent.http.get("/v1/timeline?kind=leader,member")
            return response.is_success and len(response.json()["Entries"]) == 2

        await until(is_ready)
        yield agent.http


async def token_with(http: httpx.AsyncClient, name: str, rules: str) -> dict[str, str]:
    await http.put("/v1/acl/policy", json={"Name": name, "Rules": rules})
    body = {"Description": name, "Policies": [{"Name": name}]}
    token: dict[str, str] = (await http.put("/v1/acl/token", json=body)).json()
    return token


async def test_an_incident_has_its_authors_and_survives_a_restore(http: httpx.AsyncClient) -> None:
    ann = await token_with(http, "ann", 'key_prefix "db/" { policy = "write" }')
    bob = await token_with(http, "bob", 'key_prefix "db/" { policy = "read" }')
    check = {"CheckID": "c", "TTL": "1h", "Status": "passing"}
    await http.put("/v1/agent/service/register", json={"Name": "pay", "Check": check})
    await http.put(f"/v1/kv/db/pool?reason=smaller&token={ann['SecretID']}", content=b"1")
    await http.put("/v1/agent/check/update/c", json={"Status": "critical", "Output": "no pool"})
    await until(lambda: entries(http, "kind=check"))
    await http.put("/v1/agent/service/maintenance/pay?enable=true&reason=repair")

    found = await entries(http, "since=10m&service=pay&prefix=db/")
    _, written, failed, maintenance = found
    assert await entries(http, "service=pay&prefix=") == found
    assert written not in await entries(http, "service=pay")
    author = {"Description": "ann", "AccessorID": ann["AccessorID"], "Address": "127.0.0.1"}
    assert (written["Key"], written["Reason"]) == ("db/pool", "smaller")
    assert written["Author"] == author | {"Node": "test-node"}
    assert (failed["Previous"], failed["Output"]) == ("passing", "no pool")
    assert (maintenance["Action"], maintenance["Reason"]) == ("enabled", "repair")
    assert maintenance["Author"]["Description"].startswith("agent test-node (")
    (history,) = (await http.get("/v1/timeline/checks?state=critical&service=pay")).json()[1:]
    assert (history["Since"], history["Changes"]) == (failed["Time"], 1)
    created = (await entries(http, "kind=acl"))[-1]
    assert created["Name"] == f"token {bob['AccessorID']} bob"
    assert created["Author"]["Address"] == "127.0.0.1"

    assert await entries(http, f"token={ann['SecretID']}") == [written | {"Author": author}]
    (for_bob,) = await entries(http, f"token={bob['SecretID']}")
    assert for_bob | {"Author": written["Author"]} == written != for_bob

    await http.put("/v1/snapshot", content=(await http.get("/v1/snapshot")).content)
    await until(lambda: entries(http, "kind=restore"))
    assert await entries(http, f"service=pay&prefix=db/&until={maintenance['Time']}") == found


async def test_a_change_through_an_agent_has_its_caller_as_the_author(
    http: httpx.AsyncClient,
) -> None:
    rules = 'service "pay" { policy = "write" } node_prefix "" { policy = "write" }'
    ann, bob = [(await token_with(http, name, rules))["SecretID"] for name in ("ann", "bob")]
    service = {"Name": "pay", "Check": {"CheckID": "c", "TTL": "1h", "Status": "passing"}}
    await http.put(f"/v1/agent/service/register?token={ann}", json=service)
    await http.put("/v1/agent/check/fail/c")
    await until(lambda: entries(http, "kind=check"))
    for path in ("service/maintenance/pay", "maintenance"):
        for enable in ("true", "false"):
            await http.put(f"/v1/agent/{path}?enable={enable}&token={bob}")
    await http.put(f"/v1/agent/service/deregister/pay?token={bob}")

    found = await entries(http, "kind=service,check,maintenance")
    authors = [each["Author"] for each in found if each.get("Service") != "consul"]
    assert [each["Description"] for each in authors] == [
        "ann",
        "agent test-node (ann)",
        *["bob"] * 5,
    ]
    assert (authors[-1]["Address"], authors[-1]["Node"]) == ("127.0.0.1", "test-node")


async def test_a_restore_is_recorded() -> None:
    async with agent_in_process() as old:
        await old.http.put("/v1/kv/a")
        snapshot = (await old.http.get("/v1/snapshot")).content
    async with agent_in_process() as agent:
        await until(lambda: entries(agent.http, "kind=leader"))
        await agent.http.put("/v1/snapshot", content=snapshot)
        await until(lambda: entries(agent.http, "kind=restore"))
        (restore,) = await entries(agent.http, "kind=restore")
        assert restore["Author"] == {"Address": "127.0.0.1", "Node": "test-node"}


async def test_pages_blocking_and_bad_parameters(http: httpx.AsyncClient) -> None:
    for key in "abc":
        await http.put(f"/v1/kv/{key}")
    response = await http.get("/v1/timeline?kind=key&limit=2")
    (b, c), index = response.json()["Entries"], response.headers["X-Consul-Index"]
    assert (b["Key"], c["Key"], response.json()["More"]) == ("b", "c", True)
    assert [each["Key"] for each in await entries(http, f"kind=key&before={b['ID']}")] == ["a"]
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(entries(http, f"kind=key&after={c['ID']}&index={index}"))
        await http.put("/v1/kv/d")
    assert [each["Key"] for each in waiting.result()] == ["d"]

    for query in ("since=yesterday", "until=2025-01-01T00:00", "kind=keys", "limit=0", "after=1"):
        response = await http.get(f"/v1/timeline?{query}")
        assert (response.status_code, '": use ' in response.text) == (400, True), query


async def test_the_stream_sends_each_entry_once(http: httpx.AsyncClient) -> None:
    await http.put("/v1/kv/old")
    keys: list[str] = []
    async with http.stream("GET", "/v1/stream?topic=timeline") as response:
        async for line in response.aiter_lines():
            if line.startswith("data:") and (
                key := json.loads(line[5:]).get("Value", {}).get("Key")
            ):
                keys.append(key)
                if len(keys) == 3:
                    break
                await http.put(f"/v1/kv/new{len(keys)}")
    assert keys == ["old", "new1", "new2"]


async def test_the_key_list_policy_hides_only_keys_that_may_not_be_listed() -> None:
    async with agent_in_process(config={"acl": ACL | {"enable_key_list_policy": True}}) as agent:
        http = agent.http
        await until(lambda: entries(http, "kind=leader"))
        rules = 'key_prefix "a/" { policy = "list" } key_prefix "b/" { policy = "read" }'
        token = f"token={(await token_with(http, 'ann', rules))['SecretID']}"
        for key in "b/1", "a/1":
            await http.put(f"/v1/kv/{key}")
        assert [each["Key"] for each in await entries(http, token)] == ["a/1"]
        assert (await http.get(f"/v1/timeline?prefix=b/&{token}")).status_code == 403
        async with http.stream("GET", f"/v1/stream?topic=timeline&{token}") as response:
            async for line in response.aiter_lines():
                assert line != "event: ready"
                if '"Value"' in line:
                    assert json.loads(line[5:])["Value"]["Key"] == "a/1"
                    break


async def test_a_long_page_is_converted_off_the_event_loop(
    http: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = await entries(http, "kind=leader,member")
    threads = set()
    convert = endpoints._entry_object

    def noted(entry: Entry) -> Any:
        threads.add(threading.current_thread())
        return convert(entry)

    monkeypatch.setattr(endpoints, "_entry_object", noted)
    monkeypatch.setattr(endpoints, "_LOOP_ENTRIES_MAX", 1)
    assert await entries(http, "kind=leader,member") == expected
    assert threading.current_thread() not in threads
