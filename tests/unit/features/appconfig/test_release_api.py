"""`/v1/release/…` of an agent with access control."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from registry.features.appconfig.releases.reporting import Reports
from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until


class Reviewer:
    """A plugin that refuses one value."""

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        def validate(writes: Sequence[KvWrite]) -> None:
            if any(each.value == b"unreviewed" for each in writes):
                raise WriteRefused("ask for a review")

        return [KvValidator(name="review", prefix="config/", validate=validate)]


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    key_file = write_keys(tmp_path / "keys", new_key())
    secrets = {"prefixes": ["config/web/default/keys/"], "key_file": key_file}
    async with guarded_agent({"reviewer": Reviewer()}, secrets=secrets) as started:
        yield started


def body(**defaults: dict[str, Any]) -> dict[str, Any]:
    return {"Applications": {app: {"Default": each} for app, each in defaults.items()}}


def rows(found: dict[str, Any]) -> list[tuple[Any, ...]]:
    return [tuple(each.values()) for each in found["Changes"]]


async def test_from_the_plan_to_the_instances_and_back(agent: Guarded) -> None:
    first = body(_shared={"host": "a", "port": 1}, web={"url": "${host}:${port}"})
    first["Applications"]["web"]["Profiles"] = {"prod": {"host": "p"}}
    assert (await agent.ok("PUT release/apply", body=first))["Number"] == 1
    waiting = await agent.send("GET appconfig/web")
    assert waiting.headers["X-Registry-Release"] == "1"

    second = body(_shared={"host": "a", "port": 2}) | {"Message": "new port"}
    plan = await agent.ok("PUT release/plan", await agent.token(key="config/:read"), second)
    assert rows(plan) == [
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

    for instance in ("w1", "w2"):
        await agent.ok("PUT agent/service/register", body={"Name": "web", "ID": instance})
    report = {"Instance": "w1", "Release": 1, "Error": "port 2 is taken"}
    reader = await agent.token(key="config/web/default/:read", service=":read", node=":read")
    assert (await agent.send("PUT appconfig/web/running", reader, report)).status_code == 403
    await agent.ok("PUT appconfig/web/running", body=report)
    status = await agent.ok("GET release/status/web")
    w1, w2 = status["Instances"]
    assert (status["Release"], w1["Release"], w1["Error"]) == (2, 1, "port 2 is taken")
    assert w2 == {"Node": "test-node", "Instance": "w2", "Service": "web", "Health": "passing"}
    assert "taken" not in str(await agent.ok("GET release/status/web", reader))

    back = await agent.ok("PUT release/apply", body={"Rollback": 1})
    assert (back["Number"], back["RollbackOf"], back["Changed"]) == (3, 1, ["_shared"])
    (port,) = (await agent.ok("GET history-diff/config/?recurse&from=r2"))["Differences"]
    assert (port["Before"]["Index"], port["After"]["Index"]) == (made["Index"], back["Index"])
    assert (await agent.ok("GET release/info/3"))["Applications"] == first["Applications"]
    assert rows(await agent.ok("GET release/diff/3")) == [
        ("_shared", "default", "port", "changed", 2, 1)
    ]


async def test_a_refused_release_writes_nothing(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(web={"a": 1}, db={"password": "hunter2"}))
    own = await agent.token(key="config/web/:write config/_shared/:read")
    partly = await agent.token(key="config/web/:write config/web/profile/prod/:read")
    schema = {"Default": {"a": "x"}, "Schema": {"properties": {"a": {"type": "integer"}}}}
    refused: list[tuple[str, dict[str, Any], int, str]] = [
        (own, body(web={"a": 2}, db={"password": ""}), 403, "Permission denied"),
        (partly, body(web={"a": 2}), 403, "Permission denied"),
        (own, body(web={"a": "${kv:config/db/default/password}"}), 403, "Permission denied"),
        (own, {"Rollback": 1}, 403, "name one"),
        (own, {"Rollback": 9}, 404, "release 9 is not stored"),
        (ROOT, body(web={"a": "${b}"}), 400, "which does not exist"),
        (ROOT, {"Applications": {"web": schema}}, 400, "is violated"),
        (ROOT, body(web={"a": "unreviewed"}), 400, "ask for a review"),
        (ROOT, body(web={"a": 1, "keys": {"tls": "k"}}), 409, "secrets.prefixes"),
        (ROOT, body(web={"a": 2}) | {"Base": "old"}, 409, "since the plan"),
        (ROOT, body(web={}), 409, "-allow-deletes"),
        (ROOT, body(**{"a b": {}}), 400, "no name for an application"),
        (ROOT, {"Applications": {"web": {"Defaults": {}}}}, 400, "unknown field"),
        (ROOT, {}, 400, "send either"),
        ("", {"Never": "decoded"}, 403, "Permission denied"),
    ]
    before = await agent.ok("GET kv/config/?recurse")
    for token, given, status, text in refused:
        answer = await agent.send("PUT release/apply", token, given)
        assert (answer.status_code, text in answer.text) == (status, True), answer.text
    assert await agent.ok("GET kv/config/?recurse") == before

    (listed,) = await agent.ok("GET release/list", own)
    assert (listed["Applications"], "Author" in listed) == (["web"], False)
    for path in ("info/1", "diff/1"):
        assert "hunter2" in str(await agent.ok(f"GET release/{path}"))
        assert "hunter2" not in str(await agent.ok(f"GET release/{path}", own))


async def test_a_repeated_report_is_written_only_if_it_is_missing(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    written, write = [], Reports.write

    def noted(reports: Reports, facade: Any, report: Any) -> Any:
        written.append(report.release)
        return write(reports, facade, report)

    monkeypatch.setattr(Reports, "write", noted)
    await agent.ok("PUT agent/service/register", body={"Name": "web"})
    await until(lambda: agent.ok("GET catalog/service/web"), "the instance in the catalog")
    for release in (1, 1, 2):
        report = {"Instance": "web", "Release": release, "Repeated": True}
        await agent.ok("PUT appconfig/web/running", body=report)
    await agent.ok("PUT appconfig/web/running", body=report | {"Instance": "gone"})
    assert written == [1, 2]
    reader = await agent.token(key="config/:read")
    assert (await agent.send("PUT appconfig/web/running", reader, report)).status_code == 403


async def test_a_plan_confirms_no_guess_of_a_hidden_value(agent: Guarded) -> None:
    given = body(web={"a": "${kv:config/db/default/password}"}, db={"password": "hunter2"})
    await agent.ok("PUT release/apply", body=given)
    own = await agent.token(key="config/web/:read config/_shared/:read")
    right, wrong = [
        await agent.ok("PUT release/plan", own, body(web={"a": guess}))
        for guess in ("hunter2", "x")
    ]
    assert right == wrong
    assert (right["Changes"], right["More"]) == ([], True)


async def test_the_file_of_an_empty_profile_is_not_lost_by_accident(agent: Guarded) -> None:
    def with_profiles(**profiles: dict[str, Any]) -> dict[str, Any]:
        return {"Applications": {"web": {"Default": {"a": 1}, "Profiles": profiles}}}

    await agent.ok("PUT release/apply", body=with_profiles(prod={}))
    (error,) = (await agent.ok("PUT release/plan", body=with_profiles()))["Errors"]
    assert "config/web/profile/prod/: if that is intended, use -allow-deletes" in error
    await agent.ok("PUT release/apply", body=with_profiles(prod={"a": 2}))


async def test_the_plan_of_a_writer_has_the_refusals_of_the_leader(agent: Guarded) -> None:
    reader = await agent.token(key="config/:read")
    for values, text in (({"a": "unreviewed"}, "a review"), ({"keys.a": 1}, "secrets.prefixes")):
        (error,) = (await agent.ok("PUT release/plan", body=body(web=values)))["Errors"]
        assert text in error
        assert (await agent.ok("PUT release/plan", reader, body(web=values)))["Errors"] == []
    assert (await agent.ok("PUT release/plan", body=body(web={"a": 1})))["Errors"] == []
    assert await agent.ok("GET release/list") == []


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
