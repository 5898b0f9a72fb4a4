"""A combination that contains a guarded profile is served only if the manifest lists it."""

import pytest

from support.access.guarded import guarded_agent
from support.inputs.release_api import APPLY, apply, read, report, rollback, setting, states
from support.upgrades.open_upgrade import founded_at

FILES = {f"web/{name}.yaml": f"{name}: 1" for name in ("default", "prod", "eu", "dev")}


def policy(approval):
    return {"registry.yaml": f"applications: [web]\nrollout: {{approval: {approval}}}"}


async def approved(agent, files):
    number = (await apply(agent, files, Now=True))["Number"]
    await agent.ok(f"PUT release/approve/{number}", await agent.token(key="approvals/:write"))


async def status_of(agent, profiles, more="&instance=new-1"):
    return await agent.status(f"GET appconfig/web?profile={profiles}{more}")


@pytest.mark.parametrize("more", ["", "&instance=new-1", "&masked", "&instance=a&report=false"])
async def test_an_unapproved_change_reaches_no_reader(agent, more):
    await approved(agent, FILES | policy("[prod]"))
    await apply(agent, FILES | policy("[prod]") | {"web/eu.yaml": "eu: 666"})
    refused = await agent.send(f"GET appconfig/web?profile=prod,eu,kubernetes{more}")
    assert (refused.status_code, '"prod,eu"' in refused.text) == (422, True)
    for profiles in "prod", "prod,kubernetes", "default,prod", "dev,eu", "":
        assert await status_of(agent, profiles, more) == 200


@pytest.mark.parametrize(
    ("approval", "statuses"), [('[prod, "prod,eu"]', [200, 200, 422]), ("true", [200] * 3)]
)
async def test_a_listed_combination_is_served_in_its_order(agent, approval, statuses):
    await approved(agent, FILES | policy(approval))
    asked = "prod,eu", "prod,k8s,eu", "eu,prod"
    assert [await status_of(agent, each) for each in asked] == statuses


@pytest.mark.parametrize(
    ("path", "profiles"),
    [
        ("web/nginx-us.conf", "prod,us"),
        ("_shared/us.yaml", "prod,us"),
        ("web-default.yml", "prod,default"),
    ],
)
async def test_whatever_a_further_profile_selects_needs_the_list(agent, path, profiles):
    files = ({"web-prod.yml": "a: 1"} if path.endswith(".yml") else FILES) | {path: "b: 1"}
    await approved(agent, files | policy("[prod]"))
    assert await status_of(agent, profiles) == 422
    await approved(agent, files | policy(f'[prod, "{profiles}"]'))
    assert await status_of(agent, profiles) == 200
    changed = files | policy(f'[prod, "{profiles}"]') | {path: "b: 2"}
    assert states(await apply(agent, changed)) == {"web": "waiting"}


async def test_a_release_that_would_lock_out_an_instance_is_rejected(agent):
    await apply(agent, FILES)
    await report(agent, "prod,eu,kubernetes")
    (stopped,) = (await apply(agent, FILES | policy("[prod]")))["Stopped"]
    assert 'approval: [prod, "prod,eu"]' in stopped["Reason"]
    files = FILES | policy('[prod, "prod,eu"]')
    await approved(agent, files)
    (stopped,) = (await apply(agent, files | {"web/kubernetes.yaml": "a: 1"}))["Stopped"]
    assert '"prod,eu,kubernetes"]' in stopped["Reason"]
    assert await agent.status(APPLY, body=setting("a", "1", Profile="kubernetes")) == 400
    assert await status_of(agent, "prod,eu,kubernetes") == 200


@pytest.mark.parametrize(
    ("earlier", "state"), [('[prod, "prod,eu"]', "applied"), ("[prod]", "waiting")]
)
async def test_a_rollback_locks_out_no_instance_and_serves_nothing_unapproved(
    agent, earlier, state
):
    await approved(agent, FILES | policy(earlier))
    await approved(
        agent, {"web/default.yaml": "a: 1", "web/prod.yaml": "prod: 2"} | policy("[prod]")
    )
    await report(agent, "prod,eu")
    assert states(await agent.ok(APPLY, body=rollback())) == {"web": state}
    assert ("eu" in await read(agent, "web", "prod,eu")) == (state == "applied")


async def test_the_rule_begins_with_the_first_new_files_after_the_finish():
    files = FILES | policy("[prod]")
    with founded_at(7):
        async with guarded_agent() as agent:
            await approved(agent, files)
            await agent.ok("PUT operator/finish-upgrade?force")
            await agent.ok(APPLY, body=setting("a", "1", Profile="dev"))
            assert [await status_of(agent, "prod,eu", it) for it in ("&instance=a", "")] == [
                200,
                422,
            ]
            await report(agent, "prod,eu")
            assert states(await agent.ok(APPLY, body=setting("b", "1", Profile="eu"))) == {
                "web": "waiting"
            }
            await agent.ok("PUT catalog/deregister", body={"Node": "n1"})
            await apply(agent, files | {"web/dev.yaml": "dev: 2"})
            assert await status_of(agent, "prod,eu") == 422
