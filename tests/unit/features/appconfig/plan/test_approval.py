"""Which releases need approval, and who may give it."""

from typing import Any

import pytest

from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.access.issuer import Issuer
from support.inputs.release_api import (
    APPLY,
    PLAN,
    apply,
    follow,
    read,
    resume,
    rollback,
    setting,
    states,
)

POLICY = "rollout: {approval: [prod, 'us,eu']}"
FILES = {
    "registry.yaml": POLICY,
    "pay/default.yaml": "a: 0\nb: 0",
    "pay/prod.yaml": "a: 1",
    "pay/us.yaml": "a: 2",
    "pay/eu.yaml": "c: 1",
    "pay/dev.yaml": "a: 3",
}
CHANGED = FILES | {"pay/prod.yaml": "a: 9"}


@pytest.fixture
async def approver(agent: Guarded) -> str:
    """A token that may only approve. It has approved the first release."""
    token = await agent.token(key="=approvals/pay:write")
    assert states(await apply(agent, FILES)) == {"pay": "waiting"}
    assert await agent.status("GET appconfig/pay") == 404
    assert await agent.ok("PUT release/approve/1", token) == ["pay"]
    return token


def with_file(path: str, text: str) -> dict[str, Any]:
    return {"Files": FILES | {path: text}}


PROPOSALS = {
    "a listed profile": (with_file("pay/prod.yaml", "a: 9"), True),
    "a default that it gets": (with_file("pay/default.yaml", "a: 0\nb: 9"), True),
    "a shared value": (with_file("_shared/default.yaml", "z: 9"), True),
    "a member of a listed set": (with_file("pay/eu.yaml", "c: 9"), True),
    "a whole file": (with_file("pay/logback.xml", "<x/>"), True),
    "a looser policy": (with_file("registry.yaml", "rollout: {approval: [prod]}"), True),
    "a stricter policy": (with_file("registry.yaml", "rollout: {approval: true}"), True),
    "an override": (setting("a", "9", "pay", Profile="prod"), True),
    "a secret": (setting("key", "9", "pay", Secret=True), True),
    "at once": (setting("b", "9", "pay") | {"Now": True}, True),
    "a removal": ({"Remove": "default"}, True),
    "another profile": (with_file("pay/dev.yaml", "a: 9"), False),
    "a default that both hide": (with_file("pay/default.yaml", "a: 9\nb: 0"), False),
    "a comment": (with_file("pay/prod.yaml", "a: 1  # why"), False),
    "a secret of another profile": (setting("key", "9", "pay", Secret=True, Profile="dev"), False),
}


@pytest.mark.usefixtures("approver")
async def test_approval_is_needed_if_a_listed_result_changes(agent: Guarded) -> None:
    for name, (body, is_needed) in PROPOSALS.items():
        found = states(await agent.ok(PLAN, body=body))
        assert found == {"pay": "waiting" if is_needed else "applied"}, name


async def test_the_approver_sees_who_asks_and_starts_the_rollout(
    agent: Guarded, approver: str
) -> None:
    await follow(agent, "pay")
    author = await agent.issue(rules(key="config/:write approvals/:write"), Description="Ann")
    await apply(agent, FILES | {"pay/default.yaml": "b: 9"}, author.secret)
    for token, may_approve in ((approver, True), (author.secret, False)):
        found = await agent.ok("GET release/rollout/pay", token)
        assert (found["RequestedBy"], found["MayApprove"]) == ("Ann", may_approve)
        (listed,) = await agent.ok("GET release/applications", token)
        assert listed["Rollout"]["MayApprove"] == may_approve
    writer = await agent.token(key="config/:write")
    for token in (author.secret, writer):
        assert await agent.status("PUT release/approve/2", token) == 403
    assert await agent.status("PUT release/promote/pay") == 409
    await agent.ok("PUT release/approve/2", approver)
    assert (await agent.ok("GET release/rollout/pay"))["State"] == "running"
    assert await agent.status("PUT release/approve/2", approver) == 409


@pytest.mark.usefixtures("approver")
async def test_a_person_who_logs_in_twice_is_one_person(agent: Guarded) -> None:
    issuer = Issuer()
    policy = await agent.issue(rules(key="config/:write approvals/:write"))
    await agent.ok(
        "PUT acl/auth-method", body={"Name": "sso", "Type": "jwt", "Config": issuer.config}
    )
    rule = {"AuthMethod": "sso", "BindType": "policy", "BindName": policy.policy_name}
    await agent.ok("PUT acl/binding-rule", body=rule)

    async def login(name: str) -> str:
        body = {"AuthMethod": "sso", "BearerToken": issuer.token(name)}
        return str((await agent.ok("POST acl/login", "", body))["SecretID"])

    await apply(agent, CHANGED, await login("ann"))
    assert await agent.status("PUT release/approve/2", await login("ann")) == 403
    bob = await login("bob")
    assert (await agent.ok("GET release/rollout/pay", bob))["RequestedBy"] == "ann"
    await agent.ok("PUT release/approve/2", bob)
    assert (await read(agent, "pay", "prod"))["a"] == 9


async def test_a_later_release_neither_serves_nor_ends_a_waiting_one(
    agent: Guarded, approver: str
) -> None:
    await agent.ok(APPLY, body=setting("a", "9", "pay", Profile="prod"))
    assert (await apply(agent, FILES))["Applications"] == []  # these files do not concern it
    assert states(await apply(agent, FILES | {"pay/dev.yaml": "a: 4"})) == {"pay": "applied"}
    assert (await read(agent, "pay", "prod"))["a"] == 1
    await agent.ok("PUT release/approve/2", approver)
    await agent.until("release/state/2", lambda it: states(it) == {"pay": "applied"})
    assert [(await read(agent, "pay", each))["a"] for each in ("prod", "dev")] == [9, 4]


async def test_a_queued_release_still_needs_its_approval(agent: Guarded, approver: str) -> None:
    await follow(agent, "pay")
    await agent.ok(APPLY, body=setting("key", "1", "pay", Secret=True))
    await agent.ok("PUT release/approve/2", approver)
    again = setting("key", "2", "pay", Secret=True)
    assert states(await agent.ok(APPLY, body=again)) == {"pay": "waiting"}
    await agent.ok(APPLY, body=rollback("pay", Release=3))
    await apply(agent, CHANGED)
    await agent.ok("PUT release/promote/pay")
    found = [states(await agent.ok(f"GET release/state/{each}"))["pay"] for each in (2, 3, 4)]
    assert found == ["promoted", "aborted", "waiting"]
    assert await read(agent, "pay", "prod") == {"a": 1, "b": 0, "key": "1"}


async def test_only_a_rollback_by_one_needs_no_approval(agent: Guarded, approver: str) -> None:
    for value in (2, 3, 4):
        number = (await apply(agent, FILES | {"pay/prod.yaml": f"a: {value}"}))["Number"]
        await agent.ok(f"PUT release/approve/{number}", approver)
    assert states(await agent.ok(APPLY, body=rollback("pay"))) == {"pay": "applied"}
    assert states(await agent.ok(APPLY, body=rollback("pay", 1))) == {"pay": "waiting"}
    assert (await read(agent, "pay", "prod"))["a"] == 3


async def test_an_approval_covers_what_the_token_may_approve(agent: Guarded) -> None:
    await apply(agent, FILES | {"web/prod.yaml": "a: 1", "job/prod.yaml": "a: 1"})
    one = await agent.token(key="=approvals/web:write")
    everyone = await agent.token(key="approvals/:write")
    assert await agent.ok("PUT release/approve/1", one) == ["web"]
    assert await agent.ok("PUT release/approve/1", everyone) == ["job", "pay"]


async def test_approval_needs_access_control() -> None:
    async with guarded_agent(acl={"enabled": False}) as agent:
        assert await agent.status(APPLY, ROOT, {"Files": FILES}) == 400


async def test_an_unapproved_release_leaves_a_rollout_alone(agent: Guarded, approver: str) -> None:
    await follow(agent, "pay")
    await apply(agent, FILES | {"pay/default.yaml": "b: 8"})
    await agent.ok("PUT release/approve/2", approver)
    await agent.ok("PUT release/pause/pay")
    assert states(await apply(agent, FILES | {"pay/default.yaml": "b: 9"})) == {"pay": "waiting"}
    assert await agent.status(APPLY, body={"Remove": "default", "Force": True}) == 400
    found = await agent.ok("GET release/rollout/pay")
    assert (found["Release"], found["State"], found["Paused"]) == (2, "running", True)
    await agent.ok("PUT release/approve/3", approver)
    assert (await agent.until("release/rollout/pay", lambda it: it["Release"] == 3))["Paused"]


async def test_resumed_files_keep_their_author(agent: Guarded, approver: str) -> None:
    author = await agent.token(key="config/:write approvals/:write")
    await apply(agent, CHANGED, author)
    await agent.ok(APPLY, body=rollback("pay", Release=2))
    assert states(await agent.ok(APPLY, body=resume("pay", force=True))) == {"pay": "waiting"}
    assert await agent.status("PUT release/approve/3", author) == 403
    await agent.ok("PUT release/approve/3", approver)
    await agent.until("appconfig/pay?profile=prod", lambda it: it["a"] == 9)


@pytest.mark.parametrize(
    ("change", "is_needed"),
    [
        pytest.param(with_file("pay/default.yaml", "a: 0\nb: 9"), True, id="a file"),
        pytest.param(setting("b", "9", "pay", Secret=True), True, id="a secret below it"),
        pytest.param(setting("b", "new", "pay", Secret=True, Profile="prod"), True, id="itself"),
        pytest.param(with_file("pay/dev.yaml", "b: 9"), False, id="another profile"),
    ],
)
async def test_a_value_that_a_secret_hides_needs_approval(
    agent: Guarded, approver: str, change: dict[str, Any], is_needed: bool
) -> None:
    only_prod = FILES | {"registry.yaml": "rollout: {approval: [prod]}"}
    for body in {"Files": only_prod}, setting("b", "s", "pay", Secret=True, Profile="prod"):
        number = (await agent.ok(APPLY, body=body))["Number"]
        await agent.ok(f"PUT release/approve/{number}", approver)
    if "Files" in change:
        change = {"Files": change["Files"] | {"registry.yaml": only_prod["registry.yaml"]}}
    found = states(await agent.ok(PLAN, body=change | {"KeepOwn": "Set" in change}))
    assert found == {"pay": "waiting" if is_needed else "applied"}
