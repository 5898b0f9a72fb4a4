"""`/v1/release/…` of an agent with access control."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from support.access.guarded import ROOT, Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    key_file = write_keys(tmp_path / "keys", new_key())
    async with guarded_agent(secrets={"key_file": key_file}) as started:
        yield started


def body(**defaults: dict[str, Any]) -> dict[str, Any]:
    return {"Files": {f"{app}/default.json": json.dumps(each) for app, each in defaults.items()}}


def with_files(given: dict[str, Any], files: dict[str, str]) -> dict[str, Any]:
    return given | {"Files": given["Files"] | files}


def setting(name: str, value: str, app: str = "web", **fields: Any) -> dict[str, Any]:
    return {"Set": [{"Application": app, "Name": name, "Value": value, **fields}]}


REFERENCES = {"registry.yaml": "references: true"}


def rows(found: dict[str, Any]) -> list[tuple[Any, ...]]:
    return [tuple(each.values()) for each in found["Changes"]]


async def test_a_difference_says_that_it_has_no_room_left(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await agent.ok("PUT release/apply", body=body(web={"port": 1}))
    monkeypatch.setattr("registry.features.appconfig.releases.endpoints.CHANGES_BYTES_MAX", 0)
    assert (await agent.ok("GET release/diff/1"))["More"]


async def test_from_the_plan_to_the_instances_and_back(agent: Guarded) -> None:
    first = body(_shared={"host": "a", "port": 1}, web={"url": "${host}:${port}"})
    first = with_files(first, REFERENCES | {"web/prod.yaml": "host: p  # as it is\r\n"})
    assert (await agent.ok("PUT release/apply", body=first))["Number"] == 1
    waiting = await agent.send("GET appconfig/web")
    assert waiting.headers["X-Registry-Release"] == "1"

    second = body(_shared={"host": "a", "port": 2}) | {"Message": "new port"}
    plan = await agent.ok("PUT release/plan", await agent.token(key="config/:read"), second)
    assert rows(plan) == [
        ("_shared", "default", "port", "changed", 1, 2),
        ("web", "default", "port", "changed", 1, 2),
        ("web", "default", "url", "changed", "a:1", "a:2"),
        ("web", "prod", "port", "changed", 1, 2),
        ("web", "prod", "url", "changed", "p:1", "p:2"),
    ]
    ci = await agent.issue('key_prefix "config/" { policy = "write" }', Description="ci")
    async with asyncio.TaskGroup() as group:
        index = waiting.headers["X-Consul-Index"]
        blocked = group.create_task(agent.send(f"GET appconfig/web?index={index}"))
        made = await agent.ok("PUT release/apply", ci.secret, second | {"Base": plan["Base"]})
    assert blocked.result().headers["X-Registry-Release"] == "2"
    assert blocked.result().json() == {"host": "a", "port": 2, "url": "a:2"}
    entry = (await agent.ok("GET timeline?kind=release"))["Entries"][-1]
    assert (entry["Name"], entry["Reason"], entry["Index"]) == (
        "release 2",
        "new port",
        made["Index"],
    )
    assert entry["Author"]["Description"] == made["Author"]["Description"] == "ci"

    back = await agent.ok("PUT release/apply", body={"Rollback": 1})
    assert (back["Number"], back["RollbackOf"], back["Changed"]) == (3, 1, ["_shared"])
    assert (await agent.ok("GET release/info/3"))["Files"] == first["Files"]
    assert rows(await agent.ok("GET release/diff/3")) == [
        (*row[:4], row[5], row[4]) for row in rows(plan)
    ]


async def test_a_refused_release_writes_nothing(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={"a": 1}, db={"password": "hunter2"}))
    own = await agent.token(key="config/web/:write config/_shared/:read")
    partly = await agent.token(key="config/web/:write config/web/profile/prod/:read")
    schema = {"web/schema.json": '{"properties": {"a": {"type": "integer"}}}'}
    refused: list[tuple[str, dict[str, Any], int, str]] = [
        (own, body(web={"a": 2}, db={"password": ""}), 403, "Permission denied"),
        (partly, with_files(body(web={"a": 1}), {"web/prod.yaml": "a: 2"}), 403, "denied"),
        (partly, with_files(body(web={"a": 1}), schema), 403, "denied"),
        (partly, setting("a", "2", Profile="prod"), 403, "denied"),
        (partly, {"Remove": ["web"]}, 403, "denied"),
        (own, {"Rollback": 1}, 403, "denied"),
        (own, {"Rollback": 9}, 404, "release 9 is not stored"),
        (ROOT, with_files(body(web={"a": "${b}"}), REFERENCES), 400, "which does not exist"),
        (ROOT, with_files(body(web={"a": "x"}), schema), 400, "does not match"),
        (ROOT, setting("a", "{", Type="json"), 400, "not JSON"),
        (ROOT, setting("a", "2", app="wbe"), 404, "no configuration for wbe"),
        (ROOT, {"Unset": [{"Application": "web", "Name": "a"}]}, 404, "no override"),
        (ROOT, body(web={"a": 2}) | {"Base": "old"}, 409, "since the plan"),
        (ROOT, body(web={}), 409, "-allow-deletes"),
        (ROOT, body(**{"a b": {}}), 400, "not a valid name for an application"),
        (ROOT, {"Applications": {"web": {"Defaults": {}}}}, 400, "unknown field"),
        (ROOT, {}, 400, "send either"),
        ("", {"Never": "decoded"}, 403, "Permission denied"),
    ]
    before = await agent.ok("GET release/list")
    for token, given, status, text in refused:
        answer = await agent.send("PUT release/apply", token, given)
        assert (answer.status_code, text in answer.text) == (status, True), answer.text
    assert await agent.ok("GET release/list") == before

    (listed,) = await agent.ok("GET release/list", own)
    assert (listed["Applications"], "Author" in listed) == (["web"], False)
    for path in ("info/1", "diff/1"):
        assert "hunter2" in str(await agent.ok(f"GET release/{path}"))
        assert "hunter2" not in str(await agent.ok(f"GET release/{path}", own))


async def test_a_digest_stands_only_for_a_file_that_the_token_may_read(agent: Guarded) -> None:
    given = body(web={"a": 1}, db={"password": "hunter2"})
    await agent.ok("PUT release/apply", body=given)
    web, db = (hashlib.sha256(text.encode()).hexdigest() for text in given["Files"].values())
    own = await agent.token(key="config/web/:write")
    known, right, wrong = [
        await agent.ok("PUT release/plan", own, {"Digests": {"web/default.json": each}})
        for each in (web, db, "0" * 64)
    ]
    assert (known["Missing"], known["Changed"]) == ([], [])
    assert (right["Missing"], right) == (["web/default.json"], wrong)
    assert await agent.status("PUT release/apply", own, {"Digests": {"web/prod.json": db}}) == 409


async def test_an_override_is_typed_and_drifts_until_the_files_have_it(agent: Guarded) -> None:
    async def apply(given: dict[str, Any]) -> tuple[list[str], Any]:
        plan = await agent.ok("PUT release/plan", body=given)
        await agent.ok("PUT release/apply", body=given)
        return [each["Action"] for each in plan["Overrides"]], await agent.ok("GET appconfig/web")

    await apply(body(web={"dark": True, "v": "1"}))
    assert await apply(setting("dark", "false")) == (["set"], {"dark": False, "v": "1"})
    assert await agent.ok("PUT release/apply", body=setting("dark", "false")) is None
    (shown,) = await agent.ok("GET release/overrides/web")
    assert (shown["Value"], bool(shown["Author"]["AccessorID"])) == (False, True)
    reader = await agent.token(key="config/:read")
    assert (await agent.ok("GET release/overrides/web", reader))[0]["Author"] is None
    assert await apply(body(web={"dark": True, "v": "2"})) == (["kept"], {"dark": False, "v": "2"})
    files = body(web={"dark": False, "v": "2"})
    assert (await apply(files))[0] == ["contained"]
    assert (await apply(setting("v", "3", Instance="w1")))[1]["v"] == "2"
    assert (await agent.ok("GET appconfig/web?instance=w1"))["v"] == "3"
    assert (await apply(files | {"DropOverrides": True}))[0] == ["dropped"]


async def test_rights_are_separate(agent: Guarded) -> None:
    files = {"web/default.yaml": "a: 1", "web/staging.yaml": "a: 2", "web/prod.yaml": "a: 3"}
    await agent.ok("PUT release/apply", body={"Files": files})
    developer = await agent.token(key="config/web/:read config/web/profile/staging/:write")
    on_call = await agent.token(key="=config/web/rollback:write")
    for path, status in (("default", 403), ("prod", 403), ("staging", 200)):
        changed = {"Files": files | {f"web/{path}.yaml": "a: 4"}}
        assert await agent.status("PUT release/apply", on_call, changed) == 403
        assert await agent.status("PUT release/apply", developer, changed) == status
    assert await agent.status("PUT release/apply", developer, {"Rollback": 1}) == 403
    assert len(await agent.ok("GET release/list", on_call)) == 2
    assert await agent.status("GET release/info/1", on_call) == 404
    plan = await agent.ok("PUT release/plan", on_call, {"Rollback": 1})
    assert (plan["Changes"], plan["Files"], plan["More"]) == ([], [], True)
    await agent.ok("PUT release/apply", on_call, {"Rollback": 1})
    assert await agent.ok("GET appconfig/web?profile=staging") == {"a": 2}


async def test_a_secret_is_released_and_rolled_back(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={"a": 1}))
    for value in ("hunter2", "hunter3"):
        given = setting("pw", value, Secret=True)
        plan = await agent.ok("PUT release/plan", body=given)
        assert ([each["Name"] for each in plan["Changes"]], "hunter" in str(plan)) == (
            ["pw"],
            False,
        )
        await agent.ok("PUT release/apply", body=given)
    for path in ("info/3", "diff/3", "overrides/web", "list"):
        assert "hunter" not in str(await agent.ok(f"GET release/{path}"))
    assert await agent.status("PUT release/apply", body=setting("pw", "plain")) == 400
    await agent.ok("PUT agent/reload")  # for a new data key
    await agent.ok("PUT operator/reencrypt")
    for number in (1, 2):  # only secrets differ, so "no changes" would mislead
        assert await agent.status("PUT release/apply", body={"Rollback": number}) == 409
    await agent.ok("PUT release/apply", body=body(web={"a": 2}))
    assert "-secrets" in (await agent.ok("PUT release/plan", body={"Rollback": 2}))["Warnings"][0]
    await agent.ok("PUT release/apply", body={"Rollback": 2})
    assert await agent.ok("GET appconfig/web") == {"a": 1, "pw": "hunter3"}
    await agent.ok("PUT release/apply", body={"Rollback": 2, "Secrets": True})
    assert await agent.ok("GET appconfig/web") == {"a": 1, "pw": "hunter2"}


async def test_a_secret_stays_with_its_item_and_hides_no_change(agent: Guarded) -> None:
    def users(names: str) -> dict[str, Any]:
        return body(web={"users": [{"name": each} for each in names]})

    await agent.ok("PUT release/apply", body=users("ab"))
    await agent.ok("PUT release/apply", body=setting("users[0].pw", "hunter2", Secret=True))
    for names in ("b", "ba", "cab"):
        refused = await agent.send("PUT release/apply", body=users(names))
        assert (refused.status_code, "another item" in refused.text) == (409, True)
    plan = await agent.ok("PUT release/plan", body=users("abc"))
    assert [each["Name"] for each in plan["Changes"]] == ["users"]
    await agent.ok("PUT release/apply", body=users("abc"))


async def test_a_secret_is_text_unless_the_schema_needs_another_type(agent: Guarded) -> None:
    schema = {"web/schema.json": '{"properties": {"port": {"type": "integer"}}}'}
    await agent.ok("PUT release/apply", body=with_files(body(web={"pin": 0}), schema))
    for name in ("port", "pin"):
        await agent.ok("PUT release/apply", body=setting(name, "5432", Secret=True))
    assert await agent.ok("GET appconfig/web") == {"pin": "5432", "port": 5432}


async def test_an_application_cannot_hold_up_shared_values_for_good(agent: Guarded) -> None:
    schema = {"web/schema.json": '{"properties": {"a": {"const": 1}}}'}
    await agent.ok("PUT release/apply", body=with_files(body(_shared={"a": 1}, web={}), schema))
    platform = await agent.token(key="config/_shared/:write")
    refused = await agent.send("PUT release/apply", platform, body(_shared={"a": 2}))
    assert (refused.status_code, "-force" in refused.text, "web" in refused.text) == (
        400,
        True,
        False,
    )
    await agent.ok("PUT release/apply", platform, body(_shared={"a": 2}) | {"Force": True})


async def test_concurrent_overrides_lose_nothing(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={}))
    await asyncio.gather(*(agent.ok("PUT release/apply", body=setting(it, "1")) for it in "abc"))
    assert await agent.ok("GET appconfig/web") == dict.fromkeys("abc", 1)


async def test_a_removed_application_returns_with_a_rollback(agent: Guarded) -> None:
    binary = {"web/logo.png": base64.b64encode(b"\xff\0").decode()}
    await agent.ok("PUT release/apply", body=body(web={"a": 1}) | {"Binary": binary})
    await agent.ok("PUT release/apply", body={"Remove": ["web"]})
    assert await agent.status("GET appconfig/web") == 404
    assert await agent.ok("GET release/applications") == []
    await agent.ok("PUT release/apply", body={"Rollback": 1})
    assert (await agent.send("GET appconfig/web?file=logo.png")).content == b"\xff\0"
    assert (await agent.ok("GET release/info/3"))["Binary"] == binary


async def test_a_password_in_a_release_can_be_purged(agent: Guarded) -> None:
    for password in ("none", "hunter2", "none yet"):
        await agent.ok("PUT release/apply", body=body(web={"password": password}, db={"a": 1}))
    only_web = await agent.token(key="config/web/:write")
    denied = await agent.send("PUT release/purge/2", only_web)
    assert (denied.status_code, "config/db" in denied.text) == (403, False)

    for _ in range(2):
        assert (await agent.ok("PUT release/purge/2?reason=leak"))["Purged"]
    for path in ("info/2", "diff/2", "diff/3?from=2"):
        assert (await agent.send(f"GET release/{path}")).status_code == 404
    assert "was purged" in (await agent.send("PUT release/apply", body={"Rollback": 2})).text
    assert rows(await agent.ok("GET release/diff/3")) == [
        ("web", "default", "password", "changed", "none", "none yet")
    ]
    *_, before, last = (await agent.ok("GET timeline?kind=release"))["Entries"]
    assert (before["Action"], last["Action"], last["Reason"]) == ("applied", "purged", "leak")
