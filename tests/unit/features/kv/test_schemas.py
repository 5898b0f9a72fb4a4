"""Schemas for prefixes: what they refuse, who may change them, and hostile ones."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio

from registry.errors import ConfigError
from registry.features.kv.schemas import guard, state
from registry.runtime import sandbox
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

DIGITS = {"contentMediaType": "text/plain", "pattern": "^[0-9]+$"}


def operation(key: str, value: str | None) -> dict[str, Any]:
    if value is None:
        return {"KV": {"Verb": "delete", "Key": key}}
    return {"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(value.encode()).decode()}}


async def put(agent: Guarded, key: str, value: str | bytes, token: str = ROOT) -> httpx.Response:
    headers = {"X-Consul-Token": token}
    return await agent.agent.http.put(f"/v1/kv/{key}", content=value, headers=headers)


async def write(agent: Guarded, values: dict[str, str]) -> None:
    await agent.ok("PUT txn", body=[operation(*each) for each in values.items()])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Guarded]:
    key_file = write_keys(tmp_path_factory.mktemp("secrets") / "keys", new_key())
    async with guarded_agent(secrets={"key_file": key_file}) as agent:
        yield agent


@pytest_asyncio.fixture(loop_scope="module")
async def agent(server: Guarded) -> Guarded:
    await server.ok("DELETE kv/?recurse")
    return server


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


@pytest.mark.parametrize(
    ("name", "advice"), [("schema", "there is no plugin"), ("appconfig", "has no settings")]
)
async def test_settings_that_nothing_reads_stop_the_start(name: str, advice: str) -> None:
    with pytest.raises(ConfigError, match=advice):
        async with guarded_agent(selection={"settings": {name: {"keys": "a/"}}}):
            pass


@pytest.mark.parametrize(
    ("document", "value", "errors"),
    [
        (True, b"not JSON", []),
        ({}, b"", ["it is empty, and must be JSON"]),
        ({"required": ["port"]}, b"{}", ['"port" is a required property']),
        (
            {"properties": {"a/b~": {"items": {"maxLength": 2}}}},
            b'{"a/b~": ["ab", "abc"]}',
            ["at /a~1b~0/1: the value is longer than 2 characters"],
        ),
        ({"format": "ipv4"}, b'"10.0.0"', ['the value is not a "ipv4"']),
        (DIGITS, b"0123", []),
        (DIGITS, b"12a", ['the value does not match "^[0-9]+$"']),
        (DIGITS, b"\xff", ["it is not UTF-8 text"]),
        (
            {"items": {"$ref": "#"}, "type": "array"},
            b"[[1]]",
            ['at /0/0: the value is not of type "array"'],
        ),
        ({"pattern": "^(?!admin)"}, b'"guest"', []),
    ],
)
async def test_errors_in_one_value(
    agent: Guarded, document: Any, value: bytes, errors: list[str]
) -> None:
    await write(agent, {"config/_schemas/a": json.dumps(document)})
    answer = await put(agent, "a", value)
    assert answer.text.split("config/_schemas/: ")[1:] == errors
    assert answer.status_code == (400 if errors else 200)


async def test_invalid_schemas(agent: Guarded, tmp_path: Path) -> None:
    (file := tmp_path / "schema.json").write_text("{}")
    targets = (file.as_uri(), f"http://127.0.0.1:{agent.ports.http}/v1/catalog/services")
    foreign = (json.dumps({"$ref": each}) for each in targets)
    for text in ("", "[]", "{", '{"type": 1}', '{"pattern": "("}', *foreign):
        answer = await put(agent, "config/_schemas/a", text)
        assert (answer.status_code, "is not a schema" in answer.text) == (400, True), text
    assert "must not be a secret" in (await put(agent, "config/_schemas/a?secret", "{}")).text


async def test_an_error_quotes_nothing_of_a_secret(agent: Guarded) -> None:
    await agent.ok("PUT kv/config/_schemas/a", body={"additionalProperties": {"type": "null"}})
    assert "hunter2" in (await put(agent, "a", '{"hunter2": 1}')).text
    assert (await put(agent, "a?secret", '{"hunter2": 1}')).text.endswith("/: it is a secret")


async def test_schemas_beyond_a_listing_apply_and_are_protected(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "_LISTED_MAX", 2)
    await write(agent, {f"config/_schemas/{name}": "false" for name in ("a/1", "a/2", "a/3", "z")})
    assert [(await put(agent, key, "1")).status_code for key in "yz"] == [200, 400]
    token = await agent.token(key="config/:write a/:write")
    assert await agent.status("DELETE kv/config/?recurse", token) == 403
    await agent.ok("DELETE kv/config/_schemas/a/?recurse", token)


async def test_a_schema_that_takes_exponential_time_is_stopped(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    doubling = {f"d{n + 1}": {"allOf": [{"$ref": f"#/$defs/d{n}"}] * 2} for n in range(45)}
    schema = {"$defs": {"d0": {"type": "string"}, **doubling}, "$ref": "#/$defs/d45"}
    monkeypatch.setattr(sandbox, "CPU_S_MAX", 0.3)
    if (answer := await put(agent, "config/_schemas/a", json.dumps(schema))).is_success:
        answer = await put(agent, "a", "1")
    assert (answer.status_code, "needs too much" in answer.text) == (400, True)


class Jobs:
    """Notes the team of each job. One for the schema `SLOW` waits until `may_end` is set."""

    SLOW = '{"title": "slow"}'

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.teams: list[str] = []
        self.may_end = asyncio.Event()
        monkeypatch.setattr(guard, "in_sandbox", self._run)

    async def _run(self, team: str, function: Any, schema: bytes, *more: bytes) -> None:
        self.teams.append(team)
        if schema == self.SLOW.encode():
            await self.may_end.wait()
        await sandbox.in_sandbox(team, function, schema, *more)


async def test_the_right_is_checked_before_the_work(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs, token = Jobs(monkeypatch), await agent.token(key="config/:write own/:write")
    body = [operation(f"config/_schemas/{name}/", "{}") for name in ("own", "other")]
    assert (await agent.status("PUT txn", token, body), jobs.teams) == (403, [])


async def test_a_removal_is_checked_after_an_earlier_write_of_the_schema(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That write does not wait for the slow job of another team."""
    jobs, token = Jobs(monkeypatch), await agent.token(key="config/:write own/:write")
    body = [operation("config/_schemas/own/", Jobs.SLOW), operation("config/_schemas/app/", None)]
    async with asyncio.TaskGroup() as group:
        removal = group.create_task(agent.status("PUT txn", token, body))
        await until(lambda: bool(jobs.teams))
        await write(agent, {"config/_schemas/app/": "false"})
        jobs.may_end.set()
    assert (removal.result(), len(set(jobs.teams))) == (403, 2)


@pytest.mark.parametrize("key", ["a", "config/_schemas/b"])
async def test_a_token_that_ends_while_its_job_waits_writes_nothing(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, key: str
) -> None:
    await write(agent, {"config/_schemas/a": Jobs.SLOW})
    jobs, issued = Jobs(monkeypatch), await agent.issue('key_prefix "" { policy = "write" }')
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(put(agent, key, Jobs.SLOW, issued.secret))
        await until(lambda: bool(jobs.teams))
        await agent.ok(f"DELETE acl/token/{issued.accessor}")
        jobs.may_end.set()
    assert waiting.result().text == "ACL not found"
