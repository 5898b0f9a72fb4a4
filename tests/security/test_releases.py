"""Ways around the rights and the approval of releases, and ways to harm another team with one."""

import hashlib
from typing import Any

import pytest
from msgspec.structs import replace

from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import InvalidInput
from registry.features.appconfig.proposal import Proposal
from registry.features.appconfig.store import retention
from registry.features.appconfig.store.apply_release import ApplyRelease
from registry.features.appconfig.tables.releases import RELEASES
from registry.state.acl.tables import TOKENS
from registry.state.base import Transaction, WriteOrigin
from support.access.guarded import Guarded, rules
from support.access.issuer import Issuer
from support.agents.state import Replica, newest_replica
from support.inputs.release_api import APPLY, PLAN, apply, read, rollback, setting, states
from support.inputs.releases import release_of

APPROVAL = "rollout: {approval: [prod]}"
WEB = {"web/default.yaml": "a: 1", "web/dev.yaml": "a: 2", "web/prod.yaml": "a: 3"}
GUARDED = WEB | {"registry.yaml": APPROVAL}
EVIL = GUARDED | {"web/prod.yaml": "a: evil"}
GROUPS = {
    "application.yml": "spring.profiles.group.prod: db",
    "web.yml": "a: base",
    "web-db.yml": "a: old",
}


async def state_of(agent: Guarded, **body: Any) -> str:
    return states(await agent.ok(APPLY, body=body))["web"]


async def approved(agent: Guarded, **body: Any) -> None:
    number = (await agent.ok(APPLY, body=body))["Number"]
    await agent.ok(f"PUT release/approve/{number}", await agent.token(key="approvals/:write"))


async def in_production(agent: Guarded) -> str:
    return (await agent.send("GET appconfig/web?profile=prod")).text


# Approval


async def test_a_policy_for_all_applications_needs_their_names(agent: Guarded) -> None:
    def files(manifest: str) -> dict[str, str]:
        return {"registry.yaml": manifest, "application-prod.yml": "a: 1", "application.yml": ""}

    own = "rollout: {applications: {web: {approval: true}}}"
    for manifest in APPROVAL, f"{APPROVAL}\napplications: [web, 'pay-*']", own:
        refused = await agent.send(APPLY, body={"Files": files(manifest)})
        assert (refused.status_code, "applications:" in refused.text) == (400, True)
    for policy in APPROVAL, own:
        assert await state_of(agent, Files=files(f"{policy}\napplications: [web]")) == "waiting"


WAYS_AROUND = {
    "-app": [{"Files": EVIL, "Only": ["web"]}],
    "-now without the policy": [{"Files": EVIL | {"registry.yaml": ""}, "Now": True}],
    "-take-over": [{"Files": {"web/prod.yaml": "a: evil"}, "Repository": "b", "TakeOver": True}],
    "a wider claim": [{"Files": {"application.yml": "a: evil"}, "Repository": "b"}],
    "-prune, then anew": [{"Files": {"db/default.yaml": "a: 1"}, "Prune": True}, {"Files": EVIL}],
    "remove, then anew": [
        {"Remove": "default", "Force": True},
        {"Files": {"web/prod.yaml": "a: evil"}},
    ],
    "on top of a waiting one": [{"Files": EVIL}, setting("a", "9", Profile="dev")],
    "back to a waiting one": [
        {"Files": EVIL},
        rollback(Release=2),
        rollback(to=2),
        rollback(Release=0),
    ],
    "back to a replaced one": [
        {"Files": EVIL},
        setting("b", "9", Profile="dev"),
        rollback(Release=0),
    ],
    "a secret below an override": [
        setting("a", "evil", Secret=True),
        setting("b", "9", Profile="dev"),
        *[rollback(Release=0)] * 3,
    ],
}


@pytest.mark.parametrize("way", WAYS_AROUND)
async def test_no_way_leads_around_approval(agent: Guarded, way: str) -> None:
    await approved(agent, Files=GUARDED)
    if "override" in way:
        await approved(agent, **setting("a", "4", Profile="prod"))
    for body in WAYS_AROUND[way]:
        assert await agent.status(APPLY, body=body) < 500
        assert await agent.status("PUT release/promote/web") == 409
        assert (await read(agent, "web", "prod"))["a"] in (3, 4)


async def test_a_first_release_that_is_stopped_is_not_served_from_the_head(agent: Guarded) -> None:
    await apply(agent, EVIL | {"web/dev.yaml": "a: ["})
    assert "evil" not in await in_production(agent)
    await approved(agent, Files=GUARDED)
    assert (await read(agent, "web", "prod"))["a"] == 3


async def test_a_document_for_two_profiles_needs_approval_if_they_are_listed(
    agent: Guarded,
) -> None:
    manifest = "applications: [web]\nprofiles: [prod, eu]\nrollout: {approval: ['prod,eu']}"
    files = {"registry.yaml": manifest, "web.yml": "a: 1"}
    await approved(agent, Files=files)
    for profiles, state in (("eu & dev", "applied"), ("eu & prod", "waiting")):
        files["web.yml"] += f"\n---\nspring.config.activate.on-profile: {profiles}\na: 2"
        assert await state_of(agent, Files=files) == state


async def test_an_author_who_logs_out_during_the_release_cannot_approve_it(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    issuer = Issuer()
    policy = await agent.issue(rules(key=":write"))
    method = {"Name": "sso", "Type": "jwt", "Config": issuer.config}
    await agent.ok("PUT acl/auth-method", body=method)
    rule = {"AuthMethod": "sso", "BindType": "policy", "BindName": policy.policy_name}
    await agent.ok("PUT acl/binding-rule", body=rule)
    login = {"AuthMethod": "sso", "BearerToken": issuer.token("ann")}
    first, second = [await agent.ok("POST acl/login", "", login) for _ in range(2)]
    store_release = ApplyRelease.apply

    def after_logout(command: ApplyRelease, tx: Transaction) -> Any:
        TOKENS.delete(tx, first["AccessorID"])
        return store_release(command, tx)

    monkeypatch.setattr(ApplyRelease, "apply", after_logout)
    await apply(agent, GUARDED, first["SecretID"])
    assert await agent.status("PUT release/approve/1", second["SecretID"]) == 403


# The files and secrets of others


async def test_a_repository_shows_nothing_of_a_former_one_with_its_name(agent: Guarded) -> None:
    await apply(agent, WEB, Repository="config", Message="private")
    await agent.ok(APPLY, body={"Remove": "config"})
    loud = await agent.token(key="config/loud:write")
    files = {"registry.yaml": "applications: ['loud*']", "application.yml": "a: 1"}
    await apply(agent, files, loud, Repository="config")
    assert [it["Number"] for it in await agent.ok("GET release/list?app=loud", loud)] == [3]
    for path in "info/1?app=loud", "diff/1?app=loud":
        assert await agent.status(f"GET release/{path}", loud) == 404
    assert "web" not in (await agent.send("GET release/diff/3", loud)).text


async def test_a_rollback_does_not_reach_the_former_heads_of_a_new_repository(
    agent: Guarded,
) -> None:
    own = {"registry.yaml": "applications: ['we*']", "web.yml": "a: 1"}
    await apply(agent, own, Repository="a")
    await apply(agent, {"application.yml": "a: never served"}, Repository="b")
    await apply(agent, own | {"web.yml": "a: 2"}, Repository="a")
    await apply(agent, WEB, Repository="b", TakeOver=True)
    await agent.send(APPLY, body=rollback())
    assert "never served" not in await in_production(agent)


@pytest.mark.parametrize("line", [PLAN, APPLY])
async def test_a_refusal_names_no_application_of_another_team(agent: Guarded, line: str) -> None:
    await apply(agent, WEB | {"db/default.yaml": "a: 1"}, Repository="quiet")
    loud = await agent.token(key="config/loud/:write")
    own = {"Files": {"loud/default.yaml": "a: 1"}, "Repository": "quiet"}
    for body in own, own | {"Only": ["loud"]}, {"Remove": "quiet"}:
        answer = await agent.send(line, loud, body)
        assert (answer.status_code, "config/db" in f"{answer.text}{answer.headers}") == (403, False)
    # The repository is left with an application that it no longer claims.
    for repository in "quiet", "other":
        await apply(agent, {"db/default.yaml": "a: 1"}, Repository=repository, TakeOver=True)
    for body in own | {"Prune": True}, {"Remove": "quiet"}:
        answer = await agent.send(line, loud, body)
        assert (answer.status_code, "web" in answer.text) == (403, False)


@pytest.mark.parametrize("first", [{"web.yml": "a: 1"}, {"web/default.yaml": "a: 1"}])
async def test_a_second_directory_without_a_name_does_not_replace_the_first(
    agent: Guarded, first: dict[str, str]
) -> None:
    second = {"application.yml": "b: 2", "pay.yml": "a: 2"}
    await apply(agent, first)
    refused = await agent.send(APPLY, body={"Files": second})
    assert (refused.status_code, "-repository" in refused.text) == (409, True)
    assert await read(agent, "web") == {"a": 1}
    await apply(agent, second, TakeOver=True)
    assert await read(agent, "pay") == {"a": 2, "b": 2}


async def test_a_group_gives_no_right_to_the_secrets_of_its_members(agent: Guarded) -> None:
    await apply(agent, GROUPS)
    await agent.ok(APPLY, body=setting("a", "hunter2", Profile="db", Secret=True))
    rule = 'key_prefix "config/web/%s/" { policy = "read" secrets = "%s" }'
    own = rule % ("default", "read"), rule % ("profile/prod", "read")
    plain = 'key_prefix "config/web/profile/db/" { policy = "read" }'
    for more, status in ([], 403), ([plain], 403), ([rule % ("profile/db", "read")], 200):
        token = (await agent.issue(*own, *more)).secret
        answer = await agent.send("GET appconfig/web?profile=prod", token)
        assert (answer.status_code, "hunter2" in answer.text) == (status, status == 200)


async def test_a_schema_cannot_test_a_guess_of_a_secret(agent: Guarded) -> None:
    await apply(agent, WEB)
    await agent.ok(APPLY, body=setting("word", "hunter2", Secret=True))
    writer = await agent.token(key="config/web/:write")

    async def verdict(guess: str) -> Any:
        schema = f'{{"properties": {{"word": {{"pattern": "^{guess}"}}}}}}'
        plan = await agent.ok(PLAN, writer, {"Files": WEB | {"web/schema.json": schema}})
        return plan["Stopped"], plan["Warnings"], plan["Overrides"], states(plan)

    assert await verdict("hu") == await verdict("hi")


async def test_the_server_port_takes_no_invalid_terms_and_no_prepared_release(
    agent: Guarded,
) -> None:
    await apply(agent, WEB)
    await apply(agent, WEB | {"web/dev.yaml": "a: 4"})
    token = await agent.token(key="=config/web/rollback:write")
    invalid = (
        RolloutStrategy(steps=("junk",)),
        RolloutStrategy(steps=("1",)),
        RolloutStrategy(services=("a" * 999,)),
    )
    commands = [ApplyRelease(proposal=Proposal(rollback="web", strategy=each)) for each in invalid]
    async with agent.rpc() as rpc:
        for command in (*commands, release_of({"web": {"a": "evil"}})):
            with pytest.raises(InvalidInput):
                await CommandCall(hop=1, command=command).send(with_token(rpc, token))


# Room


def store(replica: Replica, team: str, **prepared: Any) -> list[int]:
    """Make a release, and return the numbers of all that are stored."""
    command = release_of({team: {"a": replica.machine.index}}, origin=WriteOrigin(accessor=team))
    assert command.prepared
    replica.apply(replace(command, prepared=replace(command.prepared, **prepared)))
    return [each.number for each in RELEASES.scan(replica.machine.reader)]


def test_one_huge_release_removes_none_of_another_team(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 5 * (66 << 10))
    replica = newest_replica()
    for team in ("quiet", "quiet", "loud"):
        store(replica, team)
    for team in ("loud", "louder"):
        noise = hashlib.shake_128(team.encode()).hexdigest(200_000)
        replica.apply(release_of({team: {"a": noise}}))
        assert [each.number for each in RELEASES.scan(replica.machine.reader)][:2] == [1, 2]
    assert {2, 4, 5, 6}.intersection(store(replica, "quiet")) == {2, 6}


def test_the_applications_that_a_release_names_take_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 3 << 20)
    replica = newest_replica()
    claims = tuple(f"a{at}" for at in range(30_000))
    assert [store(replica, "loud", owned_claims=claims) for _ in range(3)] == [[1], [1, 2], [2, 3]]


async def test_a_team_that_applies_a_shared_directory_is_told_to_name_its_application(
    agent: Guarded,
) -> None:
    files = {"web/default.yaml": "a: 1", "pay/default.yaml": "a: 1"}
    await apply(agent, files)
    team = await agent.token(key="config/web/:write")
    body = {"Files": files | {"web/default.yaml": "a: 2"}}
    refused = await agent.send(APPLY, team, body)
    assert (refused.status_code, "-app=NAME" in refused.text) == (403, True)
    await agent.ok(APPLY, team, body | {"Only": ["web"]})
    assert await read(agent, "web") == {"a": 2}
