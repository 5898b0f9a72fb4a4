"""A repository is served as it is, and no repository disturbs another."""

import asyncio
import random
from functools import partial
from typing import Any

import pytest

from support.access.guarded import Guarded, guarded_agent
from support.inputs.release_api import APPLY, PLAN, apply, read, rollback, setting, states, stops
from support.timing.waiting import until

SPRING = {"application.yml": "db: old", "web.yml": "port: 1", "mail.yml": "host: m"}
FOLDERS = {
    "_shared/default.yaml": "db: old",
    "web/default.yaml": "a: 1",
    "job/default.yaml": "b: 1",
}
BROKEN = "a: [1"


def without(files: dict[str, str], *paths: str) -> dict[str, str]:
    return {path: text for path, text in files.items() if path not in paths}


async def listed(agent: Guarded, field: str) -> dict[str, Any]:
    return {each["Name"]: each[field] for each in await agent.ok("GET release/applications")}


@pytest.mark.parametrize("is_known", [False, True])
async def test_a_deleted_file_is_a_change_like_any_other(agent: Guarded, is_known: bool) -> None:
    if is_known:
        await agent.register("n1", "mail")
    await apply(agent, SPRING)
    files = without(SPRING, "mail.yml") | {"application.yml": "db: new"}
    plan = await agent.ok(PLAN, body={"Files": files})
    of_files = {(it["Path"], it["Name"], it["Action"]) for it in plan["Changes"] if it["Path"]}
    assert of_files == {("application.yml", "db", "changed"), ("mail.yml", "host", "removed")}
    assert list(states(await apply(agent, files))) == ["mail"] * is_known
    assert await read(agent, "mail") == {"db": "new"}
    assert (await apply(agent, files))["Number"] == 0


async def test_the_shared_schema_counts_beside_that_of_an_application(agent: Guarded) -> None:
    shared = '{"properties": {"version": {"type": "string"}}}'
    files = FOLDERS | {"_shared/schema.json": shared, "web/schema.json": "{}"}
    await apply(agent, files)
    assert stops(await apply(agent, files | {"web/default.yaml": "version: 1"})) == {
        "web": "invalid"
    }


async def test_one_application_is_pruned_only_after_the_head_has_lost_it(agent: Guarded) -> None:
    await apply(agent, FOLDERS)
    files = without(FOLDERS, "job/default.yaml")
    body = {"Files": files, "Only": ["job"], "Prune": True}
    assert await agent.status(APPLY, body=body) == 400  # it would go on reading the head
    await apply(agent, files)
    await agent.ok(APPLY, body=body)
    assert await agent.status("GET appconfig/job") == 404


async def test_a_mistyped_name_is_gone_with_its_only_secret(agent: Guarded) -> None:
    await agent.ok(APPLY, body=setting("key", "k", "wbe", Secret=True) | {"Force": True})
    assert await listed(agent, "Known") == {"wbe": True}
    await agent.ok(APPLY, body={"Unset": [{"Application": "wbe", "Name": "key"}]})
    assert await listed(agent, "Known") == {}


async def test_pruning_forgets_a_retired_application_of_spring(agent: Guarded) -> None:
    await agent.register("n1", "live")
    named = {"registry.yaml": "applications: ['*', web, mail, live, tuned]"}
    await apply(agent, SPRING | named)
    await agent.ok(APPLY, body=setting("a", "1", "tuned"))
    files = without(SPRING, "mail.yml")
    await apply(agent, files)
    assert "mail" in await listed(agent, "Known")
    await apply(agent, files, Prune=True)
    assert list(await listed(agent, "Known")) == ["live", "tuned", "web"]
    assert await read(agent, "mail") == {"db": "old"}


async def test_a_new_file_does_not_change_the_meaning_of_another(agent: Guarded) -> None:
    await agent.register("n1", "user-sync")
    files = {"user-sync.yml": "a: 1", "mail-sync.yml": "a: 2"}
    await apply(agent, files)
    files |= {"user.yml": "b: 1", "mail.yml": "b: 2"}
    assert states(await apply(agent, files)) == {}
    await apply(agent, files | {"user-sync.yml": "a: 3"})
    assert await read(agent, "user-sync") == {"a": 3}
    assert await read(agent, "user", "sync") == {"a": 3, "b": 1}


async def test_a_service_is_an_application_only_if_it_has_a_file_or_reads(agent: Guarded) -> None:
    await apply(agent, SPRING)
    for name in ("redis", "web", "reader"):
        await agent.register("n1", name)
    await agent.ok("PUT appconfig/reader/running", body={"Instance": "reader", "Node": "n1"})
    await apply(agent, SPRING | {"mail.yml": "host: n"})
    assert await listed(agent, "Release") == {"reader": 1, "web": 1}
    assert await read(agent, "redis") == {"db": "old"}


@pytest.mark.parametrize("files", [SPRING, FOLDERS], ids=["spring", "folders"])
async def test_a_broken_file_stops_only_its_readers(agent: Guarded, files: dict[str, str]) -> None:
    own, other, name = (
        ("web.yml", "mail.yml", "mail")
        if files is SPRING
        else ("web/default.yaml", "job/default.yaml", "job")
    )
    await apply(agent, files)
    before = await read(agent, name)
    shared = next(iter(files))
    broken = files | {other: BROKEN, own: "x: 1"}
    assert stops(await apply(agent, broken, Only=["web"])) == {}
    assert await read(agent, "web") == {"db": "old", "x": 1}

    answer = await apply(agent, broken | {shared: "db: new"})
    assert (stops(answer), answer["Behind"]) == ({name: "broken"}, [name])
    assert other in answer["Stopped"][0]["Reason"]
    assert (await read(agent, "web"), await read(agent, name)) == ({"db": "new", "x": 1}, before)
    assert (await agent.ok(f"GET release/status/{name}"))["Behind"]

    assert stops(await apply(agent, files | {shared: "db: new"})) == {}
    assert await read(agent, name) == before | {"db": "new"}
    assert not (await agent.ok(f"GET release/status/{name}"))["Behind"]
    refused = await agent.send(APPLY, body={"Files": files | {shared: BROKEN, own: "x: 2"}})
    assert (refused.status_code, shared in refused.text) == (400, True)


async def test_a_file_that_was_never_good_is_an_error_for_its_readers(agent: Guarded) -> None:
    await apply(agent, SPRING | {"mail.yml": BROKEN})
    answer = await agent.send("GET appconfig/mail")
    assert (answer.status_code, "mail.yml" in answer.text) == (422, True)
    assert await read(agent, "web") == {"db": "old", "port": 1}


async def test_a_schema_stops_one_application(agent: Guarded) -> None:
    files = FOLDERS | {"web/schema.json": '{"properties": {"a": {"maximum": 5}}}'}
    bad = {"web/default.yaml": "a: 6", "job/default.yaml": "b: 2"}
    assert stops(await apply(agent, files | bad)) == {"web": "invalid"}
    assert await agent.status("GET appconfig/web") == 404
    await apply(agent, files)
    answer = await apply(agent, files | bad)
    assert (stops(answer), states(answer)) == ({"web": "invalid"}, {"job": "applied"})
    assert (await read(agent, "web"))["a"] == 1
    assert await agent.status(APPLY, body=setting("a", "6")) == 400


async def test_what_leaves_the_directory_is_served_until_it_is_pruned(agent: Guarded) -> None:
    await apply(agent, FOLDERS)
    fewer = without(FOLDERS, "job/default.yaml")
    for _ in range(2):
        assert (await apply(agent, fewer))["Unclaimed"] == ["job"]
    assert await listed(agent, "Unclaimed") == {"job": True, "web": False}
    assert await read(agent, "job") == {"db": "old", "b": 1}
    await apply(agent, fewer, Prune=True, Only=["job"])
    assert await agent.status("GET appconfig/job") == 404
    await agent.ok(APPLY, body={"Remove": "default"})
    assert await agent.status("GET appconfig/web") == 404
    assert await agent.ok("GET release/repositories") == []


@pytest.mark.parametrize(("repository", "status"), [("default", 409), ("named", 200)])
async def test_an_unnamed_directory_prunes_only_what_it_is_told_to(
    agent: Guarded, repository: str, status: int
) -> None:
    await apply(agent, {"shop/default.yaml": "a: 1"}, Repository=repository)
    second = {"Files": {"blog/default.yaml": "a: 1"}, "Repository": repository}
    assert await agent.status(APPLY, body=second | {"Prune": True}) == status
    await agent.ok(APPLY, body=second)
    assert await agent.status("GET appconfig/shop") == (200 if status == 409 else 404)


async def test_a_result_becomes_empty_only_with_prune(agent: Guarded) -> None:
    await apply(agent, {"web/default.yaml": "a: 1\nb: 2\nc: 3\nd: 4"})
    assert stops(await apply(agent, {"web/default.yaml": "a: 1"})) == {}
    assert stops(await apply(agent, {"web/default.yaml": ""})) == {"web": "empty"}
    await apply(agent, {"web/default.yaml": ""}, Prune=True)
    assert await read(agent, "web") == {}


@pytest.mark.parametrize("files", [SPRING, FOLDERS], ids=["spring", "folders"])
async def test_a_secret_concerns_one_application(agent: Guarded, files: dict[str, str]) -> None:
    await apply(agent, files)
    await agent.ok(
        APPLY, body=setting("password", "s3", Secret=True, Profile="prod") | {"Force": True}
    )
    reader = await agent.token(key="config/:read")
    other = "mail" if files is SPRING else "job"
    assert await agent.status("GET appconfig/web?profile=prod", reader) == 403
    assert await agent.status("GET appconfig/web", reader) == 200
    assert await agent.status(f"GET appconfig/{other}?profile=prod", reader) == 200
    assert (await read(agent, "web", "prod"))["password"] == "s3"


async def test_an_override_blocks_nothing_and_ends_with_its_commit(agent: Guarded) -> None:
    await apply(agent, SPRING)
    await agent.ok(APPLY, body=setting("port", "9"))
    files = SPRING | {"web.yml": "port: 2", "application.yml": "db: new"}
    (row,) = (await agent.ok(PLAN, body={"Files": files}))["Overrides"]
    assert (row["Action"], row["Value"], row["FileValue"]) == ("hides", 9, 2)
    assert stops(await apply(agent, files)) == {}
    assert await read(agent, "web") == {"db": "new", "port": 9}
    (row,) = await agent.ok("GET release/overrides/web")
    assert (row["Value"], row["FileValue"]) == (9, 2)
    await apply(agent, files | {"web.yml": "port: 9"})
    assert await agent.ok("GET release/overrides/web") == []


async def test_a_rollback_goes_back_for_one_application(agent: Guarded) -> None:
    for web, billing in ((1, 1), (2, 1), (3, 2)):
        files = {"web.yml": f"a: {web}", "billing.yml": f"a: {billing}", "application.yml": "z: 0"}
        await apply(agent, files)
    on_call = await agent.token(key="=config/web/rollback:write")
    assert await agent.status(APPLY, on_call, rollback("billing")) == 403
    for value in (2, 1):
        await agent.ok(APPLY, on_call, rollback())
        assert [(await read(agent, app))["a"] for app in ("web", "billing")] == [value, 2]
    assert await agent.status(APPLY, on_call, rollback()) == 404
    assert await listed(agent, "Behind") == {"web": True}

    files |= {"web.yml": "a: 2", "billing.yml": "a: 5"}
    assert stops(await apply(agent, files)) == {"web": "withdrawn"}
    assert [(await read(agent, app))["a"] for app in ("web", "billing")] == [1, 5]
    assert states(await agent.ok(APPLY, body={"Resume": "web", "Force": True})) == {
        "web": "applied"
    }
    history = await agent.ok("GET release/list?app=web")
    assert [each["Number"] for each in history] == [7, 5, 4, 3, 2, 1]


async def test_a_rollback_invents_no_application(agent: Guarded) -> None:
    await apply(agent, SPRING)
    await apply(agent, without(SPRING, "mail.yml") | {"application.yml": "db: bad"})
    refused = await agent.send(APPLY, body=rollback("default"))
    assert (refused.status_code, "revert the commit" in refused.text) == (404, True)
    await agent.ok(APPLY, body=rollback("mail"))  # the bad release has deleted its file
    assert await listed(agent, "Known") == {"mail": True}


async def test_a_plan_fails_only_for_files_that_it_changes(agent: Guarded) -> None:
    await apply(agent, FOLDERS)
    await apply(agent, files := FOLDERS | {"job/default.yaml": "b: 2"})
    await agent.ok(APPLY, body=rollback("job"))
    files["web/default.yaml"] = "a: 2"
    plan = await agent.ok(PLAN, body={"Files": files})
    assert (stops(plan), plan["Behind"], list(states(plan))) == ({}, ["job"], ["web"])
    assert "held" in plan["Warnings"][0]
    for body in {"Files": files, "Only": ["job"]}, {"Files": files | {"job/eu.yaml": "c: 1"}}:
        assert stops(await agent.ok(PLAN, body=body)) == {"job": "withdrawn"}
    assert stops(await apply(agent, files)) == {"job": "withdrawn"}


async def test_a_rollback_leaves_secrets_alone_and_can_be_undone(agent: Guarded) -> None:
    await apply(agent, {"web/default.yaml": "a: 1"})
    await apply(agent, {"web/default.yaml": "a: 2"})
    await agent.ok(APPLY, body=setting("key", "k", Secret=True))
    assert "use -to=1 " in (await agent.send(APPLY, body=rollback())).text
    await agent.ok(APPLY, body=rollback(to=1))
    assert await read(agent, "web") == {"a": 1, "key": "k"}
    await apply(agent, {"web/default.yaml": "a: 3"})
    await agent.ok(APPLY, body={"Resume": "web"})
    await agent.ok(APPLY, body=rollback())
    assert await read(agent, "web") == {"a": 1, "key": "k"}
    await agent.ok(APPLY, body=rollback(to=2))
    assert await read(agent, "web") == {"a": 2, "key": "k"}


async def test_a_rollback_passes_over_a_release_that_changed_only_a_secret(agent: Guarded) -> None:
    await apply(agent, {"web/default.yaml": "a: 1"})
    await apply(agent, {"web/default.yaml": "a: 2"})
    await agent.ok(APPLY, body=setting("key", "k", Secret=True))
    await apply(agent, {"web/default.yaml": "a: 3"})
    for value in (2, 1):
        await agent.ok(APPLY, body=rollback())
        assert await read(agent, "web") == {"a": value, "key": "k"}


@pytest.mark.parametrize("has_acl", [True, False])
async def test_two_teams_cannot_change_block_or_take_over(has_acl: bool) -> None:
    async with guarded_agent(**({} if has_acl else {"acl": {"enabled": False}})) as agent:  # type: ignore[arg-type]
        a, b = [await agent.token(key=f"config/{it}-:write") if has_acl else "" for it in "ab"]

        def files(team: str, value: int) -> dict[str, str]:
            manifest = f"applications: ['{team}-*']"
            return {"application.yml": f"{team}: {value}", "registry.yaml": manifest}

        async def served() -> list[Any]:
            return [await read(agent, app) for app in ("a-web", "b-web")]

        await apply(agent, files("a", 1) | {"a-web.yml": ""}, a, Repository="a/config")
        await apply(agent, files("b", 1), b, Repository="b/config")
        attempts = [files("a", 9), {"a-web/default.yaml": "a: 9"}]
        for each in attempts:
            refused = await agent.send(APPLY, b, {"Files": each, "Repository": "b/config"})
            assert refused.status_code == (403 if has_acl else 409)
            assert "applications:" in refused.text
        if has_acl:
            for fields in ({"Repository": "a/config"}, {"Files": attempts[1], "TakeOver": True}):
                assert await agent.status(APPLY, b, {"Files": files("b", 9)} | fields) == 403
            assert await agent.status(APPLY, b, {"Remove": "a/config"}) == 403
            assert [it["Name"] for it in await agent.ok("GET release/repositories", b)] == [
                "b/config"
            ]
        assert await served() == [{"a": 1}, {"b": 1}]
        await apply(agent, files("a", 2), a, Repository="a/config")
        assert await served() == [{"a": 2}, {"b": 1}]


async def test_after_a_take_over_the_other_repository_goes_on(agent: Guarded) -> None:
    await apply(agent, FOLDERS, Repository="old")
    own = {"web/default.yaml": "a: 7"}
    assert await agent.status(APPLY, body={"Files": own, "Repository": "new"}) == 409
    assert (await apply(agent, own, Repository="new", TakeOver=True))["TakenOver"] == ["web"]
    token = await agent.token(key="config/job/:write")
    answer = await apply(
        agent, FOLDERS | {"_shared/default.yaml": "db: 2"}, token, Repository="old"
    )
    assert (states(answer), answer["Foreign"]) == ({"job": "applied"}, ["web"])
    assert await read(agent, "web") == {"a": 7}
    assert await listed(agent, "Repository") == {"job": "old", "web": "new"}


async def test_releasing_to_one_application_needs_only_its_right(agent: Guarded) -> None:
    await apply(agent, SPRING)
    token = await agent.token(key="config/web/:write")
    files = SPRING | {"application.yml": "db: 2"}
    assert await agent.status(APPLY, token, {"Files": files}) == 403
    assert await agent.status(APPLY, token, {"Files": files, "Only": ["mail"]}) == 403
    await apply(agent, files, token, Only=["web"])
    assert [(await read(agent, app))["db"] for app in ("web", "mail")] == [2, "old"]
    assert await listed(agent, "Behind") == {"web": False}


async def test_a_blocking_read_wakes_only_for_its_own_news(agent: Guarded) -> None:
    async def waiting(app: str) -> asyncio.Task[Any]:
        index = (await agent.send(f"GET appconfig/{app}")).headers["X-Consul-Index"]
        return group.create_task(agent.ok(f"GET appconfig/{app}?index={index}"))

    await agent.register("n1", "web")
    async with asyncio.TaskGroup() as group:
        first = await waiting("mail")
        await apply(agent, SPRING)
        assert await first == {"db": "old", "host": "m"}
        web = await waiting("web")
        mail = await waiting("mail")
        await apply(agent, SPRING | {"mail.yml": "host: n"})
        assert (await mail)["host"] == "n"
        await apply(agent, SPRING | {"web.yml": "port: 2"})
        assert (await web)["port"] == 2


NAMES = ("web", "web-aws", "mail", "user", "user-sync")


def next_commit(rng: random.Random, files: dict[str, str], number: int) -> dict[str, str]:
    path = f"{rng.choice([*NAMES, 'application'])}{rng.choice(['', '', '-prod'])}.yml"
    old = rng.choice(sorted(files.keys() - {"application.yml"}) or ["web.yml"])
    edited = files | {path: f"{rng.choice('abc')}: {number}"}
    renamed = without(files, old) | {path: files.get(old, "a: 0")}
    return rng.choice([edited, edited, without(files, old), renamed, files | {path: BROKEN}])


@pytest.mark.parametrize("seed", range(3))
async def test_a_replayed_history_ends_with_its_last_commit(agent: Guarded, seed: int) -> None:
    rng = random.Random(seed)
    files = {"application.yml": "a: 0"}
    for number in range(1, 31):
        if number % 10 == 1:
            await agent.register("n1", rng.choice(NAMES))
        files = next_commit(rng, files, number)
        assert await agent.status(APPLY, body={"Files": files, "Repository": "git"}) in (200, 400)
        if rng.random() < 0.5 or number == 30:
            files = {it: f"c: {number}" if text == BROKEN else text for it, text in files.items()}
    assert stops(await apply(agent, files, Repository="git")) == {}
    for name in (*NAMES, "other"):
        for profile, suffixes in (("", [""]), ("prod", ["", "-prod"])):
            paths = [f"{stem}{it}.yml" for it in suffixes for stem in ("application", name)]
            pairs = (files[path].split(": ") for path in paths if path in files)
            assert await read(agent, name, profile) == {key: int(it) for key, it in pairs}


@pytest.mark.parametrize("reads_job", [False, True])
async def test_a_token_sees_no_message_of_another_application(
    agent: Guarded, reads_job: bool
) -> None:
    token = await agent.token(key="config/web/:write" + " config/job/:read" * reads_job)
    wrong = FOLDERS | {"web/default.yaml": "a: 2"}
    await apply(agent, FOLDERS)
    await apply(agent, wrong)
    await agent.ok(APPLY, body=rollback("web"))
    about = {"Message": "merger", "Commit": "abcdef12" * 5, "CommitAuthor": "Grace"}
    await apply(agent, wrong | {"job/default.yaml": "b: 2"}, **about)
    shown = [
        await agent.ok(PLAN, token, {"Resume": "web"}),
        await agent.ok(APPLY, token, {"Resume": "web", "Force": True}),
        await agent.ok("GET release/repositories", token),
        await agent.ok("GET release/list", token),
    ]
    assert [word in str(shown) for word in ("merger", "abcdef12", "Grace")] == [reads_job] * 3


async def test_a_name_with_a_slash_does_not_borrow_the_permission_for_a_profile(
    agent: Guarded,
) -> None:
    await apply(agent, SPRING | {"application-prod.yml": "password: of-prod"})
    token = await agent.token(key="config/web/default/:read")
    for path in "info/1", "diff/1":
        assert "of-prod" in (await agent.send(f"GET release/{path}?app=web")).text
        for app in "web", "web/default":
            assert await agent.status(f"GET release/{path}?app={app}", token) == 403
    assert await agent.ok("GET release/list?app=web/default", token) == []


async def test_the_name_for_all_files_needs_the_permission_for_all_applications(
    agent: Guarded,
) -> None:
    await apply(agent, SPRING)
    everything = 'key_prefix "config/" { policy = "read" }'
    allowed = await agent.issue(everything)
    denied = await agent.issue(everything, 'key_prefix "config/mail/" { policy = "deny" }')
    for path in (
        "appconfig/*?file=mail.yml",
        "kv/_appconfig/*/default/-/files/mail.yml?raw",
        "release/info/1?app=*",
        "release/diff/1?app=*",
    ):
        assert "host: m" in (await agent.send(f"GET {path}", allowed.secret)).text
        assert await agent.status(f"GET {path}", denied.secret) == 403
    assert await agent.status("GET appconfig/web", denied.secret) == 200


SHOPS = {
    "application.yml": "db: old",
    "shop.yml": "port: 1",
    "shop-prod.yml": "password: of-prod",
    "shop-admin.yml": "password: of-admin",
    "shop-cart/shop-cart.yml": "port: 2",
}


async def token_with(agent: Guarded, rules: dict[str, str]) -> str:
    texts = (f'key_prefix "config/{name}" {{ policy = "{it}" }}' for name, it in rules.items())
    return (await agent.issue(*texts)).secret


@pytest.mark.parametrize(
    ("denied", "app", "profile", "file"),
    [
        ("shop/", "shop-prod", "default", "shop-prod.yml"),
        ("shop/profile/prod/", "shop-prod", "default", "shop-prod.yml"),
        ("shop-admin/", "shop", "admin", "shop-admin.yml"),
    ],
)
async def test_a_deny_rule_covers_a_file_under_both_names(
    agent: Guarded, denied: str, app: str, profile: str, file: str
) -> None:
    await apply(agent, SHOPS)
    allowed = await token_with(agent, {"": "read"})
    token = await token_with(agent, {"": "read", denied: "deny"})

    async def assert_hidden(request: str, body: Any = None) -> None:
        assert "of-" in (await agent.send(request, allowed, body)).text
        answer = await agent.send(request, token, body)
        assert answer.status_code in (200, 403)
        assert "of-" not in answer.text

    await assert_hidden(f"GET appconfig/{app}?profile={profile}")
    assert await agent.status(f"GET appconfig/{app}?profile={profile}&file={file}", token) == 403
    await assert_hidden(f"GET kv/_appconfig/{app}/{profile}/-/config.yaml?raw")
    await assert_hidden(f"GET release/info/1?app={app}")
    await assert_hidden(f"GET release/diff/1?app={app}")
    override = setting("password", "new", app, Profile="" if profile == "default" else profile)
    await assert_hidden(PLAN, override)
    await agent.ok(APPLY, body=override)
    await assert_hidden("GET release/info/2")
    await assert_hidden(f"GET release/overrides/{app}")


@pytest.mark.parametrize(
    ("rules", "listed", "path"),
    [
        ({"shop-admin/": "read"}, "", "shop-admin"),
        ({"": "deny", "shop-admin/": "read"}, "", "shop-admin"),
        ({"": "read", "shop/": "deny", "shop-admin/": "read"}, "", "shop-admin"),
        ({"": "read", "shop/": "deny"}, "['*', shop-admin]", "shop-admin"),
        ({"": "read", "shop/": "deny"}, "[shop, shop-admin*]", "shop-admin"),
        ({"": "read", "shop/": "deny"}, "[shop-*]", "shop-admin"),
        ({"": "read", "shop/": "deny"}, "", "shop-cart"),
        ({"": "read", "shop/profile/prod/": "deny"}, "", "shop-admin"),
        ({"": "read", "shop-admin/": "deny"}, "", "shop?profile=prod"),
    ],
)
async def test_a_deny_rule_leaves_a_similar_name_readable(
    agent: Guarded, rules: dict[str, str], listed: str, path: str
) -> None:
    await apply(agent, SHOPS | ({"registry.yaml": f"applications: {listed}"} if listed else {}))
    assert await agent.status(f"GET appconfig/{path}", await token_with(agent, rules)) == 200


async def test_blocking_reads_notice_whether_a_similar_name_is_listed(agent: Guarded) -> None:
    await apply(agent, SHOPS)
    await agent.ok(APPLY, body=setting("a", "1", "shop-admin"))
    token = await token_with(agent, {"": "read", "shop/": "deny"})

    async def has_status(status: int) -> bool:
        return await agent.status("GET appconfig/shop-admin?index=1&wait=1s", token) == status

    for listed, status in ("", 403), ("shop-admin", 200), ("", 403):
        await apply(agent, SHOPS | {"registry.yaml": f"applications: ['*', {listed}]"})
        await until(partial(has_status, status))


PROGRAMS = {"prometheus/prometheus.yml": "global: {}", "caddy/Caddyfile": ":80"}


@pytest.mark.parametrize(
    "files",
    [PROGRAMS, {"kafka/kafka.properties": "a=1"}, {"loki/loki.yaml": "", "loki/loki-eu.yaml": ""}],
)
@pytest.mark.parametrize("earlier", [{}, {"web/default.yaml": "a: 1"}], ids=["new", "other files"])
async def test_a_file_named_after_its_folder_is_no_sign_of_spring(
    agent: Guarded, files: dict[str, str], earlier: dict[str, str]
) -> None:
    if earlier:
        await apply(agent, earlier)
    refused = await agent.send(APPLY, body={"Files": files})
    assert refused.status_code == 400
    assert all(each in refused.text for each in ("`layout: folders`", "`layout: spring`"))
    await apply(agent, files | {"registry.yaml": "layout: folders"})


@pytest.mark.parametrize("fields", [{}, {"Only": ["web"]}], ids=str)
@pytest.mark.parametrize(
    "sign", [{"web/web.yml": "spring.application.name: web"}, {"web/application.yml": "a: 1"}]
)
async def test_a_released_repository_keeps_springs_layout(
    agent: Guarded, sign: dict[str, str], fields: dict[str, list[str]]
) -> None:
    files = {"web/web.yml": "a: 2"}
    await apply(agent, files | sign, **fields)
    await apply(agent, files, **fields)
    assert await read(agent, "web") == {"a": 2}
    assert await agent.status(APPLY, body={"Files": files, "Repository": "other"}) == 400


@pytest.mark.parametrize("fields", [{}, {"Only": ["caddy"]}], ids=str)
@pytest.mark.parametrize(
    "added",
    [
        PROGRAMS,
        {"shop/shop.yml": "server.port: 1"},
        {"alerts.yml": "groups: []"},
        {"loki/config.yml": "a: 1"},
        {
            "registry.yaml": "files: [{path: a/a.yml, app: a, format: whole}]",
            "a/a.yml": "",
            "loki/config.yml": "a: 1",
        },
    ],
    ids=lambda added: next(iter(added)),
)
async def test_a_released_repository_keeps_the_folder_layout(
    agent: Guarded, added: dict[str, str], fields: dict[str, list[str]]
) -> None:
    await apply(agent, {"caddy/Caddyfile": ":80"}, **fields)
    await apply(agent, added | {"caddy/Caddyfile": ":81"}, **fields)
    assert (await agent.send("GET appconfig/caddy?file=Caddyfile")).text == ":81"
    assert await agent.status("GET appconfig/any-name") == 404


async def test_files_that_rules_have_placed_do_not_show_the_folder_layout(agent: Guarded) -> None:
    files = {"web/web.yml": "a: 1"}
    await apply(agent, files | {"registry.yaml": "files: [{path: web/web.yml, app: web}]"})
    assert await agent.status(APPLY, body={"Files": files}) == 400
    files |= {"registry.yaml": "files: [{path: web/web.yml, app: web, format: whole}]"}
    for text in ("a: 1", "a: 2"):
        await apply(agent, files | {"web/web.yml": text, "ci/jobs.yml": text})
    assert await agent.status("GET appconfig/ci") == 404
