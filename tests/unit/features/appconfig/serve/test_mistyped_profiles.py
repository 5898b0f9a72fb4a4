"""A profile that looks like a typo is refused, but never for a running instance."""

from support.access.guarded import guarded_agent
from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    report,
    setting,
    stops,
)
from support.upgrades.open_upgrade import founded_at

FILES = {f"web/{name}.yaml": f"db: {name}" for name in ("default", "dev", "prod", "eu", "prod12")}


async def status_of(agent, profiles):
    return await agent.status(f"GET appconfig/web?profile={profiles}")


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
