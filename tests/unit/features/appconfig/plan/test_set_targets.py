"""`set` writes only to an application and a profile that something already has."""

import pytest

from support.inputs.release_api import APPLY, PLAN, apply, read, report, setting

FOLDERS = {"billing/default.yaml": "a: 1", "billing/dev.yaml": "", "jobs/production.yaml": "a: 1"}
SPRING = {"application.yml": "a: 1", "billing-dev.yml": "a: 2"}


def secret(app="billing", **fields):
    return setting("password", "new", app, Secret=True, **fields) | {"Now": True}


@pytest.mark.parametrize("files", [FOLDERS, SPRING], ids=["folders", "spring"])
async def test_an_unknown_application_is_refused(vault, files):
    await apply(vault, files)
    for name in "biling", "Billing", "billing2", "billings":
        refused = await vault.send(APPLY, body=secret(name))
        assert refused.status_code == 400
        assert "did you mean billing?" in refused.text
    assert await vault.status(APPLY, body=secret("mail")) == 400
    await vault.ok(APPLY, body=secret())


@pytest.mark.parametrize("files", [FOLDERS, SPRING], ids=["folders", "spring"])
async def test_an_unknown_profile_is_refused(vault, files):
    await apply(vault, files)
    await report(vault, "prod", "billing")
    refused = await vault.send(APPLY, body=secret(Profile="production"))
    assert refused.status_code == 400
    assert "Its profiles are dev, prod" in refused.text
    refused = await vault.send(APPLY, body=setting("a", "5", "billing", Profile="prd"))
    assert "did you mean prod?" in refused.text
    await vault.ok(APPLY, body=secret(Profile="prod"))
    assert (await read(vault, "billing", "prod"))["password"] == "new"


@pytest.mark.parametrize(
    "files",
    [
        FOLDERS | {"billing/live.yaml": ""},
        FOLDERS | {"_shared/live.yaml": "a: 2"},
        FOLDERS | {"billing/nginx.conf": "a", "billing/nginx-live.conf": "b"},
        FOLDERS | {"registry.yaml": "profiles: [live]"},
        SPRING | {"registry.yaml": "profiles: [live]"},
        SPRING | {"application.yml": "spring.profiles.group.prod: [live]"},
    ],
    ids=["empty", "shared", "variant", "manifest", "spring's manifest", "group"],
)
async def test_a_profile_of_the_files_is_accepted(vault, files):
    await apply(vault, files)
    await vault.ok(APPLY, body=secret(Profile="live"))


async def test_files_that_wait_for_approval_have_their_profiles(vault):
    await apply(vault, FOLDERS | {"registry.yaml": "rollout: {approval: true}"})
    await apply(
        vault, FOLDERS | {"registry.yaml": "rollout: {approval: true}", "billing/eu.yaml": "a: 2"}
    )
    await vault.ok(PLAN, body=secret(Profile="eu"))


async def test_the_manifest_or_an_instance_has_an_application(vault):
    await apply(vault, SPRING | {"registry.yaml": "applications: [billing, mail, 'shop-*']"})
    await vault.ok(APPLY, body=secret("mail"))
    assert await vault.status(PLAN, body=secret("shop-eu")) == 400
    await vault.register("n1", "shop-eu")
    assert await vault.status(PLAN, body=secret("shop-EU")) == 400
    await vault.ok(APPLY, body=secret("shop-eu"))


async def test_a_service_that_reads_another_application_is_no_application(vault):
    await apply(vault, FOLDERS | {"registry.yaml": "rollout: {services: [billing-api]}"})
    await vault.register("n1", "billing-api")
    body = {"Instance": "billing-api", "Node": "n1"}
    await vault.ok("PUT appconfig/billing/running", body=body)
    assert await vault.status(PLAN, body=secret("billing-api")) == 400


async def test_force_creates_any_application_or_profile(vault, release):
    await apply(vault, FOLDERS)
    for words in ["biling", "-secret"], ["mail"], ["billing", "-profile=Dev", "-secret"]:
        assert (await release("set", *words, "b=1")).status == 1
        assert (await release("set", *words, "b=1", "-force")).status == 0
    for words in ["biling"], ["mail"], ["billing", "-profile=Dev"]:
        assert (await release("set", *words, "-secret", "c=1")).status == 0
    await apply(vault, FOLDERS | {"mail/default.yaml": "a: 1"})
    assert await read(vault, "mail") == {"a": 1, "b": 1, "c": "1"}


async def test_the_refusal_names_no_application_that_the_token_cannot_see(vault):
    await apply(vault, FOLDERS)
    token = await vault.token(key="config/biling/:write")
    refused = await vault.send(APPLY, token, body=secret("biling"))
    assert refused.status_code == 400
    assert "billing" not in refused.text
