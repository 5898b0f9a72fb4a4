"""After a `set`, the profiles that it names read the value as it was typed, or it is refused."""

import json
from io import BytesIO, TextIOWrapper

import pytest

from support.access.guarded import guarded_agent
from support.inputs.release_api import APPLY, PLAN, apply, follow, read, report, setting, states
from support.upgrades.open_upgrade import founded_at

FILES = {
    "web/default.yaml": "db: {pool: 5, password: x}\nlog: {level: info}\nhosts: [a, b]\nup: true",
    "web/prod.yaml": "db: {pool: 20}",
    "web/eu.yaml": "db: {pool: 50}",
    "web/dev.yaml": "",
}


async def test_a_profiles_own_secret_is_not_kept_silently(vault, release):
    await apply(vault, FILES)
    await release("set", "web", "-profile=prod", "-secret", "db.password=old")
    done = await release("set", "web", "-secret", "db.password=new")
    assert (done.status, "-profile=prod" in done.text) == (1, True)
    assert (await read(vault, "web", "dev"))["db"]["password"] == "x"
    assert (await release("set", "web", "-secret", "-keep-own", "db.password=new")).status == 0
    found = [(await read(vault, "web", each))["db"]["password"] for each in ("prod", "dev")]
    assert found == ["old", "new"]
    assert (await release("set", "web", "-profile=default", "db.pool=1")).status == 0
    table = (await release("status", "web")).text
    assert ("web (all profiles)" in table, "web (default)" in table) == (True, True)


async def test_a_reported_set_of_profiles_must_read_the_value(vault):
    await apply(vault, FILES)
    await vault.ok(APPLY, body=setting("db.pool", "60", Profile="eu"))
    body = setting("db.pool", "30", Profile="prod")
    await vault.ok(PLAN, body=body)
    await report(vault, "prod,eu")
    assert "web (prod,eu) would keep" in (await vault.send(PLAN, body=body)).text
    await vault.ok(PLAN, body={"Set": body["Set"] + setting("db.pool", "30", Profile="eu")["Set"]})


async def test_keep_own_is_accepted_during_an_open_upgrade():
    with founded_at(6):
        async with guarded_agent() as agent:
            await apply(agent, FILES)
            await agent.ok(APPLY, body=setting("db.pool", "7") | {"KeepOwn": True})
            assert (await read(agent, "web"))["db"]["pool"] == 7


async def test_a_repeated_override_counts_if_it_changes_the_result(vault, release):
    await apply(vault, FILES)
    for pair in 'hosts=["c","d"]', "hosts[0]=x", 'hosts=["c","d"]':
        assert (await release("set", "web", pair)).status == 0
    assert (await read(vault, "web"))["hosts"] == ["c", "d"]
    assert "No changes" in (await release("set", "web", 'hosts=["c","d"]')).text


async def test_the_same_secret_is_no_change_for_a_token_that_may_read_it(vault, release):
    await apply(vault, FILES)
    same = "set", "web", "-secret", "db.password=pw"
    await release(*same)
    await release("set", "web", "db.pool=7", "-keep-own")
    assert await release(*same) == (0, "No changes.\n")
    writer = await vault.issue('key_prefix "config/" { policy = "write" }')
    assert "Release 4" in (await release(*same, token=writer.secret)).text
    assert "Release 5" in (await release(*same, "db.user=u")).text
    assert "Release 6" in (await release("set", "web", "-secret", "db.password=other")).text
    assert "Release 7" in (await release(*same)).text
    assert (await read(vault, "web"))["db"] == {"pool": 7, "password": "pw", "user": "u"}


async def test_the_same_secret_continues_its_rollout(vault):
    await apply(vault, FILES)
    await follow(vault, "web")
    body = setting("db.password", "pw", Secret=True)
    assert states(await vault.ok(APPLY, body=body)) == {"web": "running"}
    again = await vault.ok(APPLY, body=body)
    assert [(it["Action"], it["Release"]) for it in again["Applications"]] == [("continues", 2)]


async def test_a_value_that_an_env_file_builds_on_is_set_with_what_is_built(vault, release):
    text = "DB_HOST=db1\nURL=db://${DB_HOST}/x\nLITERAL='${DB_HOST}'\nPOOL=1"
    await apply(vault, {"web/default.env": text})
    done = await release("set", "web", "DB_HOST=db2")
    assert (done.status, done.text.startswith("Error! URL of web")) == (1, True)
    for pairs in ["POOL=2"], ["DB_HOST=db1"], ["DB_HOST=db2", "URL=db://db2/x"]:
        assert (await release("set", "web", *pairs)).status == 0


@pytest.mark.parametrize(("profiles", "overrides"), [("prod,eu", 1), ("prod", 0)])
async def test_an_override_stays_while_a_reported_set_needs_it(vault, profiles, overrides):
    await apply(vault, FILES)
    await vault.ok(APPLY, body=setting("db.pool", "30", Profile="prod"))
    await report(vault, profiles)
    await apply(vault, FILES | {"web/prod.yaml": "db: {pool: 30}"}, Now=True)
    assert (await read(vault, "web", profiles))["db"]["pool"] == 30
    assert len(await vault.ok("GET release/overrides/web")) == overrides


async def test_a_secrets_name_is_never_stored_plain(vault):
    await apply(vault, FILES)
    await vault.ok(APPLY, body=setting("db.password", "pw", Profile="dev", Secret=True))
    for name, value in ("db.password", "x"), ("DB_PASSWORD", "x"), ("db", '{"password": "x"}'):
        refused = await vault.send(APPLY, body=setting(name, value, Profile="prod"))
        assert (refused.status_code, "use -secret" in refused.text) == (400, True)
    await vault.ok(APPLY, body=setting("db.user", "x", Profile="prod"))
    await vault.ok(APPLY, body=setting("db.password", "x", Profile="prod", Secret=True))


NEW_VALUES = {
    **{text: json.dumps(text) for text in ("+4930123456", "0x1F", "12e4567", "1e3", "007", "1.10")},
    **{text: json.dumps(text) for text in ("True", "null", "-0", "[::1]", "9" * 30, "[1e999]")},
    **{text: text for text in ("50", "-3", "0.5", "true", '["a",1.10]', '{"a":1}')},
}


async def test_a_new_value_keeps_its_characters(vault):
    await apply(vault, FILES)
    for text, stored in NEW_VALUES.items():
        plan = await vault.send(PLAN, body=setting("new", text))
        assert f'"Value":{stored}' in plan.text.replace(" ", "").replace("\n", ""), text


async def test_a_value_keeps_the_type_that_it_replaces(vault):
    await apply(vault, FILES)
    refused = "db.pool=true db.pool=0x1F db.pool=+7 db.pool=1e999 db.pool=[1] db.pool[0]=1 up=1"
    retyped = [*refused.split(), "log=debug", "log=[1]", "hosts=5"]
    for pair in *retyped, "db.pool =7", " db.pool=7", "db..pool=7":
        assert await vault.status(PLAN, body=setting(*pair.split("="))) == 400, pair
    assert await vault.status(PLAN, body=setting("log", "x", Secret=True)) == 400
    await vault.ok(PLAN, body=setting("log", '"debug"', Type="json"))
    for pair in "db.pool=0.5", "db.password=007", "hosts=[a, +49]", "up=false", 'log={"a":1}':
        await vault.ok(APPLY, body=setting(*pair.split("=")))
    assert await read(vault, "web") == {
        "db": {"pool": 0.5, "password": "007"},
        "log": {"level": "info", "a": 1},
        "hosts": ["a", "+49"],
        "up": False,
    }


async def test_springs_names_can_have_a_value_and_names_below(vault):
    await apply(vault, {"application.yml": "logging.level.org.shop: INFO", "web.yml": ""})
    await vault.ok(PLAN, body=setting("logging.level.org", "DEBUG"))


async def test_a_secret_of_one_line_loses_its_line_end(vault, release, monkeypatch):
    await apply(vault, FILES)
    key = "-----BEGIN\nabc\n-----END\n"
    for given, stored in {"pw\n": "pw", "p w \r\n": "p w ", "pw": "pw", key: key}.items():
        monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(given.encode())))
        assert (await release("set", "-secret", "web", "password=-")).status == 0
        assert (await read(vault, "web"))["password"] == stored


async def test_commands_print_numbers_as_written(vault, release):
    await apply(vault, {"web/default.yaml": "price: 10.50"})
    assert "10.50 -> 19.90" in (await release("set", "web", "price=19.90")).text
    assert "10.50 -> 19.90" in (await release("diff", "2")).text
    assert '"New": 19.90' in (await release("diff", "2", "-format=json")).text


async def test_one_command_cannot_give_a_setting_two_values(vault, release):
    await apply(vault, FILES)
    done = await release("set", "web", "db.pool=1", "up=false", "db.pool=2")
    assert (done.status, "db.pool in web (all profiles) is given two" in done.text) == (1, True)
    assert (await read(vault, "web"))["up"] is True
    assert (await release("set", "web", "db.pool=2", "db.pool=2")).status == 0


async def test_unset_names_the_profiles_that_have_the_override(vault, release):
    await apply(vault, FILES)
    await release("set", "web", "-profile=prod", "db.pool=1")
    await release("set", "web", "up=false")
    assert "It is set with -profile=prod" in (await release("unset", "web", "db.pool")).text
    assert "It is set without -profile" in (await release("unset", "web", "-profile=eu", "up")).text
    assert "see `registry release status web`" in (await release("unset", "web", "down")).text
