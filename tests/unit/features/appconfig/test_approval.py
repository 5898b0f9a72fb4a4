"""Which releases need approval. The oracle is what readers are served."""

from __future__ import annotations

import random
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.cli.command import Invocation
from registry.cli.release import making
from registry.features.appconfig.files.content import digest_of
from registry.features.appconfig.releases import rolling
from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys
from support.runs.campaign import size

APPLY, PLAN = "PUT release/apply", "PUT release/plan"
POLICY = "rollout: {approval: [prod, us]}\n"
FOLDERS = {"registry.yaml": POLICY, "pay/default.yaml": "a: 0", "pay/prod.yaml": "a: 1"}
SPRING = {
    "registry.yaml": POLICY + "profiles: [prod, us, eu, dev, db, live]\n",
    "application.yml": "spring.profiles.group: {prod: db, live: prod}",
    "pay.yml": "a: 0",
    "pay-prod.yml": "a: 1",
    "pay-us.yml": "b: 1",
}
ONLY_IF = "\n---\nspring.config.activate.on-profile: "


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        yield agent


async def report(agent: Guarded, *profiles: str) -> None:
    await agent.register(node := "-".join(profiles), "pay")
    body = {"Instance": "pay", "Node": node, "Profiles": profiles, "Release": 1}
    await agent.ok("PUT appconfig/pay/running", body=body)
    await agent.until(
        "release/status/pay",
        lambda it: list(profiles) in (row.get("Profiles") for row in it["Instances"]),
    )


def changed_files(rng: random.Random, files: dict[str, str]) -> dict[str, str]:
    """There are few names and values, so that they often mask each other."""
    profile = rng.choice(["default", "prod", "us", "eu", "eu", "dev", "db", "live"])
    owner, text = rng.choice(["pay", "pay", "_shared"]), f"{rng.choice('aab')}: {rng.randrange(2)}"
    path, whole = f"{owner}/{profile}.yaml", f"{owner}/{profile}/x.conf"
    first = SPRING if "application.yml" in files else FOLDERS
    if first is SPRING:
        path, whole = (
            it.replace("-default", "") for it in (f"pay-{profile}.yml", f"x-{profile}.conf")
        )
        condition = rng.choice(["prod", "!prod", "!dev", "eu & db", "us & prod", "dev | us"])
        text += rng.choice(["", f"{ONLY_IF}'{condition}'\na: {rng.randrange(3)}"])
    setting = rng.choice(["", "known_profiles_only: true", "references: true"])
    gone = rng.choice([path, *sorted(files.keys() - {"registry.yaml", "application.yml"})])
    return rng.choice(
        [
            *[files | {path: text}] * 3,
            files | {path: files.get(path, "") + " # why"},
            files | {path: "b: ${a}"},
            files | {whole: text},
            files | {"registry.yaml": first["registry.yaml"] + setting},
            {name: it for name, it in files.items() if name != gone},
        ]
    )


def assignment(rng: random.Random) -> dict[str, Any]:
    profile = rng.choice(["", "prod", "eu", "dev", "db"])
    scope = rng.choice([{"Instance": "i"}, {"Profile": profile}])
    return scope | {
        "Application": rng.choice(["pay", "pay", "_shared"]),
        "Name": rng.choice("aab"),
        "Value": rng.choice(["0", "0", "1", None]),
        "Secret": rng.random() < 0.1,
    }


async def served(agent: Guarded, *more: str) -> dict[str, object]:
    """What the readers of the listed profiles get, without comments.

    `eu` alone shows what `eu,prod` gets once an approved release removes the masks of `prod`.
    """
    combined = "prod", "us", "prod,us", "us,prod"
    queries = [it + rest for it in combined for rest in ("", "&instance=i", "&file=x.conf")]
    found: dict[str, object] = {}
    for query in (*queries, "eu", "eu,prod", "prod,eu", "prod,eu&file=x.conf", *more):
        answer = await agent.send(f"GET appconfig/pay?report=false&profile={query}")
        found[query] = re.sub(" #.*", "", answer.text) if answer.is_success else answer.status_code
    return found


@pytest.mark.parametrize("seed", range(size(2, 200)))
async def test_nothing_changes_for_listed_profiles_without_approval(
    agent: Guarded, seed: int
) -> None:
    rng, approver = random.Random(seed), await agent.token(key="config/:write")
    by_path = [f"prod&file={name}.yaml" for name in ("default", "prod", "_shared/us")]
    files, more = (SPRING, ["live"]) if seed % 2 else (FOLDERS, by_path)
    await agent.ok(APPLY, body={"Files": files})
    await report(agent, *(("eu", "prod") if seed % 4 < 2 else ("prod", "eu")))
    history, before = {1: files}, await served(agent, *more)
    for _ in range(25):
        upload = {"Files": changed_files(rng, files), "AllowDeletes": True, "Retry": True}
        others = {"Set": [assignment(rng)]}, {"Rollback": rng.choice(list(history))}
        [body] = rng.choices(list[Any]([upload, *others]), [6, 3, 1])
        answer = await agent.send(APPLY, body=body | {"Now": True})
        print(body, answer.text[:200])
        assert answer.status_code < 500
        if not (answer.is_success and answer.json()):
            continue
        number = answer.json()["Number"]
        if waits := answer.json()["State"] == "running":
            verb = rng.choice(["approve", "abort"])
            await agent.ok(f"PUT release/{verb}/{number}", approver)
            if verb == "abort":
                continue
        after = await served(agent, *more)
        if not (waits or "Rollback" in body):
            assert after == before
        files = history[number] = body.get("Files") or history.get(body.get("Rollback"), files)
        before = after
    assert len(history) > 3


async def needs_approval(agent: Guarded, files: dict[str, str], **more: Any) -> bool:
    return bool((await agent.ok(PLAN, body={"Files": files} | more))["Unapproved"])


async def test_masked_values_and_settings_count(agent: Guarded) -> None:
    files = FOLDERS | {"pay/us.yaml": "a: 1", "pay/eu.yaml": "a: 1"}
    await agent.ok(APPLY, body={"Files": files})
    await report(agent, "eu", "prod")
    await report(agent, "eu", "dev")
    override = {"Application": "pay", "Instance": "i", "Name": "a", "Value": "0"}
    assert await needs_approval(agent, files, Set=[override])
    for path, text, counts in [
        ("pay/default.yaml", "a: 2", True),
        ("_shared/prod.yaml", "a: 2", True),
        ("pay/schema.json", "{}", True),
        ("pay/eu.yaml", "b: 2", True),
        ("registry.yaml", POLICY + "known_profiles_only: true", True),
        ("registry.yaml", "rollout: {approval: [prod, us], bake: 1ms}", True),
        ("registry.yaml", "rollout: {approval: true}", False),
        ("pay/prod.yaml", "# why\na: 1", False),
        ("pay/eu.yaml", "a: 2", True),
        ("pay/dev/x.conf", "x", False),
        ("_shared/dev.yaml", "b: 2", False),
    ]:
        assert await needs_approval(agent, files | {path: text}) == counts, (path, text)


async def test_conditions_and_groups_count(agent: Guarded) -> None:
    await agent.ok(APPLY, body={"Files": SPRING})
    free = "dev", "!prod & !us & !live"
    for condition in (*free, "db", "live", "eu & db", "!prod"):
        files = SPRING | {"pay.yml": f"a: 0{ONLY_IF}'{condition}'\na: 0"}
        assert await needs_approval(agent, files) == (condition not in free), condition


async def test_a_reported_combination_counts_if_it_is_lost_or_not_compared(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = FOLDERS | {"registry.yaml": POLICY + "known_profiles_only: true"}
    await agent.ok(APPLY, body={"Files": files | {"pay/eu.yaml": "a: 1"}})
    await report(agent, "prod", "eu")
    assert await needs_approval(agent, files)
    monkeypatch.setattr(rolling, "VARIANTS_MAX", 0)
    assert await needs_approval(agent, files | {"pay/eu.yaml": "a: 2"})


async def test_a_combined_profile_is_named_and_rolled_back_freely(agent: Guarded) -> None:
    files = FOLDERS | {"pay/eu.yaml": "a: good"}
    for each in files | {"pay/eu.yaml": "a: evil"}, files, files | {"pay/default.yaml": "a: bad"}:
        await agent.ok(APPLY, body={"Files": each})
    await agent.ok("PUT release/approve/3", await agent.token(key="config/:write"))
    await report(agent, "eu", "prod")
    for body, waits, warns in [
        ({"Rollback": 1}, False, False),
        ({"Rollback": 2}, False, False),
        (
            {"Set": [{"Application": "pay", "Profile": "dev", "Name": "a", "Value": "1"}]},
            False,
            True,
        ),
        ({"Files": files | {"registry.yaml": "rollout: {approval: [prod, us, eu]}"}}, True, False),
    ]:
        plan = await agent.ok(PLAN, body=body)
        assert (bool(plan["Unapproved"]), "combine eu" in str(plan["Warnings"])) == (waits, warns)


def setting(app: str, profile: str, **more: Any) -> dict[str, Any]:
    value = {"Application": app, "Profile": profile, "Name": "x", "Value": "1"}
    return {"Set": [value | more], "Now": True}


async def released(agent: Guarded, body: dict[str, Any]) -> None:
    if (it := await agent.ok(APPLY, body=body))["State"] == "running":
        await agent.ok(
            f"PUT release/approve/{it['Number']}", await agent.token(key="config/:write")
        )


@pytest.mark.parametrize("profile", ["dev", "prod"])
async def test_no_report_decides_whether_a_rollback_waits(agent: Guarded, profile: str) -> None:
    """The rollback unmasks a value of `profile`, and returns to a time before `us` was listed."""
    await released(agent, {"Files": FOLDERS | {"registry.yaml": "rollout: {approval: [prod]}"}})
    await released(agent, {"Files": FOLDERS | {"pay/prod.yaml": "a: 1\nx: bad"}})
    await released(agent, setting("pay", "dev", Name="z"))
    await released(agent, setting("_shared", profile, Secret=True))
    for profiles in ("prod",), ("prod", "dev"), ("us", "dev"):
        await report(agent, *profiles)
        plan = await agent.ok(PLAN, body={"Rollback": 1})
        assert bool(plan["Unapproved"]) == (profile == "prod"), profiles


@pytest.mark.parametrize(
    ("app", "profile", "text"),
    [
        ("pay", "db", "read-secret on config/pay/profile/db/"),
        ("pay", "us", "read-secret on config/pay/profile/us/"),
        ("_shared", "", "read-secret on config/_shared/default/"),
        ("_shared", "prod", "pay (live) does not get _shared (prod)"),
        ("_shared", "eu", "read-secret on config/_shared/profile/eu/"),
        ("pay", "dev", ""),
    ],
)
async def test_author_and_approver_are_warned(
    agent: Guarded, app: str, profile: str, text: str
) -> None:
    await released(agent, {"Files": SPRING | {"pay-dev.yml": "a: 2"}})
    await report(agent, "us")
    plan = await agent.ok(PLAN, body=(body := setting(app, profile, Secret=True)))
    await agent.ok(APPLY, body=body)
    for found in plan, await agent.ok("GET release/diff/2"):
        assert text in str(found["Warnings"]) if text else not found["Warnings"]


async def test_the_commands_advise_an_approver(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    await released(agent, {"Files": SPRING | {"web.yml": "a: 0"}})
    both = [setting(app, "db", Secret=True)["Set"][0] for app in ("pay", "web")]
    await agent.ok(APPLY, body={"Set": both})
    token = await agent.token(key="config/pay/:write")
    for verb, text in ("diff", "read-secret"), ("approve", "to pay (-app)"):
        await agent.run_command(token, f"release {verb}", "2")
        assert text in capsys.readouterr().err


@pytest.mark.parametrize(("profile", "state"), [("dev", "applied"), ("us", "running")])
async def test_a_forced_rollback_waits_if_reads_of_a_listed_profile_would_fail(
    agent: Guarded, profile: str, state: str
) -> None:
    files = FOLDERS | {"registry.yaml": POLICY + "references: true"}
    own, shared = f"pay/{profile}.yaml", f"_shared/{profile}.yaml"
    for more in {own: "b: ${h}", shared: "h: 1\ni: 1"}, {own: "b: 1", shared: "i: 1"}:
        await released(agent, {"Files": files | more})
    body = {"Rollback": 1, "Only": ["pay"]}
    assert "rollback -force" in (await agent.send(APPLY, body=body)).text
    await report(agent, "prod", "dev")
    assert "combine dev" in str((await agent.ok(PLAN, body=body))["Warnings"])
    assert (await agent.ok(APPLY, body=body | {"Force": True}))["State"] == state


async def test_a_release_after_its_plan_does_not_stop_a_rollback(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interfere(call: Invocation, plan: object) -> None:
        call.client.put("/v1/release/apply", json_body=setting("pay", "dev"))

    for body in {"Files": FOLDERS}, setting("pay", "prod"):
        await released(agent, body)
    monkeypatch.setattr(making, "_review", interfere)
    token = await agent.token(key="config/:write")
    assert await agent.run_command(token, "release rollback", "1") == 0
    assert await agent.ok("GET appconfig/pay?profile=prod") == {"a": 1}


@pytest.mark.parametrize("path", ["ca.pem", "prod.yaml", "optional.conf"])
async def test_no_file_of_an_unlisted_profile_is_served_to_a_listed_one(
    agent: Guarded, path: str
) -> None:
    await released(agent, {"Files": {"_shared/ca.pem": "good"}})
    await released(agent, {"Files": FOLDERS})
    before = await served(agent, query := f"prod&file={path}")
    rule = f"layout: folders\nfiles: [{{path: {path}, app: pay, profile: dev, format: yaml}}]"
    await agent.ok(APPLY, body={"Files": FOLDERS | {"registry.yaml": POLICY + rule, path: "e: 1"}})
    assert await served(agent, query) == before
    assert (await agent.send(f"GET appconfig/pay?profile=dev&file={path}")).text == "e: 1"


async def test_the_policy_of_others_hides_no_file(agent: Guarded) -> None:
    for files in {"web/prod.yaml": "a: 1"}, FOLDERS | {"_shared/default.yaml": "s: 1"}:
        await released(agent, {"Files": files})
    assert (await agent.send("GET appconfig/web?file=prod.yaml")).text == "a: 1"


async def test_a_combination_that_breaks_is_named(agent: Guarded) -> None:
    files = FOLDERS | {"registry.yaml": POLICY + "references: true", "pay/us.yaml": "h: 1"}
    await released(agent, {"Files": files})
    await report(agent, "prod", "us")
    body = {"Files": files | {"pay/prod.yaml": "h: {a: 1}\na: ${h.a}"}}
    plan = await agent.ok(PLAN, body=body)
    await agent.ok(APPLY, body=body)
    for found in plan, await agent.ok("GET release/diff/2"):
        assert "pay (prod,us) will fail" in str(found["Warnings"])


async def test_a_diff_without_shared_calls_no_reference_broken(agent: Guarded) -> None:
    files = FOLDERS | {"registry.yaml": POLICY + "references: true"}
    await released(agent, {"Files": files | {"_shared/default.yaml": "h: 1"}})
    await report(agent, "prod", "us")
    await released(agent, {"Files": files | {"pay/prod.yaml": "a: ${h}"}})
    assert not (await agent.ok("GET release/diff/2"))["Warnings"]


async def test_an_approver_sees_what_covers_a_value(agent: Guarded) -> None:
    for body in {"Files": SPRING}, setting("pay", "db"), setting("pay", "prod", Value="2"):
        await released(agent, body)
    assert "takes precedence" in str((await agent.ok("GET release/diff/3"))["Warnings"])


async def test_set_names_what_covers_its_value(agent: Guarded) -> None:
    await released(agent, {"Files": SPRING})
    await released(agent, setting("pay", "db", Secret=True))
    for body, pattern in [
        (setting("pay", "prod", Secret=True), r"x in pay \(prod\): secret \w+ of pay \(db\)"),
        (setting("_shared", "us", Name="b", Secret=True), r"b in pay \(us\): pay-us.yml"),
        (setting("pay", "db", Secret=True), "^$"),
        (setting("pay", "prod", Name="a"), "^$"),
    ]:
        assert re.search(pattern, "".join((await agent.ok(PLAN, body=body))["Warnings"]))


async def test_an_override_of_an_included_profile_counts(agent: Guarded) -> None:
    files = SPRING | {"application.yml": "spring.profiles.include: db"}
    await agent.ok(APPLY, body={"Files": files})
    override = {"Application": "pay", "Profile": "db", "Name": "a", "Value": "2"}
    assert await needs_approval(agent, files, Set=[override])


async def test_an_approved_edit_stays_paused_and_is_then_free_from_git(
    agent: Guarded, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "only to later releases" in str(await agent.ok(PLAN, body={"Files": FOLDERS}))
    await agent.ok(APPLY, body={"Files": FOLDERS})
    new = {"pay/prod.yaml": "a: 2", "pay/a.conf": "x"}
    edit = {"Application": "pay", "Before": {"pay/prod.yaml": digest_of(b"a: 1"), "pay/a.conf": ""}}
    await agent.ok(APPLY, body={"Files": new, "Edit": edit})
    for verb in "pause", "resume", "pause":
        await agent.ok(f"PUT release/{verb}/2")
    await agent.run_command(await agent.token(key="config/:write"), "release approve", "2")
    assert await agent.ok("GET appconfig/pay?profile=prod") == {"a": 1}
    assert "It is paused until `registry release resume 2`" in capsys.readouterr().out
    await agent.ok("PUT release/resume/2")
    assert await agent.ok("GET appconfig/pay?profile=prod") == {"a": 2}
    assert (await agent.ok(APPLY, body={"Files": FOLDERS | new}))["State"] == "applied"
