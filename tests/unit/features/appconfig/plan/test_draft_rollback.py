"""`rollback` and `promote` touch only the releases that they name or list."""

import asyncio
from contextlib import nullcontext

import pytest

from support.access.guarded import ROOT, guarded_agent
from support.inputs.release_api import APPLY, PLAN, apply, follow, read, rollback, setting
from support.upgrades.open_upgrade import founded_at

FILES = {
    "registry.yaml": "layout: folders\nrollout: {approval: [prod]}",
    "web/prod.yaml": "a: 1",
    "web/dev.yaml": "a: 1",
}


async def standings(agent):
    stored = await agent.ok("GET release/list")
    return {each["Number"]: each["Applications"][0] for each in stored}


async def waiting(agent):
    return sorted(it for it, own in (await standings(agent)).items() if own["State"] == "waiting")


async def prepare(agent):
    """Release 2 serves a bad value to dev. Releases 3 and 4 wait for approval."""
    approver = await agent.token(key="=approvals/web:write")
    await apply(agent, FILES)
    await agent.ok("PUT release/approve/1", approver)
    await agent.ok(APPLY, body=setting("a", "666", Profile="dev"))
    for name in "bc":
        await agent.ok(APPLY, body=setting(name, "1", Profile="prod"))
    return approver


async def test_while_releases_wait_a_rollback_must_name_one(vault, release):
    await prepare(vault)
    done = await release("rollback", "web")
    assert done.status == 1
    assert all(f"`registry release rollback web -release={it}`" in done.text for it in (2, 3, 4))
    assert await vault.status(APPLY, body=rollback()) == 409
    assert await waiting(vault) == [3, 4]


@pytest.mark.parametrize(("rejected", "other"), [(3, 4), (4, 3)])
async def test_a_rejection_leaves_the_other_releases(vault, release, rejected, other):
    approver = await prepare(vault)
    done = await release("rollback", "web", f"-release={rejected}")
    assert (done.status, "was rejected" in done.text) == (0, True)
    assert (await waiting(vault), await read(vault, "web", "dev")) == ([other], {"a": 666})
    assert "Rejected by:" in (await release("show", str(rejected))).text
    assert "rejected (web)" in (await release("list")).text
    await vault.ok(f"PUT release/approve/{other}", approver)
    await vault.until("appconfig/web?profile=prod", lambda it: len(it) == 2)
    assert "Approved by:" in (await release("show", str(other))).text


async def test_an_approver_may_reject_but_not_roll_back(vault, release):
    approver = await prepare(vault)
    stranger = await vault.token(key="=approvals/shop:write")
    assert await vault.status(APPLY, stranger, rollback(Release=3)) == 403
    for body in rollback(Release=2), rollback(To=1), rollback(To=2), setting("a", "2"):
        assert await vault.status(APPLY, approver, body) == 403
        assert await vault.status(PLAN, approver, body) == 403
    for body in {"Resume": "web"}, {"Remove": "absent"}, {"Files": {"registry.yaml": "["}}:
        assert await vault.status(APPLY, approver, body) == 403
    for body in rollback(), rollback(Release=3):
        plan = await vault.ok(PLAN, approver, body)
        assert not any(plan[part] for part in ("Changes", "Overrides", "Files"))
    done = await release("rollback", "web", "-release=4", f"-token={approver}")
    assert (done.status, "was rejected" in done.text) == (0, True), done.text
    assert (await waiting(vault), await read(vault, "web", "dev")) == ([3], {"a": 666})


@pytest.mark.parametrize("flag", ["-release=2", "-release=current", "-to=1"])
async def test_the_served_release_is_undone_beside_waiting_releases(vault, release, flag):
    approver = await prepare(vault)
    assert (await release("rollback", "web", flag)).status == 0
    assert (await waiting(vault), await read(vault, "web", "dev")) == ([3, 4], {"a": 1})
    assert (await release("rollback", "web", "-release=2")).status == 1
    await vault.ok("PUT release/approve/3", approver)
    await vault.until("appconfig/web?profile=prod", lambda it: "b" in it)
    assert await read(vault, "web", "dev") == {"a": 1}


async def test_a_return_to_the_served_release_ends_all_that_wait(vault, release):
    await prepare(vault)
    done = await release("rollback", "web", "-to=2")
    assert done.text.startswith("This undoes release 4 of web, and also ends release 3.")
    assert all([(await standings(vault))[each]["RejectedBy"] for each in (3, 4)])
    assert (done.status, await waiting(vault)) == (0, [])


async def test_waiting_files_that_build_on_undone_files_are_listed(vault, release):
    await prepare(vault)
    await apply(vault, bad := FILES | {"web/dev.yaml": "a: 1\nz: 666"})
    await apply(vault, bad | {"web/prod.yaml": "a: 2"})
    done = await release("rollback", "web", "-release=5")
    assert done.text.startswith("This undoes release 5 of web, and also ends release 6.")
    assert await waiting(vault) == [3, 4]


async def test_the_base_of_a_plan_chooses_the_release_that_the_console_shows(vault):
    await prepare(vault)
    shown = (await vault.ok("GET release/rollout/web"))["Release"]
    plan = await vault.ok(PLAN, body=rollback())
    await vault.ok(APPLY, body=rollback() | {"Base": plan["Base"]})
    assert await waiting(vault) == list({3, 4} - {shown})


@pytest.mark.parametrize(
    ("named", "text", "value"),
    [
        ("3", "release 3 of web, and also ends release 4.", 666),
        ("4", "release 4 of web, and also ends release 3.", 666),
        ("2", "release 2 of web, and also ends releases 3, 4.", 1),
        ("current", "release 2 of web, and also ends releases 3, 4.", 1),
    ],
)
async def test_each_choice_works_during_an_open_upgrade(capsys, named, text, value):
    with founded_at(6):
        async with guarded_agent() as agent:
            await prepare(agent)
            assert (
                await agent.run_command(ROOT, "release rollback", "web", f"-release={named}") == 0
            )
            assert capsys.readouterr().out.startswith(f"This undoes {text}")
            assert (await waiting(agent), await read(agent, "web", "dev")) == ([], {"a": value})


@pytest.mark.parametrize("is_finished", [True, False])
async def test_a_release_that_has_joined_is_neither_undone_nor_promoted(is_finished, capsys):
    with nullcontext() if is_finished else founded_at(6):
        async with guarded_agent() as agent:
            await apply(agent, {"web/default.yaml": "a: 1"})
            await follow(agent, "web")
            await agent.ok(APPLY, body=setting("a", "2"))
            plan = await agent.ok(PLAN, body=rollback())
            await agent.ok(APPLY, body=setting("b", "3"))
            assert await agent.status(APPLY, body=rollback() | {"Base": plan["Base"]}) == 409
            assert await agent.status("PUT release/promote/web?release=2") == 409
            for name in "rollback", "promote":
                assert await agent.run_command(ROOT, f"release {name}", "web", "-release=2") == 1
            assert await agent.run_command(ROOT, "release promote", "web", "-release=3") == 0
            assert "Release 3 includes release 2." in capsys.readouterr().out
            assert await read(agent, "web") == {"a": 2, "b": 3}


async def test_a_rollback_waits_for_the_instances(vault, release):
    await apply(vault, {"web/default.yaml": "a: 1"})
    await vault.ok(APPLY, body=setting("a", "2"))

    async def runs(node, number):
        body = {"Instance": "web", "Node": node, "Release": number}
        await vault.ok("PUT appconfig/web/running", body=body)

    for node in "n1", "n2":
        await vault.register(node, "web")
        await runs(node, 2)
    await vault.until("release/status/web", lambda it: all(map(_has_release, it["Instances"])))
    restarted = []

    async def restart(node):
        path = f"appconfig/web?instance=web&node={node}&report=false"
        await vault.until(path, lambda it: it == {"a": 1})
        restarted.append(node)
        await runs(node, 3)

    async with asyncio.TaskGroup() as group:
        for node in "n1", "n2":
            group.create_task(restart(node))
        done = await release("rollback", "web")
        assert (done.status, len(restarted)) == (0, 2)


async def test_an_instance_that_does_not_go_back_is_no_success(vault, release):
    files = {"web/default.yaml": "a: 1", "registry.yaml": "rollout: {grace: 1ms}"}
    await apply(vault, files)
    await vault.ok(APPLY, body=setting("a", "2"))
    await vault.register("n1", "web")
    await vault.ok(
        "PUT appconfig/web/running", body={"Instance": "web", "Node": "n1", "Release": 2}
    )
    await vault.until("release/status/web", lambda it: _has_release(it["Instances"][0]))
    done = await release("rollback", "web")
    assert (done.status, "Success" in done.text, "not gone back" in done.text) == (4, False, True)


def _has_release(instance):
    return instance.get("Release")


async def test_a_waiting_release_that_a_revert_ends_is_rejected(vault, release, tmp_path):
    await apply(vault, FILES)
    await vault.ok("PUT release/approve/1", await vault.token(key="=approvals/web:write"))
    await apply(vault, FILES | {"web/prod.yaml": "a: 2"})
    await release("export", "1", str(served := tmp_path / "served"))
    done = await release("apply", str(served), "-m=Revert")
    assert (done.status, "was rejected" in done.text) == (0, True)
    assert "rejected (web)" in (await release("list")).text


@pytest.mark.parametrize("number", [3, 4])
async def test_promote_does_not_call_a_waiting_release_running(vault, release, number):
    await prepare(vault)
    done = await release("promote", "web", f"-release={number}")
    assert (done.status, "needs approval" in done.text) == (1, True)


async def test_a_rollback_of_a_mistyped_application_says_so(vault, release):
    await apply(vault, {"web/default.yaml": "a: 1"})
    assert "there is no application wbe" in (await release("rollback", "wbe")).text
    assert "web has no earlier release" in (await release("rollback", "web")).text
