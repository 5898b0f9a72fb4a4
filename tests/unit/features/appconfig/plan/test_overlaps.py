"""Concurrent changes. The canary never confirms a release, so each test decides its fate."""

from typing import Any

import pytest

from support.access.guarded import Guarded, rules
from support.inputs.release_api import (
    APPLY,
    apply,
    follow,
    read,
    resume,
    rollback,
    setting,
    states,
    stops,
)

NOW = {"Now": True}


def files(value: int, staging: int = 0) -> dict[str, Any]:
    return {"Files": {"web/default.yaml": f"a: {value}", "web/staging.yaml": f"s: {staging}"}}


def unrelated(value: int, other: int = 1) -> dict[str, Any]:
    """Return `files(value)` with many further settings."""
    more = "".join(f"\nc{number}: {other}" for number in range(200))
    return {"Files": files(value)["Files"] | {"web/default.yaml": f"a: {value}{more}"}}


def secret(value: str, name: str = "password") -> dict[str, Any]:
    return setting(name, value, Secret=True)


class Team:
    def __init__(self, agent: Guarded) -> None:
        self.agent = agent

    async def send(self, body: dict[str, Any]) -> Any:
        return await self.agent.ok(APPLY, body=body)

    async def begin(self, body: dict[str, Any]) -> int:
        number: int = (await self.send(body))["Number"]
        await self.tried(number)
        return number

    async def tried(self, number: int) -> Any:
        path = f"release/rollout/web?release={number}"
        await self.agent.until(path, lambda it: it["Taken"] and it["Phase"] == "starting")
        return await self.agent.ok(f"GET {path}")

    async def report(self, **fields: Any) -> None:
        body = {"Instance": "web", "Node": "n1", **fields}
        await self.agent.ok("PUT appconfig/web/running", body=body)

    async def end(self, number: int, state: str) -> None:
        rollout = await self.tried(number)
        if state == "promoted":
            await self.agent.ok("PUT release/promote/web")
        else:
            await self.report(Release=1, Rejected=rollout["Release"], Error="no")
        await self.agent.until(f"release/state/{number}", lambda it: states(it)["web"] == state)

    async def state(self, number: int) -> str:
        return states(await self.agent.ok(f"GET release/state/{number}"))["web"]

    async def values(self) -> tuple[Any, Any]:
        """Return what the canary gets, and what the other readers get."""
        canary = await self.agent.ok("GET appconfig/web?instance=web&node=n1&report=false")
        return canary, await read(self.agent, "web")


@pytest.fixture
async def team(agent: Guarded) -> Team:
    team = Team(agent)
    for body in (files(0), secret("old"), files(1)):
        await team.send(body)
    await follow(agent, "web")
    return team


#: With these terms, going back does not wait for the silent canary.
QUICK = {"Rollout": {"Grace": "1ms"}}


@pytest.mark.parametrize(("first", "password"), [("promoted", "new"), ("failed", "old")])
@pytest.mark.parametrize(("second", "value"), [("promoted", 2), ("failed", 1)])
async def test_a_secret_and_later_files_each_have_their_own_fate(
    team: Team, first: str, password: str, second: str, value: int
) -> None:
    number = await team.begin(secret("new") | QUICK)
    later = (await team.send(files(2)))["Number"]
    assert (await team.send(files(2)))["Applications"][0]["Action"] == "continues"
    held = (await team.agent.ok(f"GET release/rollout/web?release={later}"))["Held"]
    assert held == f"it waits for the rollout of release {number}"
    await team.end(number, first)
    await team.end(later, second)
    assert await read(team.agent, "web") == {"a": value, "password": password}


async def test_only_a_new_value_of_the_secret_passes_the_queue(team: Team) -> None:
    first = await team.begin(secret("typo"))
    other = (await team.send(secret("k", "key")))["Number"]
    second = await team.begin(secret("new"))
    assert await team.state(first) == "replaced"
    await team.end(second, "promoted")
    await team.end(other, "failed")
    assert await read(team.agent, "web") == {"a": 1, "password": "new"}


@pytest.mark.parametrize(("body", "state"), [(files(1), "replaced"), (rollback(), "aborted")])
async def test_queued_files_can_be_withdrawn(team: Team, body: dict[str, Any], state: str) -> None:
    number = await team.begin(secret("new"))
    later = (await team.send(files(2)))["Number"]
    await team.send(body)
    assert (await team.state(number), await team.state(later)) == ("running", state)


async def test_a_queued_release_is_validated_again(team: Team) -> None:
    number = await team.begin(secret("k", "key"))
    body = {"Unset": [{"Application": "web", "Name": "password"}]}
    later = (await team.send(body))["Number"]
    schema = {"web/schema.json": '{"required": ["password"]}'}
    await apply(team.agent, files(1)["Files"] | schema, Now=True)
    await team.end(number, "promoted")
    await team.agent.until(f"release/state/{later}", lambda it: states(it)["web"] == "aborted")
    assert (await read(team.agent, "web"))["password"] == "old"


@pytest.mark.parametrize("body", [files(0), setting("a", "0"), rollback()])
async def test_an_urgent_change_leaves_each_instance_its_secret(
    team: Team, body: dict[str, Any]
) -> None:
    number = await team.begin(secret("new"))
    await team.send(body | NOW)
    assert await team.values() == ({"a": 0, "password": "new"}, {"a": 0, "password": "old"})
    await team.end(number, "promoted")


async def test_a_rollback_beneath_a_secret_restarts_one_instance_at_a_time(team: Team) -> None:
    await team.report(Release=await team.begin(secret("new")))
    await follow(team.agent, "web", "n2")
    await team.report(Node="n2", Release=3)
    await team.send(rollback())
    paths = [f"appconfig/web?instance=web&node={each}&report=false" for each in ("n1", "n2")]
    await team.agent.until(paths[0], lambda it: it == {"a": 0, "password": "new"})
    assert await team.agent.ok(f"GET {paths[1]}") == {"a": 1, "password": "old"}


async def test_a_secret_that_joins_a_rollout_says_so_and_survives_its_rollback(team: Team) -> None:
    number = await team.begin(files(2) | QUICK)
    answer = await team.send(secret("new") | QUICK)
    assert f"the secret joins the rollout of release {number}" in answer["Warnings"][0]
    await team.tried(answer["Number"])
    await team.send(rollback())
    await team.end(answer["Number"], "promoted")
    assert await read(team.agent, "web") == {"a": 1, "password": "new"}
    assert await team.state(number) == "aborted"
    assert stops(await team.send(files(2))) == {"web": "withdrawn"}


async def test_files_wait_for_the_watch_of_an_untried_secret(agent: Guarded) -> None:
    await agent.ok(APPLY, body=files(1))
    await agent.register("n1", "web")
    assert states(await agent.ok(APPLY, body=secret("new"))) == {"web": "untried"}
    assert states(await agent.ok(APPLY, body=files(2))) == {"web": "running"}
    assert await read(agent, "web") == {"a": 1, "password": "new"}


@pytest.mark.parametrize(
    "body", [setting("b", "5"), setting("b", "5") | NOW, files(2, staging=1), files(3)]
)
async def test_a_paused_rollout_stays_paused(team: Team, body: dict[str, Any]) -> None:
    await team.begin(files(2))
    await team.agent.ok("PUT release/pause/web")
    await team.send(body)
    rollout = await team.agent.ok("GET release/rollout/web")
    assert (rollout["State"], rollout["Paused"]) == ("running", True)


@pytest.mark.parametrize(("body", "value"), [(files(2), 2), (setting("b", "5"), 1)])
async def test_unrelated_files_leave_a_pause(team: Team, body: dict[str, Any], value: int) -> None:
    await team.begin(body)
    await team.agent.ok("PUT release/pause/web")
    for other in (1, 2):
        answer = await team.send(unrelated(value, other))
        assert (await team.agent.ok("GET release/rollout/web"))["Paused"]
        assert "stays paused" in answer["Warnings"][-1]


@pytest.mark.parametrize(
    ("bodies", "fails"),
    [
        ([files(2), setting("b", "5")], True),
        ([files(2), setting("a", "5")], True),
        ([files(2), secret("new")], True),
        ([setting("b", "5"), files(2, staging=1)], True),
        ([files(2), setting("b", "5"), rollback()], False),
        ([secret("new"), files(2), rollback()], False),
    ],
)
async def test_files_stay_back_whatever_went_back_with_them(
    team: Team, bodies: list[dict[str, Any]], fails: bool
) -> None:
    answers = [await team.send(each) for each in bodies]
    if fails:
        await team.end(answers[-1]["Number"], "failed")
    else:
        await team.send(secret("newer") | NOW)
    for body in (files(2), files(2, staging=2)):
        assert stops(await team.send(body)) == {"web": "withdrawn"}
    assert states(await team.send(unrelated(2))) == ({"web": "running"} if fails else {})


async def test_queued_files_do_not_bring_back_what_has_failed_meanwhile(team: Team) -> None:
    await team.begin(files(2))
    number = await team.begin(secret("new"))
    later = (await team.send(files(2, staging=1)))["Number"]
    await team.end(number, "failed")
    await team.agent.until(f"release/state/{later}", lambda it: states(it)["web"] == "aborted")
    assert stops(await team.send(files(2, staging=1))) == {"web": "withdrawn"}
    rollout = await team.agent.ok(f"GET release/rollout/web?release={later}")
    assert rollout["Reason"].endswith("`registry release resume`")


async def test_files_that_drop_a_part_of_a_failure_are_tried(team: Team) -> None:
    await team.end(await team.begin(unrelated(2)), "failed")
    assert states(await team.send(files(2))) == {"web": "running"}


async def test_an_urgent_override_outlives_the_files_beneath_it(team: Team) -> None:
    number = await team.begin(files(2))
    await team.send(setting("b", "5") | NOW)
    assert [(each["a"], each["b"]) for each in await team.values()] == [(2, 5), (1, 5)]
    await team.end(number, "failed")
    assert await read(team.agent, "web") == {"a": 1, "b": 5, "password": "old"}
    assert stops(await team.send(files(2))) == {"web": "withdrawn"}


async def test_failed_files_are_tried_again_after_its_revert(team: Team) -> None:
    await team.end(await team.begin(files(2)), "failed")
    assert stops(await team.send(files(2, staging=1))) == {"web": "withdrawn"}
    await team.send(setting("b", "5") | NOW)
    assert stops(await team.send(files(2))) == {"web": "withdrawn"}
    await team.send(files(1))
    assert states(await team.send(files(2))) == {"web": "running"}


async def test_files_that_went_back_with_a_wrong_secret_can_be_tried_again(team: Team) -> None:
    await team.begin(files(2))
    await team.end(await team.begin(secret("wrong")), "failed")
    await team.send(secret("right"))
    assert stops(await team.send(files(2))) == {"web": "withdrawn"}
    await team.send(files(1))
    assert states(await team.send(files(2))) == {"web": "running"}


# After a rollback or a failure


async def hold_cause(agent: Guarded) -> str:
    return str((await agent.ok("GET release/applications"))[0]["PausedBy"])


@pytest.mark.parametrize("only", [[], ["web"]])
async def test_a_rollback_lasts_until_somebody_resumes(team: Team, only: list[str]) -> None:
    agent = team.agent
    ann = await agent.issue(rules(key="=config/web/rollback:write"), Description="Ann")
    await team.send(unrelated(2) | NOW | {"Only": only})
    await agent.ok(APPLY, ann.secret, rollback() | NOW)
    for is_stored in (True, False):
        answer = await team.send(unrelated(2, other=7) | NOW | {"Only": only})
        assert (stops(answer), answer["Changed"]) == ({"web": "withdrawn"}, is_stored)
    await team.send(setting("b", "5") | NOW)
    assert await read(agent, "web") == {"a": 1, "b": 5, "password": "old"}
    assert await hold_cause(agent) == "a rollback by Ann"
    assert await agent.status(APPLY, await agent.token(key="config/:read"), resume()) == 403
    assert await agent.status(APPLY, ann.secret, resume() | NOW) == 403
    await team.end((await agent.ok(APPLY, ann.secret, resume(force=True)))["Number"], "promoted")
    assert ((await read(agent, "web"))["c0"], await hold_cause(agent)) == (7, "")
    assert await agent.status(APPLY, body=resume()) == 409


@pytest.mark.parametrize("body", [files(0, staging=5), rollback(to=3)], ids=["revert", "undo"])
async def test_a_revert_or_an_undone_rollback_needs_resume_too(
    team: Team, body: dict[str, Any]
) -> None:
    await team.send(rollback() | NOW)
    assert stops(await team.send(files(1, staging=1))) == {"web": "withdrawn"}
    await team.send(body | NOW)
    assert await hold_cause(team.agent)
    await team.send(resume())
    assert states(await team.send(files(4))) == {"web": "running"}


async def test_a_rollback_skips_what_no_instance_sees(team: Team) -> None:
    await team.send(setting("b", "5") | NOW)
    await team.send(rollback() | NOW)
    assert states(await team.send(files(1, staging=1))) == {"web": "applied"}
    await team.send(rollback() | NOW)
    assert (await read(team.agent, "web"))["a"] == 0


async def test_a_late_rollback_costs_no_good_release(team: Team) -> None:
    await team.begin(files(2) | QUICK)
    await team.end(await team.begin(setting("b", "5") | QUICK), "failed")
    assert "has already been rolled back" in (await team.agent.send(APPLY, body=rollback())).text
    await team.end(await team.begin(resume()), "promoted")
    assert await read(team.agent, "web") == {"a": 2, "password": "old"}


async def set_health(agent: Guarded, status: str) -> None:
    check = {"Name": "web-check", "ServiceID": "web", "Status": status}
    await agent.register("n1", "web", Check=check)


@pytest.mark.parametrize("is_resumed", [False, True])
async def test_files_wait_for_a_harmed_instance(team: Team, is_resumed: bool) -> None:
    agent = team.agent
    await team.begin(files(2) | QUICK)
    await set_health(agent, "critical")
    await agent.until(
        "release/rollout/web", lambda it: (it["State"], it["Phase"]) == ("failed", "")
    )
    await follow(agent, "web", "n2")
    number = (await team.send(files(3)))["Number"]
    found = await agent.ok("GET release/rollout/web")
    assert "still down" in found["Held"]
    if is_resumed:
        number = (await team.send(resume()))["Number"]
    else:
        await set_health(agent, "passing")
    await team.tried(number)


@pytest.mark.parametrize("ending", ["restart", "replacement", "resume", "revert"])
async def test_files_wait_for_a_harmed_instance_that_has_left(team: Team, ending: str) -> None:
    agent = team.agent
    await follow(agent, "web", "n2")
    strategy = {"Rollout": {"Grace": "1ms", "Steps": ["id:n1/web", "all"]}}
    await team.end(await team.begin(files(2) | strategy), "failed")
    await agent.until("release/rollout/web", lambda it: not it["Phase"])
    await agent.ok("PUT catalog/deregister", body={"Node": "n1"})
    for other in (1, 2):
        number = (await team.send(unrelated(2, other)))["Number"]
        assert "still down" in (await agent.ok(f"GET release/rollout/web?release={number}"))["Held"]
    if ending == "resume":
        number = (await team.send(resume()))["Number"]
    elif ending == "revert":
        await team.send(files(1))
        number = (await team.send(files(3)))["Number"]
    else:
        await follow(agent, "web", "n1" if ending == "restart" else "n3")
    await team.tried(number)


async def test_held_files_wait_until_the_only_instance_can_try_them(team: Team) -> None:
    agent = team.agent
    await team.end(await team.begin(files(2) | QUICK), "failed")
    await agent.until("release/rollout/web", lambda it: not it["Phase"])
    await agent.ok("PUT catalog/deregister", body={"Node": "n1"})
    await agent.register("n1", "web")
    answer = await team.send(unrelated(2))
    assert states(answer) == {"web": "running"}
    await team.report()
    await team.tried(answer["Number"])


async def test_failed_files_stay_back_while_their_only_instance_is_away(team: Team) -> None:
    await follow(team.agent, "web", "n2")
    await team.report(Profiles=["staging"])
    await team.begin(files(1, staging=1) | QUICK)
    await set_health(team.agent, "critical")
    await team.agent.until("release/rollout/web", lambda it: it["State"] == "failed")
    await team.agent.ok("PUT catalog/deregister", body={"Node": "n1"})
    assert stops(await team.send(files(1, staging=1))) == {"web": "withdrawn"}


async def test_untried_files_that_fail_are_held(agent: Guarded) -> None:
    later = files(3)
    await agent.ok(APPLY, body=files(1))
    await agent.register("n1", "web")
    await agent.ok(APPLY, body=files(2) | QUICK)
    await set_health(agent, "critical")
    await agent.until("release/rollout/web", lambda it: it["State"] == "failed")
    await set_health(agent, "passing")
    assert stops(await agent.ok(APPLY, body=later)) == {"web": "withdrawn"}
    await agent.ok(APPLY, body=files(1))
    await agent.ok(APPLY, body=resume())
    assert not stops(await agent.ok(APPLY, body=later))


ONLY_WEB = {"Only": ["web"]}


@pytest.mark.parametrize(
    ("mistake", "revert"), [({}, ONLY_WEB), (ONLY_WEB, ONLY_WEB), (ONLY_WEB, {})]
)
async def test_a_revert_leaves_nothing_to_resume(agent: Guarded, mistake: Any, revert: Any) -> None:
    team = Team(agent)
    for body in (files(1), files(2) | mistake, rollback(), files(1) | revert, resume()):
        assert not stops(await team.send(body))
    assert await agent.status(APPLY, body=resume()) == 409
    assert await read(agent, "web") == {"a": 1}
    assert not (await agent.ok("GET release/applications"))[0]["Behind"]
    assert not (await team.send(files(1) | revert))["Number"]
    assert states(await team.send(files(2) | mistake)) == {"web": "applied"}


async def test_a_revert_with_app_after_a_failure_leaves_nothing_to_resume(team: Team) -> None:
    await team.end(await team.begin(files(2) | QUICK), "failed")
    assert states(await team.send(files(1) | ONLY_WEB)) == {"web": "applied"}
    assert not (await team.send(files(1) | ONLY_WEB))["Number"]
    assert await team.agent.status(APPLY, body=resume()) == 409
    assert "has already been" in (await team.agent.send(APPLY, body=rollback())).text


@pytest.mark.parametrize("mistake", [{}, ONLY_WEB], ids=["all", "-app"])
async def test_a_revert_with_app_during_a_rollout_leaves_nothing_to_resume(
    team: Team, mistake: dict[str, Any]
) -> None:
    number = await team.begin(files(2) | mistake)
    revert = (await team.send(files(1) | ONLY_WEB))["Number"]
    assert (await team.state(number), await team.state(revert)) == ("aborted", "applied")
    assert await team.agent.status(APPLY, body=resume()) == 409
    entries = (await team.agent.ok("GET timeline?kind=release"))["Entries"]
    assert (entries[-1]["Name"], entries[-1]["Action"]) == (f"release {revert}", "applied")


@pytest.mark.parametrize("change", [setting("b", "5"), secret("new")], ids=["override", "secret"])
async def test_a_revert_with_app_disturbs_no_other_rollout(team: Team, change: Any) -> None:
    for body in (files(2) | NOW, rollback() | NOW):
        await team.send(body)
    number = await team.begin(change)
    before = await team.agent.ok("GET release/rollout/web"), await team.values()
    await team.send(files(1) | ONLY_WEB)
    assert (await team.agent.ok("GET release/rollout/web"), await team.values()) == before
    await team.end(number, "promoted")
    assert not (await team.send(resume(force=True)))["Number"]


async def test_a_revert_needs_no_approval_and_lets_rollbacks_go_on(agent: Guarded) -> None:
    team = Team(agent)
    approval = {"registry.yaml": "rollout: {approval: true}"}
    first, good, bad = ({"Files": files(value)["Files"] | approval} for value in range(3))
    colleague = await agent.token(key=":write")
    for body in (first, good, bad):
        number = (await team.send(body))["Number"]
        await agent.ok(f"PUT release/approve/{number}", colleague)
        await agent.until(f"release/state/{number}", lambda it: states(it)["web"] == "applied")
    await team.send(rollback())
    assert states(await team.send(good | ONLY_WEB)) == {"web": "applied"}
    await team.send(rollback())
    assert await read(agent, "web") == {"a": 0}
