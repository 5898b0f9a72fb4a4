"""With default settings, a small mistake serves no wrong value, and loses or leaks no secret."""

import shutil
import subprocess

import pytest

from support.access.guarded import guarded_agent
from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    read,
    report,
    resume,
    rollback,
    setting,
    states,
    stops,
)
from support.upgrades.open_upgrade import founded_at

FILES = {f"web/{name}.yaml": f"db: {name}" for name in ("default", "dev", "prod", "eu", "prod12")}


async def status_of(agent, profiles):
    return await agent.status(f"GET appconfig/web?profile={profiles}")


# Mistyped profiles


async def test_a_mistyped_profile_is_refused(agent):
    await apply(agent, FILES)
    for name in "prd", "Prod", "porD", "DEV", "eu,pod", "eu,%20prod", "dev%20":
        assert await status_of(agent, name) == 422, name
    assert "did you mean prod?" in (await agent.send("GET appconfig/web?profile=prd")).text
    assert await agent.status(PLAN, body=setting("db", "x", Profile="prd")) == 400
    for name in "staging", "de", "dv", "pro", "prod2", "prod21", "default":
        assert await status_of(agent, name) == 200, name
    await agent.ok(APPLY, body=setting("db", "x", Profile="staging") | {"Force": True})
    assert await status_of(agent, "stagng") == 422
    await apply(agent, FILES | {"registry.yaml": "profiles: [prd]"})
    assert await status_of(agent, "prd") == 200


async def test_springs_layout_serves_any_profile(agent):
    await apply(agent, {"registry.yaml": "applications: [web]", "application-prod.yml": "a: 1"})
    assert await status_of(agent, "prd") == 200


async def test_profiles_are_refused_from_the_first_new_files_after_the_finish():
    with founded_at(6):
        async with guarded_agent() as agent:
            await apply(agent, files := FILES | {"registry.yaml": "profiles: [us]"})
            await agent.ok("PUT operator/finish-upgrade?force")
            await agent.ok(APPLY, body=setting("a", "1"))
            assert await status_of(agent, "prd") == 200
            await apply(agent, files | {"web/dev.yaml": "db: new"})
            assert await status_of(agent, "prd") == 422


async def test_a_release_that_would_refuse_a_running_instance_is_refused(agent):
    await apply(agent, first := {"web/default.yaml": "a: 1"})
    await report(agent, "prd")
    assert stops(await apply(agent, FILES, Now=True)) == {"web": "invalid"}
    assert await agent.status(PLAN, body=setting("a", "2", Profile="prod")) == 400
    assert not stops(await apply(agent, first | {"web/dev.yaml": "a: 2"}, Now=True))
    assert await status_of(agent, "prd") == 200


# Approval


async def approved(agent, files):
    number = (await apply(agent, files))["Number"]
    await agent.ok(f"PUT release/approve/{number}", await agent.token(key="approvals/:write"))


async def test_approval_must_name_a_profile_that_something_has(vault):
    def files(name, more=""):
        manifest = f"rollout: {{approval: [{name}]}}\n{more}"
        return {"Files": FILES | {"jobs/default.yaml": "", "registry.yaml": manifest}}

    await apply(vault, FILES)
    assert "would guard nothing" in (await vault.send(PLAN, body=files("production"))).text
    await report(vault, "live")
    await vault.ok(
        APPLY, body=setting("key", "1", Profile="vip", Secret=True) | {"Now": True, "Force": True}
    )
    for body in files("prod"), files("live"), files("vip"), files("x", "profiles: [x]"):
        await vault.ok(PLAN, body=body)
    await vault.ok(PLAN, body=files("prod") | {"Only": ["jobs"]})


@pytest.mark.parametrize(
    ("listed", "status"),
    [("", 400), ("['pay*']", 400), ("[pay, 'pay-*']", 400), ("[pay, 'x*']", 200)],
)
async def test_springs_approval_is_refused_if_other_names_get_the_files(agent, listed, status):
    manifest = (
        f"applications: {listed or []}\nrollout: {{applications: {{pay: {{approval: true}}}}}}"
    )
    files = {"registry.yaml": manifest, "application.yml": "", "pay-prod.yml": "price: 1"}
    assert await agent.status(APPLY, body={"Files": files}) == status


# Rolled-back changes

NGINX = "listen {};\nproxy_pass {};\ntimeout {};\n"

#: The path, and its good, rolled-back, merely edited and corrected text.
CHANGES = {
    "a line": ("web/nginx.conf", *(NGINX.format(*it) for it in ("1a1", "1x2", "2x2", "1b2"))),
    "a lost line": ("web/hosts.txt", "a\nb\n", "a\n", "a\nc\n", "a\nb\nc\n"),
    "an item": ("web/prod.yaml", "h: [a]", "h: [a, x]", "h: [c, a, x]", "h: [a, b]"),
    "the order": ("web/prod.yaml", "h: [a, b]", "h: [b, a]", "h: [b, c, a]", "h: [a, b, c]"),
    "a field": (
        "web/prod.yaml",
        *(f"h: [{{u: {u}, n: {n}}}]" for u, n in ("a1", "x1", "x2", "b1")),
    ),
    "a text": ("web/prod.yaml", 't: "a\\nb"', 't: "x\\nb"', 't: "x\\nc"', 't: "y\\nb"'),
    "properties": ("web/prod.properties", "h[0]=a", "h[0]=x", "h[0]=c\nh[1]=x", "h[0]=b"),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES.keys())
async def test_an_edit_beside_a_rolled_back_change_is_no_correction(agent, change):
    path, *texts = change
    good, bad, edited, corrected = ({"web/default.yaml": "a: 1", path: each} for each in texts)
    await apply(agent, good)
    await apply(agent, bad)
    await agent.ok(APPLY, body=rollback())
    await apply(agent, edited)
    assert await agent.status(APPLY, body=resume()) == 409
    await apply(agent, corrected)
    assert states(await agent.ok(APPLY, body=resume())) == {"web": "applied"}


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
async def test_a_repeated_ci_job_releases_no_overtaken_commit(vault, release, tmp_path):
    root = tmp_path / "config"
    (root / "web").mkdir(parents=True)

    def git(words):
        person = "-c", "user.name=a", "-c", "user.email=a@example.com"
        subprocess.run(["git", "-C", root, *person, *words.split()], check=True)

    async def job(*flags):
        return await release("apply", str(root), "-m=job", *flags)

    git("init")
    for price in 100, 1, 120:
        (root / "web/default.yaml").write_text(f"price: {price}")
        git("add .")
        git("commit --no-gpg-sign -m price")
        assert [(await job()).status for _ in range(2)] == [0, 0]
    git("checkout HEAD~1")
    done = await job()
    assert (done.status, "rollback web -to=2" in done.text, "-force" in done.text) == (
        4,
        True,
        True,
    )
    assert await read(vault, "web") == {"price": 120}
    assert (await job("-force")).status == 0
    git("checkout -")
    git("revert --no-gpg-sign --no-edit HEAD")
    assert (await job()).status == 0


# Removals


@pytest.mark.parametrize("has", ["secrets", "instances"])
async def test_an_application_in_use_is_removed_only_by_name_and_force(vault, release, has):
    kept = {"jobs/default.yaml": "a: 1"}
    await apply(vault, FILES | kept | {"idle/default.yaml": "a: 1"}, Repository="shop")
    if has == "secrets":
        await vault.ok(APPLY, body=setting("key", "1", Secret=True))
    else:
        await vault.register("n1", "web")
    done = await release("remove", "shop")
    assert (done.status, f"web has {has}" in done.text) == (1, True)
    for fields in {}, {"Force": True}, {"Only": ["web"]}:
        answer = await apply(vault, kept, Repository="shop", Prune=True, **fields)
        assert stops(answer) == {"web": "invalid"}
    assert [await vault.status(f"GET appconfig/{it}") for it in ("web", "idle")] == [200, 404]
    await apply(vault, kept, Repository="shop", Prune=True, Only=["web"], Force=True)
    assert await vault.status("GET appconfig/web") == 404


async def test_good_files_can_be_applied_after_a_removal(vault):
    await apply(vault, FILES)
    await report(vault, "prod")
    secret = setting("key", "1", Secret=True) | {"Rollout": {"Grace": "1ms", "Timeout": "1ms"}}
    await vault.ok(APPLY, body=secret)
    await vault.until("release/rollout/web", lambda it: it["State"] == "unconfirmed")
    await vault.ok("PUT catalog/deregister", body={"Node": "n1"})
    await vault.ok(APPLY, body={"Remove": "default"})
    assert states(await apply(vault, FILES)) == {"web": "applied"}


# Files of a profile


async def test_a_profile_of_another_folder_guards_a_files_variant(agent):
    names = "nginx.conf", "nginx-prod.conf", "prod/nginx.conf", "nginx-old.conf", "why-prod.txt"
    files = {f"web/{name}": name for name in names}
    await apply(agent, files | {"web/default.yaml": "", "jobs/prod.yaml": "a: 1"})
    dev = await agent.token(key="config/web/default/:read config/web/profile/dev/:read")
    prod = await agent.token(key="config/web/default/:read config/web/profile/prod/:read")
    for token, wanted in (dev, [200, 403, 403, 200, 200]), (prod, [200] * 5):
        assert [await agent.status(f"GET appconfig/web?file={it}", token) for it in names] == wanted
