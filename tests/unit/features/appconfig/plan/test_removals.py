"""An application that is in use is not removed by accident."""

import pytest

from support.inputs.release_api import (
    APPLY,
    apply,
    report,
    setting,
    states,
    stops,
)

FILES = {f"web/{name}.yaml": f"db: {name}" for name in ("default", "dev", "prod", "eu", "prod12")}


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
