"""Ways around the rights and the approval of releases, and ways to harm another team with one."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import InvalidInput
from registry.features.appconfig.files.policy import Terms
from registry.features.appconfig.releases import drafts
from registry.features.appconfig.releases.applying import ApplyRelease
from registry.features.appconfig.releases.proposals import Proposal
from registry.features.appconfig.store.releases import RELEASES, STORED_BYTES_MAX
from registry.state.base import WriteOrigin
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.agents.state import Replica, newest_replica
from support.inputs.releases import release_of
from support.leaks.cluster import new_key, write_keys

APPLY, PLAN = "PUT release/apply", "PUT release/plan"
POLICY = {"registry.yaml": "rollout: {approval: [prod]}"}
WEB = {"web/default.yaml": "a: 1", "web/dev.yaml": "a: 2", "web/prod.yaml": "a: 3"}
DEVELOPER = "config/:read config/web/profile/dev/:write"
GROUPS = {
    "application.yml": "spring.profiles.group.prod: db",
    "web.yml": "a: base",
    "web-db.yml": "a: old",
}


def setting(profile: str, value: str, **more: Any) -> dict[str, Any]:
    return {"Set": [{"Application": "web", "Profile": profile, "Name": "a", "Value": value} | more]}


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent(secrets=secrets) as running:
        yield running


async def state_of(agent: Guarded, token: str = ROOT, **body: Any) -> str:
    return str((await agent.ok(APPLY, token, body))["State"])


async def test_a_reader_of_shared_cannot_test_hidden_values_with_a_schema(agent: Guarded) -> None:
    await state_of(agent, Files={"db/default.yaml": "word: hunter2"})

    async def errors(token: str, guess: str) -> Any:
        schema = json.dumps({"properties": {"word": {"pattern": f"^{guess}"}}})
        files = {"_shared/default.yaml": "a: 1", "_shared/schema.json": schema}
        return (await agent.ok(PLAN, token, {"Files": files}))["Errors"]

    reader = await agent.token(key="config/_shared/:read")
    assert await errors(reader, "hu") == await errors(reader, "hi") == []
    assert await errors(await agent.token(key="config/_shared/:write"), "hi")


async def test_a_document_for_two_profiles_needs_the_approval_of_each(agent: Guarded) -> None:
    files = POLICY | {"application.yml": "b: 1", "web.yml": "a: 1", "web-prod.yml": "c: 1"}
    await state_of(agent, Files=files)
    for profiles, state in (("eu & dev", "applied"), ("eu & prod", "running")):
        files["web.yml"] += f"\n---\nspring.config.activate.on-profile: {profiles}\na: 2"
        assert await state_of(agent, Files=files) == state


async def test_a_covered_secret_needs_approval_since_a_rollback_uncovers_it(agent: Guarded) -> None:
    await state_of(agent, Files=POLICY | WEB)
    same = {"Application": "web", "Profile": "prod", "Name": "a", "Value": "3"}
    assert await state_of(agent, Set=[same]) == "running"
    await agent.ok("PUT release/approve/2", await agent.token(key="config/:write"))
    for profile, state in (("dev", "applied"), ("", "running")):
        assert await state_of(agent, Set=[{**same, "Profile": profile, "Secret": True}]) == state


async def test_the_right_for_a_profile_changes_no_byte_of_other_files(agent: Guarded) -> None:
    await state_of(agent, Files=WEB)
    token, files = await agent.token(key=DEVELOPER), WEB | {"web/dev.yaml": "a: 4"}
    commented = files | {"web/default.yaml": "a: 1 # changed"}
    assert await agent.status(APPLY, token, {"Files": commented}) == 403
    assert await state_of(agent, token, Files=files) == "applied"


async def test_only_who_may_roll_back_aborts_a_rollout_that_is_in_the_way(agent: Guarded) -> None:
    await state_of(agent, Files=POLICY | WEB)
    assert await state_of(agent, Files={"_shared/default.yaml": "b: 1"}) == "running"
    body = {"Files": POLICY | WEB | {"web/dev.yaml": "a: 4"}, "Now": True}
    assert await agent.status(APPLY, await agent.token(key=DEVELOPER), body) == 409
    await agent.ok(APPLY, await agent.token(key=f"{DEVELOPER} =config/web/rollback:write"), body)
    assert (await agent.ok("GET release/rollout/2"))["State"] == "aborted"


async def test_a_refusal_names_the_release_that_waits_for_approval(agent: Guarded) -> None:
    await state_of(agent, Files=POLICY | WEB)
    await state_of(agent, **setting("prod", "4"))
    token, files = await agent.token(key=DEVELOPER), POLICY | WEB | {"web/dev.yaml": "a: 4"}
    for body in setting("dev", "4"), {"Files": files, "Now": True}:
        assert "release 2 waits for approval" in (await agent.send(APPLY, token, body)).text


@pytest.mark.parametrize("urgent", [{"Rollback": 2}, setting("prod", "4") | {"Now": True}])
async def test_only_an_emergency_aborts_the_waiting_release_of_others(
    agent: Guarded, urgent: dict[str, Any]
) -> None:
    for files in POLICY | {"pay/prod.yaml": "a: 1"}, WEB, WEB | {"web/prod.yaml": "a: 0"}:
        await state_of(agent, Files=files)
    await state_of(agent, Files={"_shared/default.yaml": "b: 1"})
    team = await agent.token(key="config/:read config/web/:write")
    assert await agent.status("PUT release/abort/4", team) == 403
    for body in {"Files": WEB, "Now": True}, {"Remove": ["web"]}, setting("dev", "4"):
        assert "release 4 waits for approval" in (await agent.send(APPLY, team, body)).text
    assert await state_of(agent, team, **urgent) == "applied"


async def test_an_override_follows_the_files_of_its_profile_into_a_group(agent: Guarded) -> None:
    await state_of(agent, Files=GROUPS)
    member = await agent.token(key="config/:read config/web/profile/db/:write")
    assert await agent.status(APPLY, member, setting("db", "new")) == 403
    await state_of(agent, **setting("db", "new"))
    assert b"+a: new" in b64decode((await agent.ok("GET release/patch/web"))["Patch"])
    await state_of(agent, **setting("prod", "lower"))
    reader = await agent.token(key="config/web/default/:read config/web/profile/prod/:read")
    assert (await agent.ok("GET appconfig/web?profile=prod", reader))["a"] == "new"
    await agent.register("n", "web")
    report = {"Instance": "web", "Node": "n", "Profiles": ["prod"], "Release": 3}
    await agent.ok("PUT appconfig/web/running", body=report)
    await agent.until("release/status/web", lambda it: it["Instances"][0].get("Profiles"))
    assert await state_of(agent, **setting("db", "newer")) == "running"


async def test_an_override_stays_while_a_group_needs_it(agent: Guarded) -> None:
    files = GROUPS | {"application.yml": "spring.profiles.group.prod: db,eu", "web-eu.yml": "a: eu"}
    await state_of(agent, Files=files, **setting("db", "new"))
    await state_of(agent, Files=files | {"web-db.yml": "a: new"})
    assert (await agent.ok("GET appconfig/web?profile=prod"))["a"] == "new"


async def test_a_group_gives_no_right_to_the_secrets_of_its_members(agent: Guarded) -> None:
    await state_of(agent, Files=GROUPS)
    body = setting("db", "hunter2", Secret=True)
    assert "secrets of db" in str((await agent.ok(PLAN, body=body))["Warnings"])
    await state_of(agent, **body)
    rule = 'key_prefix "config/web/%s/" { policy = "read" secrets = "%s" }'
    own = rule % ("default", "read"), rule % ("profile/prod", "read")
    plain = 'key_prefix "config/web/profile/db/" { policy = "read" }'
    for more, status in ([], 403), ([plain], 403), ([rule % ("profile/db", "read")], 200):
        token = (await agent.issue(*own, *more)).secret
        answer = await agent.send("GET appconfig/web?profile=prod", token)
        assert (answer.status_code, "hunter2" in answer.text) == (status, status == 200)


async def test_the_server_port_shows_no_digests_and_takes_no_invalid_terms(agent: Guarded) -> None:
    await state_of(agent, Files=WEB)
    await state_of(agent, Files=WEB | {"web/dev.yaml": "a: 4"})
    token = await agent.token(key="=config/web/rollback:write")
    async with agent.rpc() as rpc:

        async def roll_back(terms: Terms | None) -> Any:
            command = ApplyRelease(proposal=Proposal(rollback=1, terms=terms))
            return await CommandCall(hop=1, command=command).send(with_token(rpc, token))

        for terms in (Terms(steps=("junk",)), Terms(steps=("1",)), Terms(services=("a" * 999,))):
            with pytest.raises(InvalidInput):
                await roll_back(terms)
        release = (await roll_back(None)).release
    assert (release.revisions, release.changes) == ({"web": ""}, {"web": ()})


async def test_replaced_files_count_too(agent: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    await state_of(agent, Files=WEB)
    monkeypatch.setattr(drafts, "PARTS_MAX", 5)
    assert "at most 5 files" in (await agent.send(APPLY, ROOT, {"Remove": ["web"]})).text


def store(replica: Replica, team: str, **prepared: Any) -> list[int]:
    """Make a release, and return the numbers of all that are stored."""
    command = release_of({team: {"a": replica.machine.index}}, origin=WriteOrigin(accessor=team))
    assert command.prepared
    replica.apply(replace(command, prepared=replace(command.prepared, **prepared)))
    return [each.number for each in RELEASES.scan(replica.machine.reader)]


def test_one_huge_release_removes_none_of_another_team() -> None:
    replica = newest_replica()
    for team in ("quiet", "quiet", "loud"):
        store(replica, team)
    assert store(replica, "loud", size_bytes=STORED_BYTES_MAX) == [1, 2, 4]
    assert store(replica, "louder", size_bytes=2 * STORED_BYTES_MAX) == [1, 2, 5]
    assert store(replica, "quiet") == [1, 2, 6]


def test_the_applications_that_a_release_names_take_room() -> None:
    replica, changes = newest_replica(), {f"a{at}": (1,) for at in range(30_000)}
    assert [store(replica, "loud", changes=changes) for _ in range(3)] == [[1], [1, 2], [2, 3]]
