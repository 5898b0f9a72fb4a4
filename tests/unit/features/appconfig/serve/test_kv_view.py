"""The computed keys below `_appconfig/`."""

import asyncio
from base64 import b64decode

import pytest

from support.access.guarded import AS_ROOT, Guarded, guarded_agent

FILES = {
    "web/default.yaml": 'zone: a\ndb: {pool: 5, pools: 2, hosts: [a, b, c], pw: }\n"q\\"\\t": x',
    "web/prod.yaml": "db: {pool: 50, hosts: [p, q]}",
    "web/eu.yaml": "db: {pool: 5, hosts: [e]}",
    "web/logback.xml": "<configuration/>\n",
}
ROOT = "_appconfig/web/prod,eu/web-1/"


async def release_files(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body={"Files": FILES})


pytestmark = pytest.mark.agent(prepare=release_files)


async def values(agent: Guarded, folder: str, rest: str = "?recurse") -> list[tuple[str, object]]:
    return [
        (each["Key"].removeprefix(folder), each["Value"] and b64decode(each["Value"]).decode())
        for each in await agent.ok(f"GET kv/{folder}{rest}")
    ]


async def test_keys_answer_like_stored_ones(agent: Guarded) -> None:
    wanted = {"db/hosts": '["e"]', "db/pool": "5", "db/pools": "2", "db/pw": None}
    wanted |= {'q"\t': "x", "zone": "a"}
    assert await values(agent, f"{ROOT}keys/") == list(wanted.items())
    copies = [
        {"KV": {"Verb": "set", "Key": each["Key"].removeprefix(ROOT), "Value": each["Value"]}}
        for each in await agent.ok(f"GET kv/{ROOT}keys?recurse")
    ]
    index = (await agent.ok("PUT txn", body=copies))["Results"][0]["KV"]["ModifyIndex"]
    for name in ("", "d", "db", "db/", "db/pool", "db/pw", "zone", "q%22", "none"):
        for query in ("", "raw", "recurse", "keys", "keys&separator=/", "keys&separator=oo"):
            stored = await agent.send(f"GET kv/keys/{name}?{query}")
            computed = await agent.send(f"GET kv/{ROOT}keys/{name}?{query}")
            own = computed.headers["X-Consul-Index"]
            text = computed.text.replace(ROOT, "").replace(f'Index": {own}', f'Index": {index}')
            assert (computed.status_code, text) == (stored.status_code, stored.text), (name, query)


async def test_documents_and_files(agent: Guarded) -> None:
    for name in ("yaml", "properties", "env"):
        wanted = await agent.send(f"GET appconfig/web?profile=prod,eu&format={name}")
        assert await values(agent, ROOT, f"config.{name}") == [(f"config.{name}", wanted.text)]
    assert (await agent.ok(f"GET kv/{ROOT}config.json?raw"))["db"]["hosts"] == ["e"]
    assert await agent.status(f"GET kv/{ROOT}config.toml") == 422  # it has no null
    file = await agent.send(f"GET kv/{ROOT}files/logback.xml?raw")
    assert file.text == FILES["web/logback.xml"]
    assert file.headers["Content-Security-Policy"] == "sandbox"
    assert await agent.status(f"GET kv/{ROOT}files/none") == 404
    for path in ("", "web", "web/prod/application/", "web/prod/-/config.ini", "%ff/a/-/keys/"):
        refused = await agent.send(f"GET kv/_appconfig/{path}?recurse")
        assert (refused.status_code, "APP/PROFILES/INSTANCE" in refused.text) == (400, True)
    assert await agent.status(f"GET kv/_appconfig/web/prod/{'i' * 600}/keys/?recurse") == 400


async def test_a_read_waits_for_the_first_release_and_for_the_removal(agent: Guarded) -> None:
    line = "GET kv/_appconfig/new/default/-/keys/a?raw"
    last = await agent.send(line)
    assert last.status_code == 404
    steps: list[tuple[object, str]] = [
        ({"Files": {"new/default.yaml": "a: 1"}, "Repository": "new"}, "1"),
        ({"Files": {"new/default.yaml": "a: 2"}, "Repository": "new"}, "2"),
        ({"Remove": "new"}, ""),
    ]
    for change, text in steps:
        index = int(last.headers["X-Consul-Index"])
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(agent.send(f"{line}&index={index}"))
            await agent.ok("PUT kv/other", body=index)
            same = await agent.send(f"{line}&index={index}&wait=10ms")
            assert (int(same.headers["X-Consul-Index"]), waiting.done()) == (index, False)
            await agent.ok("PUT release/apply", body=change)
        last = await waiting
        assert (last.text, int(last.headers["X-Consul-Index"]) > index) == (text, True)


async def test_one_of_springs_contexts_has_the_result_and_reports(agent: Guarded) -> None:
    await agent.ok("PUT agent/service/register", body={"Name": "web", "ID": "web-1"})
    assert (await values(agent, f"{ROOT}spring/web/"))[:5] == [
        *(("zone", "a"), ("db.pool", "5"), ("db.pools", "2"), ("db.hosts[0]", "e"), ("db.pw", ""))
    ]
    for context in ("application", "application,prod", "web,prod", "web,eu", "web,no-file"):
        for query in ("", "&index=1"):
            empty = await agent.send(f"GET kv/{ROOT}spring/{context}/?recurse{query}")
            assert (empty.status_code, empty.headers["X-Consul-Index"]) == (404, "1")
    status = await agent.until("release/status/web", lambda it: "fetched" in str(it))
    assert status["Instances"][0]["Profiles"] == ["prod", "eu"]
    refused = await agent.send("GET kv/_appconfig/web/prod/-/spring/web,eu/?recurse")
    assert (refused.status_code, "profile eu" in refused.text) == (400, True)


async def test_springs_other_formats_can_hold_a_slash(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body={"Files": {"gate/default.yaml": "cors: {'[/a]': 1}"}})
    root = "_appconfig/gate/a+b/-/spring"
    refused = await agent.send(f"GET kv/{root}/gate/?recurse")
    assert (refused.status_code, "spring-properties" in refused.text) == (422, True)
    assert await values(agent, f"{root}-properties/gate/") == [("data", "cors[/a]=1\n")]
    assert await values(agent, f"{root}-yaml/gate/") == [("data", "cors[/a]: 1\n")]
    assert await values(agent, f"{root}-files/gate.properties", "") == [("", "cors[/a]=1\n")]
    assert await agent.status(f"GET kv/{root}-files/gate.yml") == 404


async def test_the_permissions_are_those_of_the_configuration(agent: Guarded) -> None:
    secret = {"Application": "web", "Profile": "eu", "Name": "key", "Value": "s3", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    stranger = await agent.token(key="_appconfig/:write config/web/default/:read")
    reader = await agent.token(key="config/web/:read")
    assert (await agent.send(f"GET kv/{ROOT}keys/key?raw")).text == "s3"
    for rest in ("keys/zone", "keys/?keys", "config.json", "spring/web/?recurse"):
        assert await agent.status(f"GET kv/_appconfig/web/prod/-/{rest}", reader) == 200
        assert await agent.status(f"GET kv/_appconfig/web/prod/-/{rest}", stranger) == 403
        assert await agent.status(f"GET kv/{ROOT}{rest}", reader) == 403


async def test_writes_are_refused(agent: Guarded) -> None:
    key = f"{ROOT}keys/zone"
    session = (await agent.ok("PUT session/create"))["ID"]
    lines = [f"PUT kv/{key}?{each}" for each in ("", "cas=0", "dry-run", f"acquire={session}")]
    lines += [f"DELETE kv/{key}", "DELETE kv/_appconfig/?recurse", "PUT kv/%5Fappconfig/a"]
    operations = [{"KV": {"Verb": "set", "Key": each}} for each in ("a", key)]
    for line in (*lines, "PUT txn"):
        refused = await agent.send(line, body=operations)
        assert (refused.status_code, "registry release set" in refused.text) == (400, True), line
    assert await agent.ok("GET kv/?keys") == []
    assert await agent.ok("PUT kv/_appconfig")
    assert await agent.ok("DELETE kv/?recurse")


async def test_keys_from_before_can_be_read_and_deleted(agent: Guarded) -> None:
    async with guarded_agent(selection={"disable": ["appconfig"]}) as former:
        for key in ("_appconfig/a", f"{ROOT}keys/zone"):
            await former.ok(f"PUT kv/{key}", body=1)
        snapshot = (await former.send("GET snapshot")).content
    (await agent.http.put("/v1/snapshot", content=snapshot, headers=AS_ROOT)).raise_for_status()
    assert await agent.ok("GET kv/_appconfig/a?raw") == 1
    assert await values(agent, "_appconfig/") == [("a", "1"), ("web/prod,eu/web-1/keys/zone", "1")]
    assert await agent.status("PUT kv/_appconfig/a") == 400
    assert await agent.ok("DELETE kv/_appconfig/a")
    assert await agent.ok("DELETE kv/_appconfig/?recurse")
    assert await agent.ok("GET kv/?keys") == []
