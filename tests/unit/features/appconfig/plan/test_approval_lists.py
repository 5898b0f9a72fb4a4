"""An approval policy that would guard nothing is refused."""

import pytest

from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    report,
    setting,
)

FILES = {f"web/{name}.yaml": f"db: {name}" for name in ("default", "dev", "prod", "eu", "prod12")}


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
