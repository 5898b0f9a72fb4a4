"""`context.api.configurations` and `context.api.releases`."""

import asyncio
import os
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from registry.errors import CommandRefused, InvalidInput, NotFound, PermissionDenied, Rejected
from registry.hooks import PluginContext, hookimpl
from registry.plugin_api import Api, BranchHead, Configurations, ReleaseFiles, Rule
from support.access.guarded import Guarded, guarded_agent
from support.inputs.release_api import APPLY, apply, follow, resume, rollback, stops
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until
from tools.docs.manual import DOCS

KEYS = Rule("key", "read", prefix="config/")
SECRET = {"Application": "web", "Profile": "prod", "Name": "pw", "Value": "s3", "Secret": True}


@asynccontextmanager
async def api_of(tmp_path: Path, *rules: Rule) -> AsyncIterator[tuple[Guarded, Api]]:
    contexts: list[PluginContext] = []

    class Plugin:
        @hookimpl
        def registry_permissions(self) -> list[Rule]:
            return list(rules)

        @hookimpl
        async def registry_start(self, context: PluginContext) -> None:
            contexts.append(context)

    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent({"mine": Plugin()}, secrets=secrets) as agent:
        await agent.ok("PUT release/apply", body={"Files": {"web/default.yaml": "a: 1"}})
        await agent.ok("PUT release/apply", body={"Set": [SECRET], "Force": True})
        await until(lambda: contexts)
        yield agent, contexts[0].api


@asynccontextmanager
async def declaring(tmp_path: Path, *rules: Rule) -> AsyncIterator[tuple[Guarded, Configurations]]:
    async with api_of(tmp_path, *rules) as (agent, api):
        yield agent, api.configurations


async def test_a_plugin_follows_a_configuration_and_reports(tmp_path: Path) -> None:
    rules = KEYS, Rule("secret", "read"), Rule("service", "write"), Rule("node", "read")
    async with (
        declaring(tmp_path, *rules) as (agent, api),
        aclosing(api.get("web", ["prod"]).watch()) as versions,
    ):
        first = await anext(versions)
        assert (first.body, first.repository) == (b'{"a":1,"pw":"s3"}', "default")
        change = agent.ok("PUT release/apply", body={"Files": {"web/default.yaml": "a: 2"}})
        second, _ = await asyncio.gather(anext(versions), change)
        assert second.body == b'{"a":2,"pw":"s3"}'
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        await api.report("web", ["prod"], instance="web", release=first.release, digest="d")
        await until(lambda: api.reports("web"))
        [report] = await api.reports("web")
        assert (report.release, report.served_release) == (first.release, second.release)
        with pytest.raises(NotFound, match="no configuration for none"):
            await api.get("none")
        with pytest.raises(InvalidInput, match="unknown format"):
            await api.get("web", format="ini")
        with pytest.raises(InvalidInput, match="invalid argument"):
            await api.report("web", [], instance="web", release=-1, digest="")


async def test_a_plugin_gets_only_what_it_declares(tmp_path: Path) -> None:
    async with declaring(tmp_path, KEYS, Rule("key", "deny", prefix="config/pay/profile/")) as (
        _,
        api,
    ):
        assert (await api.get("web")).body == b'{"a":1}'
        assert b"<hidden>" in (await api.get("web", ["prod"], masked=True)).body
        for read in (api.get("web", ["prod"]), api.get("pay"), api.reports("pay")):
            with pytest.raises(PermissionDenied, match="does not declare"):
                await read.fetch()
        with pytest.raises(PermissionDenied, match="service:write"):
            await api.report("web", [], instance="web", release=1, digest="")


def shop(files: dict[str, bytes], repository: str = "shop") -> ReleaseFiles:
    return ReleaseFiles(
        repository=repository, files=files, message="more", commit="c0ffee", commit_author="Ada"
    )


async def test_a_plugin_plans_and_applies_and_reads_the_outcomes(tmp_path: Path) -> None:
    files = {"shop-a/default.yaml": b"a: 1", "shop-b/default.yaml": b"b: 1"}
    files[".git/objects/pack"] = os.urandom(2 << 20)  # more than a release may have
    rules = KEYS, Rule("key", "write", prefix="config/shop-")
    async with api_of(tmp_path, *rules) as (agent, api):
        cursor = (await api.timeline.read(kinds=["release"])).cursor
        plan = await api.releases.plan(shop(files))
        assert (plan.number, [each.name for each in plan.applications]) == (0, ["shop-a", "shop-b"])
        assert await agent.status("GET appconfig/shop-a") == 404
        first, again = [await api.releases.apply(shop(files)) for _ in range(2)]
        assert (first.number, again.number, again.has_changes) == (3, 0, False)
        stored = await agent.ok("GET release/state/3")
        assert [stored[it] for it in ("Message", "Commit", "CommitAuthor")] == [
            "more",
            "c0ffee",
            "Ada",
        ]
        assert "mine" in stored["Author"]["Description"]

        files |= {
            "shop-a/default.yaml": b"a: 2\nb: @",
            "shop-b/default.yaml": b"b: 2",
            "registry.yaml": b"rollout: {applications: {shop-b: {approval: true}}}",
        }
        result = await api.releases.apply(shop(files))
        (stopped,) = result.stopped
        assert (stopped.name, stopped.kind) == ("shop-a", "broken")
        assert re.search(r"shop-a/default.yaml\D+2\b", stopped.reason), stopped.reason
        assert [(it.name, it.release, it.state) for it in result.applications] == [
            ("shop-b", 4, "waiting")
        ]
        entries = (await api.timeline.read(kinds=["release"], after=cursor)).entries
        assert [
            (it.release, it.application, it.action) for it in entries if it.action != "made"
        ] == [
            (3, "shop-a", "applied"),
            (3, "shop-b", "applied"),
            (4, "shop-b", "waiting"),
        ]
        with pytest.raises(CommandRefused, match="repository shop already has"):
            await api.releases.apply(shop(files, "other"))
        with pytest.raises(Rejected, match=r"registry\.yaml"):
            await api.releases.apply(shop(files | {"registry.yaml": b"@"}))


async def test_a_plugin_as_a_client_has_only_the_permissions_of_the_token(tmp_path: Path) -> None:
    async with api_of(tmp_path, Rule("key", "write", prefix="config/shop-")) as (agent, api):
        token = await agent.token(key="config/blog/:write")
        for each in (token, ""):
            with pytest.raises(PermissionDenied):
                await api.releases.as_client(each).apply(shop({"shop-a/default.yaml": b"a: 1"}))
        blog = shop({"blog/default.yaml": b"a: 1"})
        assert (await api.releases.as_client(token).apply(blog)).number == 3


@pytest.mark.parametrize(
    ("path", "repository", "may_plan"),
    [
        pytest.param("mail/default.yaml", "shop", True, id="only-read"),
        pytest.param("pay/default.yaml", "shop", False, id="foreign"),
        pytest.param("application.yml", "shop", False, id="claims-all"),
        pytest.param("shop-a/default.yaml", "default", False, id="drops-a-foreign-claim"),
    ],
)
async def test_a_plugin_releases_only_what_it_declares(
    tmp_path: Path, path: str, repository: str, may_plan: bool
) -> None:
    rules = Rule("key", "write", prefix="config/shop-"), Rule("key", "read", prefix="config/mail/")
    wanted = shop({path: b"a: 1"}, repository)
    async with api_of(tmp_path, *rules) as (agent, api):
        if may_plan:
            assert (await api.releases.plan(wanted)).has_changes
        for call in [api.releases.apply] + [api.releases.plan] * (not may_plan):
            with pytest.raises(PermissionDenied):
                await call(wanted)
        assert len(await agent.ok("GET release/list")) == 2


async def test_each_version_of_secrets_is_released_once(tmp_path: Path) -> None:
    async with api_of(tmp_path, Rule("key", "write", prefix="config/web/")) as (agent, api):
        set_secrets = api.releases.set_secrets
        calls = (set_secrets("web", {"a": "x", "b": "y"}, version="1") for _ in range(3))
        assert [each.release for each in await asyncio.gather(*calls)] == [3, 3, 3]
        assert (await set_secrets("web", {"c": "z"}, version="1", profile="prod")).release == 4
        assert (await set_secrets("web", {"a": "new"}, version="2")).release == 5
        assert (await set_secrets("web", {"a": "x"}, version="1")).release == 3
        assert await agent.ok("GET appconfig/web") == {"a": "new", "b": "y"}
        assert all(each["Secret"] for each in await agent.ok("GET release/overrides/web"))
        assert [each.release for each in await api.releases.history("web")] == [5, 4, 3, 2, 1]
        for values in ({}, {"a": ""}):
            with pytest.raises(InvalidInput, match="secret"):
                await set_secrets("web", values, version="3")


async def test_secrets_need_the_permission_of_the_plugin_or_of_its_token(tmp_path: Path) -> None:
    async with api_of(tmp_path, Rule("key", "read", prefix="config/web/")) as (agent, api):
        reader = api.releases.as_client(await agent.token(key="config/web/:read"))
        for releases in (api.releases, reader, api.releases.as_client("")):
            with pytest.raises(PermissionDenied):
                await releases.set_secrets("web", {"pw": "x"}, version="1")
        with pytest.raises(PermissionDenied, match="does not declare"):
            await api.releases.history("other")
        assert await api.releases.as_client("").history("web") == []
        assert len(await reader.history("web")) == 2


async def test_the_recipe_obeys_approval_and_repeats_no_withdrawn_secret(tmp_path: Path) -> None:
    page = (DOCS / "plugin-recipes.md").read_text()
    recipe: dict[str, Any] = {}
    exec(page.partition("# rotate.py")[2].partition("```")[0], recipe)
    files = {"web/default.yaml": "a: 1", "registry.yaml": "rollout: {approval: true}"}
    async with api_of(tmp_path, KEYS) as (agent, api), asyncio.TaskGroup() as tasks:
        token = await agent.token(key="config/web/:write")
        await agent.send("PUT /v1/release/apply", token, body={"Files": files})
        await agent.ok("PUT release/approve/3")

        async def is_waiting() -> bool:
            return (await api.releases.history("web"))[0].state == "waiting"

        wrong = tasks.create_task(recipe["rotate"](api, token, "1", "wrong"))
        await until(is_waiting)
        await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web", "Release": 4}})
        assert (await wrong).state == "aborted"
        source = (await api.releases.details("web", (await wrong).release)).source
        assert (source.startswith("the plugin "), source.endswith(": 1)")) == (True, True)
        assert await recipe["rotate"](api, token, "1", "wrong") == await wrong

        right = tasks.create_task(recipe["rotate"](api, token, "2", "right"))
        await until(is_waiting)
        await agent.ok("PUT release/approve/5")
        assert (await right).state == "applied"


async def test_a_hold_ends_with_the_files_of_the_followed_branch(tmp_path: Path) -> None:
    async with api_of(tmp_path, Rule("key", "write", prefix="")) as (agent, api):

        async def push(text: bytes) -> list[str]:
            wanted = ReleaseFiles(repository="default", files={"web/default.yaml": text})
            result = await api.releases.apply(wanted)
            head = BranchHead(repository="default", commit=text.hex() * 5, result=result)
            await api.releases.record_head(head, followed=["default"])
            return [each.kind for each in result.stopped]

        await push(b"a: 2")
        await agent.ok(APPLY, body=rollback())
        await apply(agent, {"web/default.yaml": "a: 1"})
        assert await push(b"a: 2") == ["withdrawn"]
        await apply(agent, {"web/default.yaml": "a: 1"})
        await push(b"a: 1")
        await agent.ok(APPLY, body=resume())
        assert await push(b"a: 2") == []


@pytest.mark.parametrize("by_hand", ["a: 4", "a: 1 # as served"])
async def test_files_by_hand_do_not_let_the_branch_bring_a_rolled_back_value(
    tmp_path: Path, by_hand: str
) -> None:
    async with api_of(tmp_path, Rule("key", "write", prefix="")) as (agent, api):

        async def push(text: bytes) -> list[str]:
            wanted = ReleaseFiles(repository="default", files={"web/default.yaml": text})
            result = await api.releases.apply(wanted)
            head = BranchHead(repository="default", commit=text.hex() * 5, result=result)
            await api.releases.record_head(head, followed=["default"])
            return [each.kind for each in result.stopped]

        await push(b"a: 2")
        await agent.ok(APPLY, body=rollback())
        await follow(agent, "web")
        await push(b"a: 3")
        await agent.ok(APPLY, body=resume())
        files = {"web/default.yaml": by_hand}
        answer = await apply(agent, files, Now=True)
        assert await push(b"a: 2") == ["withdrawn"]
        assert "committed them to the followed branch" in answer["Stopped"][0]["Reason"]
        assert await push(b"a: 5") == ["withdrawn"]
        await agent.ok(APPLY, body=resume())
        await agent.ok("PUT release/promote/web")
        assert not stops(await apply(agent, files, Now=True))


async def test_a_field_tells_that_files_wait_for_a_harmed_instance(tmp_path: Path) -> None:
    async with api_of(tmp_path, KEYS) as (agent, api):
        await follow(agent, "web")
        await apply(agent, {"web/default.yaml": "a: 71"}, Rollout={"Grace": "1ms"})
        await agent.until("release/rollout/web", lambda it: it["Taken"])
        assert not (await api.releases.history("web"))[0].is_held
        check = {"Name": "web-check", "ServiceID": "web", "Status": "critical"}
        await agent.register("n1", "web", Check=check)
        await agent.until("release/rollout/web", lambda it: it["State"] == "failed")
        await follow(agent, "web", "n2")
        await apply(agent, {"web/default.yaml": "a: 72"})
        assert (await api.releases.history("web"))[0].is_held


async def test_a_message_does_not_stand_in_for_the_secrets_of_a_plugin(tmp_path: Path) -> None:
    rules = Rule("key", "write", prefix="config/"), Rule("secret", "read")
    async with api_of(tmp_path, *rules) as (agent, api):
        await apply(agent, {"web/default.yaml": "a: 2"}, Message="secrets for all profiles: v1")
        for _ in range(2):
            made = await api.releases.set_secrets("web", {"key": "k1"}, version="v1")
            assert made.release == 4


async def test_the_timeline_tells_why_a_commit_has_no_effect(tmp_path: Path) -> None:
    async with api_of(tmp_path, Rule("key", "write", prefix="")) as (agent, api):

        async def push(commit: str, text: bytes) -> str:
            files = ReleaseFiles(repository="default", files={"web/default.yaml": text})
            result = await api.releases.apply(files)
            head = BranchHead(repository="default", commit=commit, result=result)
            await api.releases.record_head(head, followed=[])
            entries = (await agent.ok("GET timeline?kind=commit"))["Entries"]
            return "".join(
                f"{it['Action']}: {it['Reason']}" for it in entries if commit in it["Name"]
            )

        await agent.ok(APPLY, body={"Set": [{"Application": "web", "Name": "b", "Value": "5"}]})
        assert (await push("c1", b"a: 1\nb: 1")).startswith("overridden: an override hides")
        await follow(agent, "web")
        assert await push("c2", b"a: 2\nb: 1") == ""
        rollout = await agent.until("release/rollout/web", lambda it: it["Taken"])
        report = {
            "Instance": "web",
            "Node": "n1",
            "Rejected": rollout["Release"],
            "Error": "no",
        }
        await agent.ok("PUT appconfig/web/running", body=report)
        await agent.until("release/rollout/web", lambda it: it["State"] == "failed")
        assert await push("c3", b"a: 2\nb: 1 # again") == (
            f"held: its files have the values of release {rollout['Release']}, which was "
            "rolled back. To release it, run `registry release resume web`"
        )
