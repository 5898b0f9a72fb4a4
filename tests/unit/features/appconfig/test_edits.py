"""Releases that edit some of the served files, as the web UI makes them."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from registry.features.appconfig.files.content import digest_of
from support.access.guarded import Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys

FILES = {
    "registry.yaml": "rollout: {applications: {cart: {bake: 1m}}}",
    "application.yml": "port: 1\n",
    "web.yml": "pool: 1\n",
    "web-eu.yml": "zone: eu\n",  # a profile only because cart has it too
    "cart.yml": "size: 1\n",
    "cart-eu.yml": "zone: eu\n",
}


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    async with guarded_agent(secrets={"key_file": write_keys(tmp_path / "k", new_key())}) as agent:
        await agent.ok("PUT release/apply", body={"Files": FILES})
        yield agent


def edit(new: dict[str, str | None], old: dict[str, str] = FILES, app: str = "web") -> Any:
    before = {path: digest_of(old[path].encode()) if path in old else "" for path in new}
    files = {path: text for path, text in new.items() if text is not None}
    return {"Edit": {"Application": app, "Before": before}, "Files": files}


async def test_an_edit_reaches_those_who_share_the_file(agent: Guarded) -> None:
    for path, changed in [
        ("web.yml", ["web"]),
        ("web.jks", ["web"]),
        ("application.yml", ["cart", "web"]),
        ("application-dev.yml", ["cart", "web"]),
    ]:
        assert (await agent.ok("PUT release/plan", body=edit({path: "a: 2"})))["Changed"] == changed
    common = edit({"application.yml": "port: 2"})
    alone = await agent.ok("PUT release/plan", await agent.token(key="config/web/:read"), common)
    assert "cart" not in str(alone)
    team = await agent.issue(
        'key_prefix "config/" { policy = "read" } key_prefix "config/web/" { policy = "write" }'
    )
    denied = await agent.send("PUT release/apply", team.secret, common)
    assert denied.status_code == 403
    assert "lacks write on config/cart/default/" in denied.text
    await agent.ok("PUT release/apply", team.secret, common | {"Only": ["web"]})
    for path in "cart.yml", "cart.jks", "README.md":
        refused = await agent.send("PUT release/plan", body=edit({path: "a: 1"}, {}))
        assert f"{path} would not be a file of web" in refused.text

    shared = {"_shared/default.yaml": "mail: a"}
    await agent.ok("PUT release/apply", body={"Files": shared})
    await agent.ok(
        "PUT release/apply", body=edit(dict.fromkeys(shared, "mail: b"), shared, "_shared")
    )
    assert await agent.ok("GET appconfig/cart") == {"mail": "b", "port": 1, "size": 1}


async def test_an_edit_is_drift_until_the_directory_has_it(agent: Guarded) -> None:
    async def errors(files: dict[str, str], **more: Any) -> str:
        return str((await agent.ok("PUT release/plan", body={"Files": files} | more))["Errors"])

    secret = {"Application": "web", "Name": "key", "Value": "s", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    second, third = {"web.yml": "pool: 2\n"}, {"web.yml": "pool: 3\n"}
    await agent.ok("PUT release/apply", body=edit({**second}))
    assert await agent.status("PUT release/apply", body=edit({**third})) == 409
    await agent.ok("PUT release/apply", body=edit({**third}, second))
    assert await agent.ok("GET appconfig/web") == {"port": 1, "pool": 3, "key": "s"}
    patch = b64decode((await agent.ok("GET release/patch/web"))["Patch"])
    assert patch.endswith(b"-pool: 1\n+pool: 3\n")
    for number in 1, 2:
        await agent.ok(f"PUT release/purge/{number}")
    assert "original of web.yml is gone" in (await agent.send("GET release/patch/web")).text
    await agent.ok("PUT release/apply", body={"Rollback": 3})
    assert await errors(FILES, Profiles=["eu"]) == "[]"
    await agent.ok("PUT release/apply", body={"Files": FILES, "Profiles": ["eu"]})
    for files in FILES, FILES | third:
        assert "would undo an edit of web.yml" in await errors(files)
    await agent.ok("PUT release/apply", body={"Files": FILES | second})
    assert await errors(FILES) == "[]"


async def test_a_directory_has_to_contain_an_edit_or_drop_it(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=edit({"web.yml": "pool: 2\n"}))
    for text, status in ("pool: 1\n", 409), ("pool: 1\nb: 1\n", 409), ("pool: 2\nb: 1\n", 200):
        body = {"Files": FILES | {"web.yml": text}}
        assert await agent.status("PUT release/apply", body=body) == status
    await release(agent, Rollback=2)  # the edit was committed, so it is no drift again
    fixed = FILES | {"web.yml": "pool: 4\nb: 1\n"}
    await release(agent, Files=fixed, Retry=True)
    await release(agent, **edit({"web.yml": "pool: 5\n"}, fixed))
    await agent.ok("PUT release/apply", body={"Files": FILES, "DropOverrides": True})
    assert (await agent.ok("GET appconfig/web"))["pool"] == 1


async def test_a_shared_file_that_is_edited_for_one_application_is_named(agent: Guarded) -> None:
    team = await agent.token(key="config/web/:write")
    body = edit({"application.yml": "port: 2", "till.json": "{}", "web.yml": "pool: 2"})
    [warning] = (await agent.ok("PUT release/plan", team, body))["Warnings"]
    assert "may read application.yml, till.json too" in warning
    await agent.ok("PUT release/apply", team, body)
    patch = await agent.ok("GET release/patch/web", team)
    assert patch["Shared"] == ["application.yml", "till.json"]
    body = edit({"application.yml": "port: 3", "application-dev.yml": "a: 1"}, app="cart")
    plan = await agent.ok("PUT release/plan", body=body)
    assert plan["Changed"] == ["cart", "web"]
    assert plan["Warnings"] == ["web keeps its own version of application.yml"]


async def test_an_edit_keeps_the_policy_and_a_waiting_release(agent: Guarded) -> None:
    guarded = {"registry.yaml": "rollout: {approval: true, applications: {cart: {bake: 1m}}}"}
    await agent.ok("PUT release/apply", body=edit({**guarded}))
    loosened = await agent.ok("PUT release/plan", body=edit({"registry.yaml": None}, guarded))
    assert loosened["Unapproved"] == ["cart", "web"]
    await agent.ok("PUT release/apply", body={"Rollback": 1})  # to a manifest without the policy
    await agent.ok("PUT release/apply", body=edit({"web.yml": "pool: 2"}))
    other = edit({"web-eu.yml": "zone: x"})
    assert await agent.status("PUT release/apply", body=other) == 409
    await agent.ok("PUT release/approve/4", await agent.token(key="config/:write"))
    assert (await agent.ok("PUT release/plan", body=other))["Unapproved"] == ["web"]


@pytest.mark.parametrize("cover", ["secret", "file"])
async def test_a_rollback_needs_approval_for_a_value_that_was_always_covered(
    agent: Guarded, cover: str
) -> None:
    async def apply(**body: Any) -> Any:
        return (await agent.ok("PUT release/apply", body=body))["State"]

    files = {"registry.yaml": "rollout: {approval: [prod]}", "pay/prod.yaml": "a: 1"}
    await apply(Files=files)
    if cover == "secret":
        await apply(Set=[{"Application": "pay", "Name": "url", "Value": "good", "Secret": True}])
        evil = files | {"pay/prod.yaml": "a: 1\nurl: evil"}
    else:
        await apply(Files=files | {"pay/prod.yaml": "url: good\na: 1"})
        evil = {"_shared/default.yaml": "url: evil"}
    await agent.ok("PUT release/approve/3", await agent.token(key="config/:write"))
    assert await release(agent, Files=evil)
    if cover == "secret":
        assert await apply(Rollback=2, Secrets=True) == "applied"
    assert await apply(Rollback=4 if cover == "secret" else 2) == "running"
    assert "evil" not in str(await agent.ok("GET appconfig/pay?profile=prod"))


async def test_a_rollback_past_approved_changes_of_others_needs_no_approval(agent: Guarded) -> None:
    files = {"registry.yaml": "references: true\nrollout: {approval: true}"}
    good, bad = (files | {"pay/default.yaml": f"url: {it}${{pw:-}}${{b:-}}"} for it in "xy")
    await agent.ok("PUT release/apply", body={"Files": good})
    secret = {"Application": "pay", "Name": "pw", "Value": "s", "Secret": True}
    body = {"Files": bad | {"_shared/default.yaml": "b: z"}, "Set": [secret]}
    await agent.ok("PUT release/apply", body=body)
    await agent.ok("PUT release/approve/3", await agent.token(key="config/:write"))
    await agent.ok("PUT release/apply", body={"Rollback": 2})
    assert (await agent.ok("GET appconfig/pay"))["url"] == "xsz"


def pay(prod: str, approval: str = "") -> dict[str, str]:
    return {"registry.yaml": f"rollout: {{approval: [{approval}]}}", "pay/prod.yaml": prod}


async def release(agent: Guarded, **body: Any) -> bool:
    """Returns whether it needed approval, which it then gets."""
    made = await agent.ok("PUT release/apply", body=body)
    if waits := bool(made["State"] == "running"):
        other = await agent.token(key="config/:write")
        await agent.ok(f"PUT release/approve/{made['Number']}", other)
    return waits


async def test_a_rollback_brings_back_a_stricter_policy(agent: Guarded) -> None:
    await release(agent, Files=pay("a: 1", "prod"))
    for loosening in {"Remove": ["pay"]}, {"Files": pay("a: 1", "eu")}:
        assert await release(agent, **loosening)
        assert not await release(agent, Rollback=2)
        assert await release(agent, Files=pay("a: 2", "prod, eu"), Retry=True)


@pytest.mark.parametrize(("shared", "policy"), [("b: 1", "prod"), ("a: 0", "prod, eu")])
async def test_undoing_the_last_release_needs_no_approval(
    agent: Guarded, shared: str, policy: str
) -> None:
    await release(agent, Files=pay("a: 1", "prod"))
    await release(agent, Files={"_shared/default.yaml": shared})
    assert await release(agent, Files=pay("a: 1\nb: bad", policy))
    assert not await release(agent, Rollback=2)


@pytest.mark.parametrize("policy", ["prod, eu", "a, b, c, prod, eu"])
async def test_two_listed_profiles_are_guarded_together(agent: Guarded, policy: str) -> None:
    files = pay("tls: true", policy) | {"pay/default.yaml": "tls: false"}
    await release(agent, Files=files)
    files |= {"pay/dev.yaml": "tls: true"}
    assert not await release(agent, Files=files)
    assert await release(agent, Files=files | {"pay/eu.yaml": "tls: false"})


async def test_a_directory_does_not_abort_an_edit(agent: Guarded) -> None:
    files = pay("a: 1", "prod")
    await release(agent, Files=files)
    await agent.ok("PUT release/apply", body=edit({"pay/prod.yaml": "a: 2"}, files, "pay"))
    refused = await agent.send("PUT release/apply", body={"Files": files})
    assert "release 3 waits for approval" in refused.text
    for body in {"Files": files, "DropOverrides": True}, {"Rollback": 2}:
        assert (await agent.ok("PUT release/plan", body=body))["Aborts"] == [3]


async def test_only_an_urgent_override_aborts_an_edit(agent: Guarded) -> None:
    files = pay("a: 1", "prod")
    await release(agent, Files=files)
    waiting = edit({"pay/prod.yaml": "a: 2"}, files, "pay")
    await agent.ok("PUT release/apply", body=waiting)
    body = {"Set": [{"Application": "pay", "Profile": "dev", "Name": "d", "Value": "1"}]}
    assert "would undo an edit" in (await agent.send("PUT release/apply", body=body)).text
    await release(agent, **body, Now=True)
    assert await release(agent, **waiting)  # it has not failed, so it needs no Retry


async def test_a_diff_lists_inputs_that_change_no_visible_value(agent: Guarded) -> None:
    def named(name: str, **more: Any) -> dict[str, Any]:
        return {"Application": "pay", "Name": name, **more}

    files = pay("tls: true", "prod") | {"pay/default.yaml": "tls: false", "tax/eu.yaml": "a: 1"}
    await release(agent, Files=files, Set=[named(it, Value="1") for it in ("old", "stays")])
    await release(agent, Files={"tax/eu.yaml": "a: 2"})
    await agent.ok("PUT release/purge/2")  # pay is still served from it
    values = [
        named("tls", Value="false", Instance="pay-1"),
        named("pw", Value="hunter2", Secret=True),
        named("b", Value="x", Application="tax"),
    ]
    await agent.ok("PUT release/apply", body={"Set": values, "Unset": [named("old")]})
    found = await agent.ok("GET release/diff/4", await agent.token(key="config/pay/:read"))
    assert found["Overrides"] == [
        named("tls", Profile="instance pay-1", Action="set", Value=False),
        named("pw", Profile="default", Action="set"),
        named("old", Profile="default", Action="dropped", Value=1),
    ]


async def test_a_diff_shows_a_policy_that_changes_without_its_file(agent: Guarded) -> None:
    for body in {"Files": pay("a: 1")}, {"Files": pay("a: 1", "prod")}, {"Rollback": 2}:
        await release(agent, **body)
    assert await release(agent, Files=pay("a: 1"))
    [file] = (await agent.ok("GET release/diff/5"))["Files"]
    assert file["Meaning"] == "approval: [prod] -> []"


async def test_an_edit_in_another_place_does_not_count(agent: Guarded) -> None:
    conf = "location /admin {\n%s}\nlocation /x {\n%s}\n"
    files = pay("a: 1\nb: 1") | {"pay/n.conf": conf % ("", "")}
    gone = {"pay/eu.yaml": "c: 1", "pay/old.txt": "old"}
    edited = {"pay/prod.yaml": "a: 1", "pay/n.conf": conf % ("deny all;\n", "")}
    await release(agent, Files=files | gone)
    body = edit({**edited, **dict.fromkeys(gone)}, files | gone, "pay")
    await release(agent, **body, AllowDeletes=True)
    for changes, lost in [
        ({"pay/prod.yaml": "", "pay/prod.yml": "a: 1\nb: 1"}, "prod.yaml"),
        ({"pay/default.yaml": "b: 1"}, "prod.yaml"),
        ({"pay/eu.yml": "c: 2"}, "eu.yaml"),
        ({"pay/new.txt": "old"}, "old.txt"),
        ({"pay/n.conf": conf % ("", "deny all;\n")}, "n.conf"),
        ({"pay/n.conf": "# why\n" + conf % ("deny all;\n", "deny all;\n")}, ""),
        ({"pay/dev.yaml": "b: 1"}, ""),
    ]:
        wanted = {path: text for path, text in (files | edited | changes).items() if text}
        errors = (await agent.ok("PUT release/plan", body={"Files": wanted}))["Errors"]
        assert f"an edit of pay/{lost} that" in str(errors) if lost else not errors, changes


async def test_an_edit_is_found_by_its_values(agent: Guarded) -> None:
    files = pay("a:\n  x: 1\ndebug: true\n") | {"pay/x.conf": "one\n"}
    edited = {"pay/prod.yaml": "a:\n  x: 2\n  tls: true\n", "pay/x.conf": "two\n"}
    await release(agent, Files=files)
    await release(agent, **edit({**edited}, files, "pay"))
    await release(agent, Set=[{"Application": "pay", "Name": "a.x", "Value": "3"}])
    for name, text, has_edit in [
        ("prod.yaml", "a: {tls: true, x: 2} # why\nb:\n  x: 1\n", True),
        ("prod.yaml", "a:\n  x: 3\n  tls: true\n", True),  # as in the patch
        ("prod.yaml", "a:\n  x: 4\n  tls: true\n", False),
        ("prod.yaml", "a:\n  x: 2\nb:\n  tls: true\n", False),
        ("prod.yaml", "a:\n  x: 2\n  tls: true\ndebug: true # why\n", False),
        ("x.conf", "two\nmore\n", True),
        ("x.conf", "one\nmore\n", False),
    ]:
        body = {"Files": files | edited | {f"pay/{name}": text}}
        errors = (await agent.ok("PUT release/plan", body=body))["Errors"]
        assert errors == [] if has_edit else "-drop-overrides -app=pay" in errors[0], text
