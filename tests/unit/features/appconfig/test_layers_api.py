"""Reads and writes of configurations through whole agents."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio

from registry.agent.views.view import Views
from registry.errors import ConfigError
from registry.features.appconfig.layers import reading
from registry.features.appconfig.layers.guard import LayerGuard
from registry.features.appconfig.layers.state import ReadLayers
from registry.http import pipeline
from registry.http.cache.groups import GroupWait
from registry.server.reading.cache_validator import CacheValidator
from registry.server.writing.steps import Write
from registry.state.base import Refused
from registry.state.kv import KvDelete, KvSet
from registry.state.machine import encode_command
from registry.state.topics import TopicHub, kv_topic
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

WEB = {
    "config/_shared/default/log/level": "info",
    "config/web/default/db/host": "localhost",
    "config/web/default/db/url": "pg://${db.host}/${kv:names/db}",
    "config/web/profile/prod/db/host": "db.prod",
    "config/web/instance/one/db/host": "db.one",
    "names/db": "shop",
}


def operation(key: str, value: str | None) -> dict[str, Any]:
    if value is None:
        return {"KV": {"Verb": "delete", "Key": key}}
    return {"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value.encode()).decode()}}


async def put(agent: Guarded, key: str, value: str, token: str = ROOT) -> httpx.Response:
    headers = {"X-Consul-Token": token}
    return await agent.agent.http.put(f"/v1/kv/{key}", content=value, headers=headers)


async def write(agent: Guarded, values: dict[str, str]) -> None:
    await agent.ok("PUT txn", body=[operation(*each) for each in values.items()])


async def get(agent: Guarded, target: str, token: str = ROOT, etag: str = "") -> httpx.Response:
    headers = {"X-Consul-Token": token, "If-None-Match": etag}
    return await agent.agent.http.get(f"/v1/appconfig/{target}", headers=headers, timeout=60)


def after(answer: httpx.Response, wait: str = "1m") -> str:
    return f"index={answer.headers['x-consul-index']}&wait={wait}"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Guarded]:
    key_file = write_keys(tmp_path_factory.mktemp("secrets") / "keys", new_key())
    async with guarded_agent(secrets={"key_file": key_file}) as agent:
        yield agent


@pytest_asyncio.fixture(loop_scope="module")
async def agent(server: Guarded) -> Guarded:
    await server.ok("DELETE kv/?recurse")
    await write(server, WEB)
    return server


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """The query of each wait that a request has begun."""
    begun: list[object] = []
    join = GroupWait._join

    def noted(wait: GroupWait, query: object, *arguments: Any) -> Any:
        begun.append(query)
        return join(wait, query, *arguments)

    monkeypatch.setattr(GroupWait, "_join", noted)
    return begun


# Reading


async def test_the_configuration_of_an_application(agent: Guarded) -> None:
    assert await agent.ok("GET appconfig/web?instance=other") == {
        "db": {"host": "localhost", "url": "pg://localhost/shop"},
        "log": {"level": "info"},
    }
    one = await get(agent, "web?profile=prod&instance=one&format=env")
    assert one.text == "DB_HOST=db.one\nDB_URL=pg://db.one/shop\nLOG_LEVEL=info\n"


async def test_a_group_outlasts_the_request_that_began_it(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting: list[GroupWait] = []
    join = GroupWait._join

    async def noted(wait: GroupWait, *arguments: Any) -> Any:
        waiting.append(wait)
        try:
            return await join(wait, *arguments)
        finally:
            waiting.remove(wait)

    monkeypatch.setattr(GroupWait, "_join", noted)
    target = f"web?{after(await get(agent, 'web'))}"
    async with asyncio.TaskGroup() as group:
        first = group.create_task(get(agent, target))
        await until(lambda: len(waiting) == 1)
        server = waiting[0]._request.agent.cache_validator
        assert server is not None
        second = group.create_task(get(agent, target))
        await until(lambda: len(waiting) == server.reads.blocking == 2)
        first.cancel()
        await until(lambda: len(waiting) == server.reads.blocking == 1)
        await write(agent, {"names/db": "store"})
    assert second.result().json()["db"]["url"] == "pg://localhost/store"
    await until(lambda: server.reads.blocking == 0)


async def test_a_rendering_may_take_most_of_the_budget(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise each request renders the largest configurations again, also each that waits."""
    renderings, render = [], reading.render
    monkeypatch.setattr(reading, "render", lambda *given: renderings.append(1) or render(*given))
    await put(agent, "names/long", "x" * (reading.CACHE_BYTES_MAX // 100))
    await write(agent, {f"config/web/default/k{at}": "${kv:names/long}" for at in range(30)})
    for _ in range(2):
        assert len((await get(agent, "web?format=env")).content) > reading.CACHE_BYTES_MAX // 4
    assert len(renderings) == 1


async def test_a_default_read_has_the_last_write_although_its_view_is_not_cached(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on a follower that lags, and caches nothing because it records the usage of tokens."""
    results, read = [], Views.read

    async def lagging(*arguments: Any) -> object:
        results.append(await read(*arguments))
        return results[0]

    monkeypatch.setattr(CacheValidator, "permissions_of", lambda *_: None)
    monkeypatch.setattr(Views, "read", lagging)
    assert "/shop" in (await get(agent, "web")).text
    await write(agent, {"names/db": "store"})
    assert "/shop" in (await get(agent, "web?stale")).text
    assert "/store" in (await get(agent, "web")).text


@pytest.mark.parametrize("denied", ["web/profile/prod/", "web/profile/prod/db/host", "_shared/"])
async def test_a_layer_that_the_token_may_not_read_is_refused(agent: Guarded, denied: str) -> None:
    token = await agent.token(key=f":read config/{denied}:deny")
    answer = await get(agent, "web?profile=prod", token)
    assert (answer.status_code, "localhost" in answer.text) == (403, False)
    assert (await get(agent, "web", token)).status_code == (403 if "shared" in denied else 200)


async def test_a_denial_does_not_tell_what_exists(agent: Guarded) -> None:
    token = await agent.token(key="config/_shared/:read config/web/default/:read")
    for target in ("web?profile=prod", "web?profile=none", "none"):
        assert (await get(agent, target, token)).status_code == 403


async def test_a_referred_key_needs_a_permission_only_if_it_is_used(agent: Guarded) -> None:
    token = await agent.token(key="config/:read")
    await write(agent, {"config/web/profile/prod/db/url": "pg://prod"})
    assert "may not read the key names/db" in (await get(agent, "web", token)).text
    assert (await get(agent, "web?profile=prod", token)).status_code == 200


@pytest.mark.parametrize(
    ("target", "status", "text"),
    [
        ("wbe", 404, "there is no configuration for wbe (no key under config/wbe/default/)"),
        ("web?profile=prod,prdo", 404, "web has no profile prdo"),
        ("web?format=xml", 400, "unknown format: xml; known formats: json, yaml, env, properties"),
        ("web?format=env&origins", 400, "origins needs the format json or yaml"),
        ("", 400, "Missing application name"),
        ("team/web", 400, "invalid application name"),
        ("web?profile=a/b", 400, "a profile must not contain a slash"),
    ],
)
async def test_typos(agent: Guarded, target: str, status: int, text: str) -> None:
    answer = await get(agent, target)
    assert (answer.status_code, answer.text[: len(text)]) == (status, text)


async def test_documents_of_layers_are_merged(agent: Guarded) -> None:
    low, high = "config/pay/default/app.yaml", "config/pay/profile/prod/app.yaml"
    await write(agent, {low: "db: {host: dev, port: 5432}", high: "db: {host: prod}"})
    assert (await agent.ok("GET appconfig/pay?profile=prod"))["db"] == {
        "host": "prod",
        "port": 5432,
    }
    assert await agent.ok("GET appconfig/pay?profile=prod&origins") == {
        "db.host": {"Value": "prod", "Key": high},
        "db.port": {"Value": 5432, "Key": low},
        "log.level": {"Value": "info", "Key": "config/_shared/default/log/level"},
    }


async def test_a_new_secret_is_not_mixed_with_older_layers(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (await put(agent, "names/db?secret", "first")).is_success
    with_secrets = reading._with_secrets

    async def after_a_change(*arguments: Any) -> Any:
        monkeypatch.undo()
        await write(agent, {"config/web/default/db/host": "new", "names/db": "second"})
        return await with_secrets(*arguments)

    monkeypatch.setattr(reading, "_with_secrets", after_a_change)
    assert (await agent.ok("GET appconfig/web"))["db"]["url"] == "pg://new/second"
    answer = await get(agent, "web", await agent.token(key=":read"))
    assert (answer.status_code, "second" in answer.text) == (403, False)


async def test_a_deleted_token_gets_nothing_from_the_cache(
    agent: Guarded, waits: list[object]
) -> None:
    token = await agent.issue(rules(key=":read"))
    first = await get(agent, "web", token.secret)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"web?{after(first)}", token.secret))
        await until(lambda: waits)
        await agent.ok(f"DELETE acl/token/{token.accessor}")
    later = [await get(agent, f"web?{mode}", token.secret) for mode in ("", "stale", "index=1")]
    assert {each.status_code for each in (waiting.result(), *later)} == {403}


async def test_etag(agent: Guarded) -> None:
    first = await get(agent, "web")
    etag = first.headers["etag"]
    for known in (etag, etag.removeprefix("W/"), f'"x", {etag}', "*"):
        same = await get(agent, "web", etag=known)
        assert (same.status_code, same.text, same.headers["etag"]) == (304, "", etag)
    assert (await get(agent, f"web?{after(first, '1ms')}", etag=etag)).status_code == 304
    assert (await get(agent, f"web?{after(first, '1ms')}")).text == first.text
    assert (await get(agent, "web?index=999999&wait=1m", etag='"old"')).status_code == 200


@pytest.mark.parametrize(
    ("instance", "key"),
    [
        ("", "config/web/default/new"),
        ("", "config/_shared/profile/prod/new"),
        ("", "names/db"),
        ("one", "config/web/instance/one/new"),
        ("two", "config/web/instance/two/new"),
    ],
)
async def test_only_a_changed_configuration_ends_a_wait_with_an_etag(
    agent: Guarded, waits: list[object], instance: str, key: str
) -> None:
    target = f"web?profile=prod&instance={instance}"
    first = await get(agent, target)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"{target}&index=1", etag=first.headers["etag"]))
        await until(lambda: waits)
        await write(agent, {"config/web/default/db/host": "overridden"})
        await until(lambda: len(waits) > 1)
        await write(agent, {key: "changed"})
    assert "changed" in waiting.result().text


async def test_a_shared_response_reaches_only_the_requests_that_it_fits(
    agent: Guarded, waits: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    finished, format_body = [], pipeline.format_body
    first = await get(agent, "web")
    variants = ("instance=a", "instance=b", "instance=late", "pretty=false", "format=env")
    async with asyncio.TaskGroup() as group:
        targets = (f"web?{each}&{after(first)}" for each in variants)
        tasks = [group.create_task(get(agent, each)) for each in targets]
        await until(lambda: len(waits) == len(tasks))
        monkeypatch.setattr(
            pipeline, "format_body", lambda *given: finished.append(given[0]) or format_body(*given)
        )
        await write(agent, {"names/db": "store", "config/web/instance/late/db/host": "own"})
    a, b, late, compact, env = (each.result().text for each in tasks)
    assert a == b != compact
    assert json.loads(a) == json.loads(compact)
    assert "pg://localhost/store" in a
    assert "pg://own/store" in late
    assert "DB_URL=pg://localhost/store" in env
    assert sum("ETag" in dict(each.headers) for each in finished) == 4  # one for a and b


@pytest.mark.parametrize("mode", ["stale", "consistent"])
async def test_a_change_of_a_newly_referred_key_ends_a_wait(
    agent: Guarded, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, awaited, waiting_for = f"names/{mode}", set(), TopicHub.waiting
    assert (await get(agent, f"web?{mode}")).is_success
    await write(agent, {key: "old", "config/web/default/name": f"${{kv:{key}}}"})
    first = await get(agent, f"web?{mode}")
    monkeypatch.setattr(
        TopicHub, "waiting", lambda hub, topics: awaited.update(topics) or waiting_for(hub, topics)
    )
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"web?{mode}&{after(first)}"))
        await until(lambda: kv_topic(key.encode()) in awaited)
        await write(agent, {key: "new"})
    assert waiting.result().json()["name"] == "new"


async def test_a_view_does_not_keep_an_old_value_of_a_newly_referred_key(agent: Guarded) -> None:
    await write(agent, {"config/web/default/name": "${kv:names/viewed}", "names/viewed": "0"})
    for value in "012":
        await write(agent, {"names/viewed": value})
        assert (await get(agent, "web?stale")).json()["name"] == value


async def test_a_reader_waits_for_a_repair(agent: Guarded, waits: list[object]) -> None:
    await agent.ok("DELETE kv/names/db")
    broken = await get(agent, "web")
    assert (broken.status_code, "${kv:names/db}, which does not" in broken.text) == (422, True)
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(get(agent, f"web?{after(broken)}"))
        await until(lambda: waits)
        await write(agent, {"names/db": "shop"})
    assert waiting.result().status_code == 200


# Writing


async def test_a_typo_in_a_shared_value_is_refused(agent: Guarded) -> None:
    answer = await put(agent, "config/_shared/default/smtp", "${smtp.hots}")
    assert (answer.status_code, answer.text) == (
        400,
        "invalid configuration: web: smtp (config/_shared/default/smtp) refers to ${smtp.hots}, "
        "which does not exist",
    )
    assert (await get(agent, "web")).status_code == 200


async def test_a_writer_cannot_refer_to_a_foreign_key(agent: Guarded) -> None:
    await write(agent, {"vault/db": "hunter2"})
    token = await agent.token(key="config/web/:write")
    assert (await put(agent, "config/web/default/x", "${kv:vault/db}", token)).status_code == 403
    # Nor through a key of its own that is in no layer.
    assert (await put(agent, "config/web/x", "1", token)).is_success
    assert (await put(agent, "config/web/default/x", "${kv:config/web/x}", token)).is_success
    assert (await put(agent, "config/web/x", "${kv:vault/db}", token)).is_success
    assert (await agent.ok("GET appconfig/web"))["x"] == "${kv:vault/db}"


async def test_the_owner_of_a_referred_key_cannot_use_the_configuration(agent: Guarded) -> None:
    await write(agent, {"names/db": "${db.host}.example.net/${"})
    url = (await agent.ok("GET appconfig/web"))["db"]["url"]
    assert url == "pg://localhost/${db.host}.example.net/${"


async def test_each_way_of_writing_is_judged(agent: Guarded) -> None:
    host = "config/web/default/db/host"
    session = (await agent.ok("PUT session/create", body={"Checks": []}))["ID"]
    deleting = (await agent.ok("PUT session/create", body={"Checks": [], "Behavior": "delete"}))[
        "ID"
    ]
    (entry,) = await agent.ok(f"GET kv/{host}")
    cas = f"cas={entry['ModifyIndex']}"
    ways = ("dry-run", cas, f"acquire={session}", f"release={session}")
    answers = [await put(agent, f"{host}?{way}", "${no}") for way in ways]
    deletes = (host, f"{host}?{cas}", "config/web/default/db/h?recurse")
    answers += [await agent.send(f"DELETE kv/{target}") for target in deletes]
    answers += [await agent.send("PUT txn", body=[operation(host, v)]) for v in ("${no}", None)]
    answers.append(await put(agent, f"{host}?acquire={deleting}", "localhost"))
    assert [each.status_code for each in answers] == [400] * 10
    assert await agent.ok(f"GET kv/{host}") == [entry]


async def test_a_rollback_is_judged(agent: Guarded) -> None:
    async def has_versions() -> bool:
        return (await agent.send("GET operator/versioning")).is_success

    await until(has_versions)
    url = "config/web/default/db/url"
    await write(agent, {url: "${db.host}"})
    (entry,) = await agent.ok(f"GET kv/{url}")
    await write(agent, {url: "fixed"})
    await agent.ok("DELETE kv/config/web/default/db/host")
    answer = await agent.send(f"PUT history-rollback/{url}?to={entry['ModifyIndex']}")
    assert (answer.status_code, "${db.host}, which does not exist" in answer.text) == (400, True)


async def test_a_refusal_names_the_way_out_only_for_a_folder_that_may_be_foreign(
    agent: Guarded,
) -> None:
    await write(agent, {"config/checked/schema.json": "{}"})
    await agent.ok("PUT release/apply", body={"Applications": {"released": {"Default": {}}}})
    for app in ("app", "checked", "released", "_shared"):
        answer = await put(agent, f"config/{app}/default/a", "${spring.application.name}")
        assert answer.status_code == 400
        assert answer.text.endswith(f"create the key config/{app}/default/_ignore") == (
            app == "app"
        )


async def test_the_keys_of_spring_are_never_refused(agent: Guarded) -> None:
    await write(agent, {"config/web/default/only": "${db.host}", "config/web,dev/url": "${a:b}"})
    for key in ("application/data", "web/spring/cloud/stream/default/group", "web.yaml"):
        assert (await put(agent, f"config/{key}", "${spring.application.name")).is_success
    await agent.ok("DELETE kv/config/web/spring/?recurse")
    for key in ("app,prod/default/a", "app/default/_ignore", "app/default/a", "app/profile/a/b"):
        assert (await put(agent, f"config/{key}", "${spring.application.name}")).is_success
    assert (await get(agent, "app?profile=a")).status_code == 404


@pytest.fixture
def guards(monkeypatch: pytest.MonkeyPatch) -> list[LayerGuard]:
    """The guard, once for each write that has reached it."""
    reached: list[LayerGuard] = []
    judge = LayerGuard.judge

    def noted(guard: LayerGuard, *arguments: Any) -> Any:
        reached.append(guard)
        return judge(guard, *arguments)

    monkeypatch.setattr(LayerGuard, "judge", noted)
    return reached


DELETE_A = Write(KvDelete(key=b"config/web/default/a"))
REFER_TO_A = Write(KvSet(key=b"config/web/default/b", value=b"${a}"))


async def accept(write: Write) -> bool:
    return True


async def test_writes_that_are_only_wrong_together(
    agent: Guarded, guards: list[LayerGuard]
) -> None:
    await write(agent, {"config/web/default/a": "1"})
    guard = guards[0]
    async with asyncio.TaskGroup() as group:
        first = group.create_task(guard.judge(DELETE_A, lambda w: guard._state.propose(w.command)))
        second = group.create_task(guard.judge(REFER_TO_A, accept))
    assert (first.result(), type(second.result())) == (True, Refused)


async def test_a_value_is_not_judged_as_the_secret_that_was_deleted_before_its_turn(
    agent: Guarded, guards: list[LayerGuard]
) -> None:
    key, token = "config/web/default/x", await agent.token(key="config/web/:write")
    assert (await put(agent, f"{key}?secret", "s", token)).is_success
    async with asyncio.TaskGroup() as group, guards[0]._turn:
        group.create_task(agent.ok(f"DELETE kv/{key}"))
        await until(lambda: len(guards) == 2)
        plain = group.create_task(put(agent, key, "${kv:vault/db:-}", token))
        await until(lambda: len(guards) == 3)
    assert plain.result().status_code == 403


async def test_a_write_counts_although_its_caller_has_left(
    agent: Guarded, guards: list[LayerGuard]
) -> None:
    await write(agent, {"config/web/default/a": "1"})
    guard = guards[0]

    async def leave(write: Write) -> None:
        guard._consensus.submit(encode_command(DELETE_A.command))
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await guard.judge(DELETE_A, leave)
    assert type(await guard.judge(REFER_TO_A, accept)) is Refused


async def test_schemas_of_prefixes(agent: Guarded) -> None:
    port = json.dumps({"properties": {"port": {"type": "integer"}}})
    assert (await put(agent, "app/web", "not JSON")).is_success
    await write(agent, {"config/_schemas/app/": port, "config/_schemas/app/notes/": "true"})
    refused = await put(agent, "app/web", '{"port": "http"}')
    assert (refused.status_code, "at /port: the value is not of type" in refused.text) == (
        400,
        True,
    )
    assert (await agent.send("PUT txn", body=[operation("app/a", "x")])).status_code == 400
    for key, value in (("app/web", '{"port": 80}'), ("app/notes/a", "x"), ("app/folder/", "")):
        assert (await put(agent, key, value)).is_success
    assert (await put(agent, "config/_schemas/other/", "[]")).status_code == 400
    token = await agent.token(key="config/:write")
    assert (await put(agent, "config/_schemas/vault/", "false", token)).status_code == 403
    await agent.ok("DELETE kv/config/_schemas/?recurse")
    assert (await put(agent, "app/web", "not JSON")).is_success


@pytest.mark.parametrize(
    ("line", "body"),
    [
        pytest.param("DELETE kv/config/_schemas/app/", None, id="delete"),
        pytest.param("DELETE kv/config/_schemas/app/?cas=1", None, id="conditional"),
        pytest.param("DELETE kv/config/_schemas/a?recurse", None, id="tree"),
        pytest.param("DELETE kv/conf?recurse", None, id="tree-above"),
        pytest.param("PUT txn", [operation("config/_schemas/app/", None)], id="transaction"),
        pytest.param("PUT kv/config/_schemas/app/", None, id="empty-value"),
    ],
)
async def test_removing_a_schema_needs_write_on_its_prefix(
    agent: Guarded, line: str, body: object
) -> None:
    await write(agent, {"config/_schemas/app/": "false", "config/_schemas/any/": ""})
    stranger = await agent.token(key="conf:write")
    assert (await agent.send(line, stranger, body)).status_code == 403
    assert (await put(agent, "app/web", "1")).status_code == 400
    await agent.ok("PUT kv/config/_schemas/folder/", stranger)
    await agent.ok(line, await agent.token(key="conf:write app/:write"), body)


async def test_the_end_of_a_session_deletes_no_schema(agent: Guarded) -> None:
    session = await agent.ok("PUT session/create", body={"Behavior": "delete", "Checks": []})
    refused = await agent.send(f"PUT kv/config/_schemas/app/?acquire={session['ID']}")
    assert (refused.status_code, 'the behavior "release"' in refused.text) == (400, True)


async def test_a_removal_is_judged_after_an_earlier_write_of_the_schema(
    agent: Guarded, guards: list[LayerGuard]
) -> None:
    key, stranger = "config/_schemas/app/", await agent.token(key="config/:write")
    await write(agent, {key: ""})
    async with asyncio.TaskGroup() as group, guards[0]._turn:
        group.create_task(put(agent, key, "false"))
        await until(lambda: len(guards) == 2)
        removal = group.create_task(agent.send(f"DELETE kv/{key}", stranger))
        await until(lambda: len(guards) == 3)
    assert removal.result().status_code == 403


# Client agents


@pytest.mark.slow
async def test_a_client_agent_shares_its_work_and_outlasts_the_servers(
    waits: list[object], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    renderings, render = [], reading.render
    monkeypatch.setattr(reading, "render", lambda *given: renderings.append(1) or render(*given))
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(guarded_agent())
        await write(server, WEB)
        token = (await server.issue(rules(key=":read"))).secret
        join = [f"127.0.0.1:{server.ports.serf_lan}"]
        client = await stack.enter_async_context(
            guarded_agent(
                arguments=(),
                data_dir=tmp_path,
                node_name="client",
                retry_join=join,
                performance={"rpc_hold_timeout": "200ms"},
            )
        )
        await until(client.is_ready)
        first = await get(client, "web", token)
        async with asyncio.TaskGroup() as group:
            targets = [f"web?instance=i{number}&{after(first)}" for number in range(60)]
            followers = [group.create_task(get(client, each, token)) for each in targets]
            await until(lambda: len(waits) == len(followers))
            await write(server, {"names/db": "store"})
        assert {each.result().json()["db"]["url"] for each in followers} == {"pg://localhost/store"}
        assert (set(waits), len(renderings)) == ({ReadLayers(app=b"web")}, 2)

        server.agent.node.stop("the servers are away")

        async def is_away() -> bool:
            return (await client.send("GET kv/names/db?stale")).status_code == 500

        await until(is_away)
        cached = await get(client, "web?instance=new&format=env", token)
        assert "DB_URL=pg://localhost/store" in cached.text
        assert (await get(client, f"web?{after(cached, '1ms')}", token)).status_code == 200
        assert (await get(client, "web?consistent", token)).status_code == 500
        assert (await get(client, "web", "another-token")).status_code != 200


@pytest.mark.parametrize(
    ("name", "advice"), [("schema", "config/_schemas/PREFIX"), ("appconfig", "has no settings")]
)
async def test_the_settings_of_a_former_plugin_stop_the_start(name: str, advice: str) -> None:
    with pytest.raises(ConfigError, match=advice):
        async with guarded_agent(selection={"settings": {name: {"keys": "a/"}}}):
            pass
