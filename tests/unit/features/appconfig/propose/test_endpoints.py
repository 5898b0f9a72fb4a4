"""`/v1/release/…` of an agent with access control."""

import asyncio
import base64
import hashlib
import json
from typing import Any

import pytest

from registry.appconfig.revisions.file_diffs import FILE_LINES_BYTES_MAX
from support.access.guarded import ROOT, Guarded
from support.inputs.release_api import rollback, setting


def body(**defaults: dict[str, Any]) -> dict[str, Any]:
    return {"Files": {f"{app}/default.json": json.dumps(each) for app, each in defaults.items()}}


def with_files(given: dict[str, Any], files: dict[str, str]) -> dict[str, Any]:
    return given | {"Files": given["Files"] | files}


def rows(found: dict[str, Any]) -> list[tuple[Any, ...]]:
    return [tuple(it for key, it in each.items() if key != "Path") for each in found["Changes"]]


async def test_a_difference_says_that_it_has_no_room_left(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    await agent.ok("PUT release/apply", body=body(web={"port": 1}))
    monkeypatch.setattr("registry.features.appconfig.propose.endpoints.CHANGES_BYTES_MAX", 0)
    assert (await agent.ok("GET release/diff/1"))["More"]


async def test_from_the_plan_to_the_instances_and_back(agent: Guarded) -> None:
    first = body(_shared={"host": "a", "port": 1}, web={})
    first = with_files(first, {"web/prod.yaml": "host: p  # as it is\r\n"})
    assert (await agent.ok("PUT release/apply", body=first))["Number"] == 1
    waiting = await agent.send("GET appconfig/web")
    assert waiting.headers["X-Registry-Release"] == "1"

    second = with_files(first, body(_shared={"host": "a", "port": 2})["Files"]) | {
        "Message": "new port"
    }
    plan = await agent.ok("PUT release/plan", await agent.token(key="config/:read"), second)
    assert rows(plan) == [
        ("web", "default", "port", "changed", 1, 2),
        ("web", "prod", "port", "changed", 1, 2),
    ]
    ci = await agent.issue('key_prefix "config/" { policy = "write" }', Description="ci")
    async with asyncio.TaskGroup() as group:
        index = waiting.headers["X-Consul-Index"]
        blocked = group.create_task(agent.send(f"GET appconfig/web?index={index}"))
        await agent.ok("PUT release/apply", ci.secret, second | {"Base": plan["Base"]})
    made = await agent.ok("GET release/state/2")
    assert blocked.result().headers["X-Registry-Release"] == "2"
    assert blocked.result().json() == {"host": "a", "port": 2}
    entry = (await agent.ok("GET timeline?kind=release"))["Entries"][-2]
    assert (entry["Name"], entry["Reason"], entry["Index"]) == (
        "release 2",
        "new port",
        made["Index"],
    )
    assert entry["Author"]["Description"] == made["Author"]["Description"] == "ci"

    back = await agent.ok("PUT release/apply", body=rollback())
    assert (back["Number"], back["Applications"][0]["RollbackOf"]) == (3, 1)
    assert (await agent.ok("GET release/info/3"))["Files"] == first["Files"]
    assert rows(await agent.ok("GET release/diff/3")) == [
        (*row[:4], row[5], row[4]) for row in rows(plan)
    ]


async def test_a_refused_release_writes_nothing(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={"a": 1}, db={"password": "hunter2"}))
    own = await agent.token(key="config/web/:write")
    partly = await agent.token(key="config/web/:write config/web/profile/prod/:read")
    schema = {"web/schema.json": '{"properties": {"a": {"type": "integer"}}}'}
    refused: list[tuple[str, dict[str, Any], int, str]] = [
        (own, body(web={"a": 2}, db={"password": ""}), 403, "Permission denied"),
        (partly, with_files(body(web={"a": 1}), {"web/prod.yaml": "a: 2"}), 403, "denied"),
        (partly, with_files(body(web={"a": 1}), schema), 403, "denied"),
        (partly, setting("a", "2", Profile="prod"), 403, "denied"),
        (partly, {"Remove": "default"}, 403, "denied"),
        (own, rollback("db"), 403, "denied"),
        (own, rollback(to=9), 404, "release 9 is not stored"),
        (ROOT, setting("a", "{", Type="json"), 400, "not JSON"),
        (ROOT, setting("a", "2", app="shop"), 400, "no application shop"),
        (ROOT, {"Unset": [{"Application": "web", "Name": "a"}]}, 404, "no override"),
        (ROOT, body(web={"a": 2}) | {"Base": "old"}, 409, "since the plan"),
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
    assert ([it["Application"] for it in listed["Applications"]], listed["Author"]) == (
        ["web"],
        None,
    )
    for path in ("info/1", "diff/1"):
        assert "hunter2" in str(await agent.ok(f"GET release/{path}"))
        assert "hunter2" not in str(await agent.ok(f"GET release/{path}", own))


async def test_a_digest_stands_only_for_a_file_that_the_token_may_read(agent: Guarded) -> None:
    given = body(web={"a": 1}, db={"password": "hunter2"})
    await agent.ok("PUT release/apply", body=given)
    web, db = (hashlib.sha256(text.encode()).hexdigest() for text in given["Files"].values())
    own = await agent.token(key="config/web/:write")
    known, right, wrong = [
        await agent.ok(
            "PUT release/plan", own, {"Digests": {"web/default.json": each}, "Only": ["web"]}
        )
        for each in (web, db, "0" * 64)
    ]
    assert (known["Missing"], known["Changed"]) == ([], False)
    assert (right["Missing"], right) == (["web/default.json"], wrong)
    assert (
        await agent.status("PUT release/apply", own, {"Digests": {"web/default.json": db}}) == 409
    )


async def test_an_override_is_typed_and_drifts_until_the_files_have_it(agent: Guarded) -> None:
    async def apply(given: dict[str, Any]) -> tuple[list[str], Any]:
        plan = await agent.ok("PUT release/plan", body=given)
        await agent.ok("PUT release/apply", body=given)
        return [each["Action"] for each in plan["Overrides"]], await agent.ok("GET appconfig/web")

    await apply(body(web={"dark": True, "v": "1"}))
    assert await apply(setting("dark", "false")) == (["set"], {"dark": False, "v": "1"})
    assert not (await agent.ok("PUT release/apply", body=setting("dark", "false")))["Changed"]
    (shown,) = await agent.ok("GET release/overrides/web")
    assert (shown["Value"], bool(shown["Author"]["AccessorID"])) == (False, True)
    reader = await agent.token(key="config/:read")
    assert (await agent.ok("GET release/overrides/web", reader))[0]["Author"] is None
    assert await apply(body(web={"dark": True, "v": "2"})) == (["kept"], {"dark": False, "v": "2"})
    files = body(web={"dark": False, "v": "2"})
    assert (await apply(files))[0] == ["contained"]


async def test_a_secret_is_released_and_never_shown(agent: Guarded) -> None:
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
    assert await agent.ok("GET appconfig/web") == {"a": 1, "pw": "hunter3"}


async def test_a_plan_warns_if_a_secret_goes_to_another_item(agent: Guarded) -> None:
    def users(names: str) -> dict[str, Any]:
        return body(web={"users": [{"name": each} for each in names]})

    await agent.ok("PUT release/apply", body=users("ab"))
    await agent.ok("PUT release/apply", body=setting("users[0].pw", "hunter2", Secret=True))
    for names in ("b", "ba", "cab"):
        plan = await agent.ok("PUT release/plan", body=users(names))
        assert "another item" in plan["Warnings"][0]
    plan = await agent.ok("PUT release/plan", body=users("abc"))
    assert ([each["Name"] for each in plan["Changes"]], plan["Warnings"]) == (["users"], [])


async def test_a_secret_is_text_unless_it_is_given_as_json(agent: Guarded) -> None:
    schema = {"web/schema.json": '{"properties": {"port": {"type": "integer"}}}'}
    await agent.ok("PUT release/apply", body=with_files(body(web={"pin": 0}), schema))
    assert await agent.status("PUT release/apply", body=setting("port", "5432", Secret=True)) == 400
    for name, kind in ("port", "json"), ("pin", ""):
        await agent.ok("PUT release/apply", body=setting(name, "5432", Secret=True, Type=kind))
    assert await agent.ok("GET appconfig/web") == {"pin": "5432", "port": 5432}


async def test_concurrent_overrides_lose_nothing(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={}))
    await asyncio.gather(*(agent.ok("PUT release/apply", body=setting(it, "1")) for it in "abc"))
    assert await agent.ok("GET appconfig/web") == dict.fromkeys("abc", 1)


async def test_a_password_in_a_release_can_be_purged(agent: Guarded) -> None:
    for password in ("none", "hunter2", "none yet"):
        await agent.ok("PUT release/apply", body=body(web={"password": password}, db={"a": 1}))
    only_web = await agent.token(key="config/web/:write")
    denied = await agent.send("PUT release/purge/2", only_web)
    assert (denied.status_code, "config/db" in denied.text) == (403, False)

    for _ in range(2):
        await agent.ok("PUT release/purge/2?reason=leak")
    assert await agent.status("PUT release/purge/3") == 409
    for path in ("info/2", "diff/2"):
        assert (await agent.send(f"GET release/{path}")).status_code == 404
    assert "was purged" in (await agent.send("PUT release/apply", body=rollback())).text
    assert "hunter2" not in str(await agent.ok("GET release/diff/3"))
    *_, before, last = (await agent.ok("GET timeline?kind=release"))["Entries"]
    assert (before["Action"], last["Action"], last["Reason"]) == ("applied", "purged", "leak")


async def test_a_token_that_may_only_roll_back_sees_no_values(agent: Guarded) -> None:
    for value in ("hunter2", "hunter3"):
        await agent.ok("PUT release/apply", body=body(web={"a": value}))
    on_call = await agent.token(key="=config/web/rollback:write")
    assert len(await agent.ok("GET release/list", on_call)) == 2
    plan = await agent.ok("PUT release/plan", on_call, rollback())
    for found in (
        plan,
        *[await agent.ok(f"GET release/{it}/1", on_call) for it in ("info", "diff")],
    ):
        assert ("hunter" in str(found), found["More"]) == (False, True)
    assert await agent.status("PUT release/apply", on_call, body(web={"a": 1})) == 403


async def test_a_diff_shows_binary_files_and_each_small_one(agent: Guarded) -> None:
    binary = {"web/logo.png": base64.b64encode(b"\xff\0").decode()}
    await agent.ok("PUT release/apply", body=body(web={"a": 1}))
    large = {"web/a.conf": "x" * FILE_LINES_BYTES_MAX, "web/n.conf": "evil\n"}
    await agent.ok(
        "PUT release/apply", body=with_files(body(web={"a": 1}), large) | {"Binary": binary}
    )
    found = await agent.ok("GET release/diff/2")
    assert ({"+evil", "+++ b/web/logo.png"} < set(found["Lines"]), found["More"]) == (True, True)
    assert (await agent.ok("GET release/info/2"))["Binary"] == binary


async def test_init_writes_the_manifest_of_the_named_framework(agent: Guarded) -> None:
    given = {"Files": {"application.yml": "a: 1", "web.yml": "a: 2"}, "Framework": "spring"}
    assert "spring" in (await agent.ok("PUT release/init", body=given))["Manifest"]
    assert await agent.status("PUT release/init", body=given | {"Framework": "none"}) == 400
