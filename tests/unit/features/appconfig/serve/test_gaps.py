"""A release may lack a secret, or a default that every profile sets. Such a read fails."""

import json

import pytest
from pydantic import BaseModel, SecretStr

from support.access.guarded import guarded_agent
from support.inputs.release_api import APPLY, PLAN, apply, read, report, rollback, setting, stops
from support.upgrades.open_upgrade import founded_at


class Database(BaseModel):
    host: str
    password: SecretStr


class Settings(BaseModel):
    db: Database
    pool: int = 1


class WithKey(Settings):
    key: SecretStr


def files(model=Settings, **texts):
    texts = {"default": "pool: 2", "staging": "db: {host: s}", "prod": "db: {host: p}"} | texts
    values = {f"web/{name}.yaml": text for name, text in texts.items()}
    return values | {"web/schema.json": json.dumps(model.model_json_schema()), "web/a.conf": "a"}


def secret(name="db.password", profile="staging"):
    return setting(name, "pw", Profile=profile, Secret=True) | {"Now": True}


def unset(name="db.password", profile="staging"):
    return {"Unset": [{"Application": "web", "Name": name, "Profile": profile}], "Now": True}


async def failure(agent, query):
    response = await agent.send(f"GET appconfig/web?{query}")
    assert response.status_code == 422
    return response.text


async def test_a_cluster_needs_only_its_own_secrets(vault):
    plan = await apply(vault, files())
    assert not stops(plan)
    assert plan["Warnings"] == [
        "web: reads of the profile default fail until you set db.host, db.password",
        "web: reads of the profiles prod, staging fail until you set the secret db.password",
    ]
    assert "lacks db.password," in await failure(vault, "profile=staging")
    await vault.ok(APPLY, body=secret())
    assert (await read(vault, "web", "staging"))["db"] == {"host": "s", "password": "pw"}
    assert (await read(vault, "web", "staging,prod"))["db"] == {"host": "p", "password": "pw"}
    assert "lacks db.password," in await failure(vault, "profile=prod&format=variables")
    for query in "", "profile=unknown":
        assert "lacks db.host, db.password," in await failure(vault, query)
    assert await vault.status("GET kv/_appconfig/web/prod/-/keys/?recurse") == 422


async def test_masked_reads_and_whole_files_are_served(agent):
    await apply(agent, files())
    await failure(agent, "profile=prod")
    assert (await agent.ok("GET appconfig/web?profile=prod&masked"))["db"] == {"host": "p"}
    await failure(agent, "profile=prod")
    assert (await agent.send("GET appconfig/web?profile=prod&file=a.conf")).text == "a"


@pytest.mark.parametrize(
    ("texts", "reason"),
    [
        ({"prod": "pool: 3"}, '(add db.host, or mark it "writeOnly": true'),
        ({"default": "pool: many", "prod": "db: {host: p}\npool: 1"}, "default: does not match"),
        ({"prod": "db: {host: p, password: null}"}, "at /db/password"),
    ],
)
async def test_other_missing_and_wrong_values_stop_a_release(agent, texts, reason):
    (stop,) = (await apply(agent, files(**texts)))["Stopped"]
    assert reason in stop["Reason"]


async def test_a_default_may_be_missing_only_while_profiles_set_it(agent):
    await apply(agent, first := files())
    alone = {path: first[path] for path in ("web/default.yaml", "web/schema.json")}
    assert stops(await apply(agent, alone)) == {"web": "invalid"}


@pytest.mark.parametrize("profiles", ["staging", "staging,eu"])
async def test_a_release_never_takes_the_reads_of_a_running_instance(vault, profiles):
    await apply(vault, files())
    await vault.ok(APPLY, body=secret())
    await vault.ok(APPLY, body=secret(profile="prod"))
    await report(vault, profiles)
    (stop,) = (await apply(vault, files(WithKey), Now=True))["Stopped"]
    assert f"profile {profiles}: a running instance would lack key," in stop["Reason"]
    response = await vault.send(APPLY, body=unset())
    assert (response.status_code, "would lack db.password" in response.text) == (400, True)
    await vault.ok(APPLY, body=unset(profile="prod"))
    await failure(vault, "profile=prod")
    await vault.ok(APPLY, body=secret("key"))
    assert not stops(await apply(vault, files(WithKey), Now=True))
    assert (await read(vault, "web", profiles))["key"] == "pw"


async def test_an_instance_without_a_profile_keeps_its_defaults(agent):
    schema = {"web/schema.json": '{"required": ["a"]}', "web/prod.yaml": "a: 2"}
    await apply(agent, schema | {"web/default.yaml": "a: 1\nb: 1"})
    moved = {"Files": schema | {"web/default.yaml": "b: 1"}}
    assert not stops(await agent.ok(PLAN, body=moved))
    await agent.register("n1", "web")
    await agent.ok("PUT appconfig/web/running", body={"Instance": "web", "Node": "n1"})
    assert stops(await agent.ok(PLAN, body=moved)) == {"web": "invalid"}


async def test_the_secrets_of_a_waiting_instance_can_be_set_one_by_one(vault):
    await apply(vault, files(WithKey))
    await report(vault, "staging")
    await vault.ok(APPLY, body=secret())
    assert "lacks key," in await failure(vault, "profile=staging")
    await vault.ok(APPLY, body=secret("key"))
    await read(vault, "web", "staging")


async def test_a_rollback_is_neither_stopped_nor_takes_reads_away(vault):
    await apply(vault, files(WithKey))
    await vault.ok(APPLY, body=secret())
    target = (await vault.ok(APPLY, body=secret("key")))["Number"]
    await apply(vault, files(default="pool: 3"), Now=True)
    await vault.ok(APPLY, body=unset("key"))
    await report(vault, "staging")
    await vault.ok(APPLY, body=rollback(to=target))
    assert (await read(vault, "web", "staging"))["pool"] == 2
    await vault.ok(APPLY, body=setting("pool", "4") | {"Now": True})
    assert (await read(vault, "web", "staging"))["pool"] == 4


async def test_an_urgent_unset_does_not_break_a_running_rollout(vault):
    await apply(vault, files())
    for name in "db.password", "key":
        await vault.ok(APPLY, body=secret(name))
    await report(vault, "staging")
    await apply(vault, files(WithKey, default="pool: 3"))
    response = await vault.send(APPLY, body=unset("key"))
    assert (response.status_code, "would lack key" in response.text) == (400, True)


async def test_gaps_begin_with_the_finish_of_the_upgrade():
    with founded_at(7):
        async with guarded_agent() as agent:
            assert stops(await apply(agent, files())) == {"web": "invalid"}
            await apply(agent, files(default="db: {host: d, password: dummy}"))
            await agent.ok("PUT operator/finish-upgrade?force")
            assert not stops(await apply(agent, files(), Now=True))
            await failure(agent, "profile=prod")
